use proto::model::NodeIdentity;

use super::*;
use crate::state::{Authority, Kind, Outcome};
use crate::testing::{World, node_identity};

const HOUR: Duration = Duration::from_hours(1);

/// Returns the message of the rejection, or `ok`.
fn apply(world: &mut World, kind: Kind) -> String {
    match world.state.apply_at(world.state.now, kind).outcome {
        Outcome::Rejected(rejection) => rejection.message,
        _ => "ok".into(),
    }
}

/// Creates a cluster with the tokens `any`, `once`, and `n1` for the node of that name.
fn world() -> World {
    let mut world = World::new(0);
    world.apply(Kind::PutAuthority(Authority {
        sealed_with: Default::default(),
        sealed: vec![],
        trust: "ca".into(),
    }));
    for (id, node, uses) in [("any", None, None), ("once", None, Some(1)), ("n1", Some("n1".into()), None)] {
        let change = EnrollmentChange::CreateToken { id: id.into(), hash: [1; 32], node, uses, ttl: HOUR };
        world.apply(Kind::Enrollment(change));
    }
    world
}

fn certify(world: &mut World, credential: &str, node: u64, name: &str, key: u8) -> String {
    let credential = match credential {
        "valid" => AgentCredential::Certificate { expiry: 2, is_expired: false },
        "expired" => AgentCredential::Certificate { expiry: 2, is_expired: true },
        "older" => AgentCredential::Certificate { expiry: 1, is_expired: true },
        "server" => AgentCredential::ServerToken,
        "forged" => AgentCredential::JoinToken { id: "any".into(), hash: [2; 32] },
        id => AgentCredential::JoinToken { id: id.into(), hash: [1; 32] },
    };
    let request = Certification { node: NodeId(node), name: name.into(), key: [key; 32], credential };
    apply(world, Kind::Enrollment(EnrollmentChange::Certify(request)))
}

fn register(world: &mut World, node: u64) -> String {
    let identity = NodeIdentity { id: NodeId(node), name: "n1".into(), ..node_identity(0) };
    apply(world, Kind::RegisterNode { identity, reported: vec![], seen: None })
}

#[test]
fn a_token_does_not_give_access_to_an_existing_node() {
    let mut world = world();
    assert_eq!(certify(&mut world, "once", 1, "n1", 1), "ok");
    assert_eq!(register(&mut world, 1), "ok");
    for (credential, node, name, key, expected) in [
        ("once", 1, "n1", 1, "ok"),
        ("once", 2, "n2", 2, "no uses left"),
        ("once", 1, "n1", 9, "no uses left"),
        ("forged", 2, "n2", 2, "unknown, revoked or expired"),
        ("any", 1, "n1", 9, "belongs to node n1"),
        ("any", 1, "other", 9, "belongs to node n1"),
        ("any", 2, "n1", 2, "another node has the name"),
        ("any", 2, "n2", 2, "ok"),
        ("any", 2, "n2", 9, "belongs to node n2"),
        ("n1", 2, "n1", 9, "belongs to node n2"),
        ("n1", 3, "n3", 3, "is for node n1"),
        ("older", 1, "n1", 1, "ok"),
        ("valid", 1, "n1", 5, "another key for node n1"),
        ("valid", 1, "n1", 1, "ok"),
        ("older", 1, "n1", 1, "newest certificate"),
        ("expired", 1, "n1", 1, "ok"),
        ("any", 1, "n1", 1, "ok"),
        ("n1", 1, "n1", 6, "ok"),
        ("valid", 1, "n1", 1, "another key for node n1"),
        ("expired", 1, "n1", 1, "newest certificate"),
        ("any", 1, "n1", 1, "belongs to node n1"),
        ("valid", 7, "enrolled-after-the-backup", 7, "ok"),
    ] {
        let outcome = certify(&mut world, credential, node, name, key);
        assert!(
            outcome.contains(expected) && (outcome == "ok") == (expected == "ok"),
            "{credential} {node} {name} {key}: {outcome}"
        );
    }
    world.apply(Kind::Enrollment(EnrollmentChange::RevokeToken { id: "n1".into() }));
    assert!(certify(&mut world, "n1", 1, "n1", 6).contains("revoked"));
    world.state.apply_at(world.state.now.plus(HOUR), Kind::Tick);
    assert!(certify(&mut world, "any", 4, "n4", 4).contains("expired"));
}

