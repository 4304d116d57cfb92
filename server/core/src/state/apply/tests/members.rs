//! The cluster CA and revoked members.

use proto::error::Kind as ErrorKind;
use proto::time::Timestamp;

use crate::state::{Authority, Kind, MAX_REVOKED_MEMBERS, OperatorToken, Outcome, Revocation};
use crate::testing::World;

fn authority(sealed: u8, trust: &str) -> Kind {
    Kind::PutAuthority(Authority { sealed: vec![sealed], sealed_with: sealed.into(), trust: trust.into() })
}

fn revoke(id: u64, until: u64) -> Kind {
    Kind::RevokeMember {
        id,
        revoked: Some(Revocation { role: "agent".into(), name: format!("n{id}"), until: Timestamp(until) }),
    }
}

fn changes(world: &mut World, kind: Kind) -> bool {
    let now = world.state.now;
    match world.state.apply(crate::state::Command::internal(now, kind)).outcome {
        Outcome::Written { changed, .. } => changed,
        other => panic!("{other:?}"),
    }
}

#[test]
fn ca_can_be_resealed_but_not_replaced() {
    let mut world = World::new(0);
    assert!(changes(&mut world, authority(1, "ca")));
    assert!(!changes(&mut world, authority(1, "ca")), "the same again changes nothing");
    assert!(changes(&mut world, authority(2, "ca")), "sealed under another key");
    let now = world.state.now;
    let rejected = world.state.apply(crate::state::Command::internal(now, authority(3, "another"))).outcome;
    assert!(matches!(rejected, Outcome::Rejected(rejection) if rejection.kind == ErrorKind::Conflict));
    assert_eq!(world.state.credentials.authority.as_ref().expect("kept").sealed, [2]);
}

#[test]
fn revocation_is_kept_until_its_room_is_needed() {
    let mut world = World::new(0);
    world.advance(1000);
    let now = world.state.now.0;
    assert!(changes(&mut world, revoke(1, now + 10)));
    assert!(!changes(&mut world, revoke(1, now + 10)));
    assert!(changes(&mut world, revoke(2, now + 10_000)));
    world.advance(100);
    assert!(changes(&mut world, revoke(3, now + 10_000)));
    assert_eq!(world.state.credentials.revoked.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    assert!(changes(&mut world, Kind::RevokeMember { id: 2, revoked: None }));
    assert!(!changes(&mut world, Kind::RevokeMember { id: 2, revoked: None }));
    assert_eq!(world.state.credentials.revoked.keys().copied().collect::<Vec<_>>(), [1, 3]);
    for id in 4..MAX_REVOKED_MEMBERS as u64 + 3 {
        assert!(changes(&mut world, revoke(id, u64::MAX)));
    }
    assert_eq!(world.state.credentials.revoked.keys().take(2).copied().collect::<Vec<_>>(), [3, 4]);
}

#[test]
fn revocation_beyond_the_limit_is_rejected() {
    let mut world = World::new(0);
    for id in 0..MAX_REVOKED_MEMBERS as u64 {
        assert!(changes(&mut world, revoke(id, u64::MAX)));
    }
    let before = world.state.credentials.revoked.clone();
    let now = world.state.now;
    let rejected =
        world.state.apply(crate::state::Command::internal(now, revoke(u64::MAX, u64::MAX))).outcome;
    assert!(matches!(rejected, Outcome::Rejected(_)), "{rejected:?}");
    assert_eq!(world.state.credentials.revoked, before);
    assert!(!changes(&mut world, revoke(7, u64::MAX)), "the member is already revoked");
}

#[test]
fn initial_token_never_replaces_an_existing_token() {
    let mut world = World::new(0);
    let token = |hash: u8, initial| Kind::PutOperatorToken(OperatorToken { hash: [hash; 32], initial });
    assert!(changes(&mut world, token(1, true)));
    assert!(!changes(&mut world, token(2, true)), "a second initial token is ignored");
    assert!(changes(&mut world, token(3, false)));
    assert!(!changes(&mut world, token(3, false)), "the same again");
    assert!(!changes(&mut world, token(1, true)));
    assert_eq!(world.state.credentials.operator_token, Some(OperatorToken { hash: [3; 32], initial: false }));
}
