//! Tests of a single server's certificates.

use pki::Role;
use pki::ca::CERTIFICATE_VALIDITY;
use tempfile::TempDir;

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000);

fn config(dir: &TempDir, name: &str, key: &ClusterKey) -> Config {
    let own = Member { role: Role::Server, name: name.into(), id: 7 };
    Config { data_dir: dir.path().into(), own, hosts: vec!["10.0.0.1".into()], keys: vec![key.clone()] }
}

fn state_of(authority: Authority) -> State {
    let credentials =
        server_core::state::Credentials { authority: Some(Arc::new(authority)), ..Default::default() };
    State { credentials, ..State::default() }
}

#[test]
fn ca_is_created_once_and_reloaded_after_restart() {
    let (dir, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate().unwrap());
    let first = Certificates::open(config(&dir, "s1", &key), NOW).unwrap();
    assert!(!first.credentials().is_enrolled());
    assert!(matches!(first.authority(&State::default()), Err(Error::NotReady)));
    first.bootstrap_ca("c", NOW).unwrap();
    let trust_pem = first.credentials().trust_pem();
    first.bootstrap_ca("c", NOW).unwrap();
    assert!(first.credentials().is_enrolled() && first.credentials().trust_pem() == trust_pem);
    let again = Certificates::open(config(&dir, "s1", &key), NOW).unwrap();
    assert!(again.credentials().is_enrolled());
    assert_eq!(again.authority(&State::default()).unwrap().certificate_pem(), trust_pem);
    let renamed = Certificates::open(config(&dir, "s2", &key), NOW).unwrap();
    assert!(!renamed.credentials().is_enrolled(), "the stored certificate has the old name");
}

#[test]
fn state_ca_decrypts_only_with_its_cluster_key() {
    let (dir, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate().unwrap());
    let certificates = Certificates::open(config(&dir, "s1", &key), NOW).unwrap();
    let ca = Ca::create("c").unwrap();
    let state = state_of(certificates.sealed(&ca).unwrap());
    assert_eq!(certificates.authority(&state).unwrap().certificate_pem(), ca.certificate_pem());
    let sealed = &state.credentials.authority.as_ref().unwrap().sealed;
    assert!(!sealed.windows(7).any(|collector| collector == b"PRIVATE"));
    let other = config(&tempfile::tempdir().unwrap(), "s1", &ClusterKey::generate().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let other = Certificates::open(Config { data_dir: dir.path().into(), ..other }, NOW).unwrap();
    let refused = other.authority(&state).err().unwrap().to_string();
    assert!(refused.contains("encrypted with a different cluster key"), "{refused}");
}

#[test]
fn certificate_has_server_identity_and_standard_lifetime() {
    let (dir, key) = (tempfile::tempdir().unwrap(), ClusterKey::generate().unwrap());
    let certificates = Certificates::open(config(&dir, "s1", &key), NOW).unwrap();
    certificates.bootstrap_ca("c", NOW).unwrap();
    let identity = certificates.credentials().identity().unwrap();
    assert_eq!((identity.member.name.as_str(), identity.member.id), ("s1", 7));
    assert_eq!(identity.expires_at, NOW.plus(CERTIFICATE_VALIDITY));
}
