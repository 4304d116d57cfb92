//! Secrets in a cluster of several servers.

use proto::api::secrets::SetSecrets;
use server_core::state::secrets::{LATEST, SecretId};

use super::*;
use crate::secrets::SecretStore;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn secret_survives_a_retry_and_a_key_rotation() {
    let cluster = TestCluster::formed().await;
    cluster
        .until_members(0, "all servers are voters", |list| list.items.iter().all(|server| server.voter))
        .await;
    let deadline = Instant::now() + TIMEOUT;
    while cluster.running().any(|(_, server)| server.cluster().snapshot().credentials.authority.is_none()) {
        assert!(Instant::now() < deadline, "the CA is stored");
        sleep(Duration::from_millis(20)).await;
    }
    let (id, value) = (SecretId::new("default", "db"), bytes::Bytes::from_static(b"\0\xff canary"));
    let values = [(id.name.clone(), value.to_vec())].into();
    let set = Prepared::new(&SetSecrets::from_bytes(String::new(), &values, false)).unwrap();
    for number in 0..3 {
        let written =
            cluster.control(number).await.send_prepared::<SetSecrets>(&set).await.unwrap().remove(0);
        assert_eq!((written.changed, written.version), (true, 1), "a retry returns the first outcome");
    }

    let new = ClusterKey::generate().unwrap();
    cluster.running().for_each(|(_, server)| server.rekey(&[new.clone(), cluster.key.clone()]));
    for (_, server) in cluster.running() {
        let is_rotated = |state: &server_core::state::State| {
            !state.secrets.all.is_empty() && server.membership.sealed_with(state) == Some(new.fingerprint())
        };
        while !is_rotated(&server.cluster().snapshot()) {
            assert!(Instant::now() < deadline, "the rotation completes");
            sleep(Duration::from_millis(50)).await;
        }
        server.rekey(std::slice::from_ref(&new));
        let restarted = SecretStore::new(server.certificates.clone(), server.membership.data_dir());
        let state = server.cluster().snapshot();
        let version = state.secrets.all[&id].resolve(LATEST);
        assert_eq!(restarted.value(&state, &id, version), Ok(value.clone()));
        assert!(restarted.value(&state, &SecretId::new("other", "db"), version).is_err());
    }
}
