//! Secrets in a cluster of several servers.

use proto::wire::v1::secrets_client::SecretsClient;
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
    while cluster.running().any(|(_, server)| server.cluster().snapshot().authority.is_none()) {
        assert!(Instant::now() < deadline, "the CA is stored");
        sleep(Duration::from_millis(20)).await;
    }
    let (id, value) = (SecretId::new("default", "db"), bytes::Bytes::from_static(b"\0\xff canary"));
    let request_id = random_request_id().0.to_be_bytes().to_vec().into();
    let set = v1::SetSecretRequest {
        request_id,
        name: id.name.clone(),
        value: value.clone(),
        ..Default::default()
    };
    for number in 0..3 {
        cluster.wait_enrolled(number).await;
        let mut client =
            SecretsClient::new(cluster.channel(number, Credentials::for_client(cluster.trust())));
        let reply = client.set_secret(cluster.request(set.clone())).await.unwrap().into_inner();
        let written: proto::view::SecretWrite = serde_json::from_slice(&reply.json).unwrap();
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