#[test]
fn a_name_cannot_spell_the_id_of_another_node() {
    let mut world = world();
    let (id, spelled) = (NodeId(1).to_string(), "dbserver00001".parse::<NodeId>().unwrap().0);
    assert_eq!(certify(&mut world, "any", 1, "DBserver00001", 1), "ok");
    for (node, name) in [(2, id.as_str()), (2, &id.to_uppercase()), (2, &id[..4]), (spelled, "evil")] {
        assert!(certify(&mut world, "any", node, name, 2).contains("can be confused"), "{name}");
        let identity = NodeIdentity { id: NodeId(node), name: name.into(), ..node_identity(0) };
        let outcome = apply(&mut world, Kind::RegisterNode { identity, reported: vec![], seen: None });
        assert!(outcome.contains("can be confused"), "{name}: {outcome}");
    }
    assert_eq!(certify(&mut world, "any", 2, &id[..3], 2), "ok");
    assert!(certify(&mut world, "forged", 3, "n3", 3).contains("(ID any)"));
}

#[test]
fn only_a_token_for_the_name_replaces_a_node_and_only_once() {
    let mut world = world();
    for (token, node) in [("n1", 1), ("any", 2), ("n1", 3)] {
        assert_eq!(certify(&mut world, token, node, "n1", 1), "ok", "the name is still free");
    }
    assert_eq!(register(&mut world, 1), "ok");
    world.lose(NodeId(1));
    assert_eq!(register(&mut world, 2), "another node has the name n1");
    assert_eq!(register(&mut world, 3), "ok");
    world.lose(NodeId(3));
    assert_eq!(register(&mut world, 1), "another node has the name n1");
}

fn create_token(world: &mut World, id: &str) {
    let change =
        EnrollmentChange::CreateToken { id: id.into(), hash: [1; 32], node: None, uses: None, ttl: HOUR };
    world.apply(Kind::Enrollment(change));
}

fn purge(world: &mut World, node: u64) {
    world.lose(NodeId(node));
    assert_eq!(apply(world, Kind::PurgeNode { node: NodeId(node) }), "ok");
}

#[test]
fn purged_node_returns_only_with_a_newer_token_and_a_new_key() {
    // Without an enrollment, as after the restore of an older backup.
    for token in [Some("once"), Some("n1"), Some("server"), None] {
        let mut world = world();
        token.inspect(|token| assert_eq!(certify(&mut world, token, 1, "n1", 1), "ok"));
        assert_eq!(register(&mut world, 1), "ok");
        purge(&mut world, 1);
        for credential in ["valid", "expired", "server", "once", "any", "n1"] {
            for key in [1, 2] {
                let outcome = certify(&mut world, credential, 1, "n1", key);
                let is_refused = outcome.contains("purge");
                assert!(is_refused, "{token:?} {credential} {key}: {outcome}");
            }
        }
        assert!(register(&mut world, 1).contains("was purged"));
        create_token(&mut world, "new");
        if token.is_some() {
            assert_eq!(certify(&mut world, "new", 1, "n1", 1), "the key of node n1 was purged");
        }
        assert_eq!(certify(&mut world, "new", 1, "n1", 2), "ok");
        assert_eq!(register(&mut world, 1), "ok");
        assert!(certify(&mut world, "valid", 1, "n1", 1).contains("another key"));
    }
}

#[test]
fn replaced_node_does_not_return_when_its_name_is_free_again() {
    let mut world = world();
    for (token, node) in [("any", 1), ("n1", 2)] {
        assert_eq!(certify(&mut world, token, node, "n1", 1), "ok");
        assert_eq!(register(&mut world, node), "ok");
        world.lose(NodeId(node));
    }
    purge(&mut world, 2);
    assert!(register(&mut world, 1).contains("was purged or replaced"));
}

#[test]
fn dropping_a_record_ends_the_enrollment() {
    let mut world = world();
    assert_eq!(certify(&mut world, "any", 1, "n1", 1), "ok");
    let later =
        EnrolledAgent { name: "other".into(), issued: world.state.revision.next(), ..Default::default() };
    world
        .state
        .credentials
        .enrolled_agents
        .extend((2..=MAX_UNREGISTERED as u64).map(|id| (NodeId(id), later.clone())));
    assert_eq!(certify(&mut world, "any", u64::MAX, "last", 2), "ok");
    assert!(certify(&mut world, "valid", 1, "n1", 1).contains("has ended"));
    assert!(register(&mut world, 1).contains("has ended"));
    assert_eq!(certify(&mut world, "any", 1, "n1", 1), "ok");
}

#[test]
fn purged_node_of_a_cluster_without_a_key_registers_again() {
    let mut world = World::new(0);
    assert_eq!(register(&mut world, 1), "ok");
    purge(&mut world, 1);
    assert_eq!(register(&mut world, 1), "ok");
}
