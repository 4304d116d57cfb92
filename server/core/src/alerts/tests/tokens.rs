//! The alerts for API tokens.

use proto::model::access::Role;

use super::*;
use crate::state::TokenSpec;

const DAY: Duration = Duration::from_hours(24);

fn spec(name: &str, ttl: Duration) -> TokenSpec {
    TokenSpec { name: name.into(), role: Role::Viewer, scopes: Vec::new(), ttl: Some(ttl) }
}

#[test]
fn token_notifies_a_week_before_its_expiry_and_when_it_has_expired() {
    let mut cluster = Cluster::new(1, job("web", 1), ONE_CHANNEL);
    cluster.world.apply(Kind::CreateToken { hash: [1; 32], spec: spec("ci", 30 * DAY) });
    cluster.world.apply(Kind::CreateToken { hash: [2; 32], spec: spec("session", DAY / 2) });
    for (days, expected) in [(22, None), (1, Some("`ci` expires at")), (7, Some("`ci` expired at"))] {
        cluster.world.advance(days * 24 * 3600 * 1000);
        cluster.wait(1);
        if let Some(text) = expected {
            assert!(cluster.last().summary.contains(text), "{:?}", cluster.sent);
            assert_eq!(cluster.last().next, "minijob token rotate ci");
        }
        assert_eq!(cluster.take(), Vec::from_iter(expected.map(|_| "firing a token_expiring")));
    }
    cluster.world.apply(Kind::RotateToken { hash: [3; 32], spec: spec("ci", 30 * DAY), grace: DAY });
    cluster.wait(5);
    assert_eq!(cluster.take(), ["resolved a token_expiring"]);
}
