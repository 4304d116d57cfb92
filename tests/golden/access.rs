//! The part of the history that covers tokens, enrollment and secrets.

use std::time::Duration;

use proto::ids::{JobKey, NodeId};
use proto::model::SecretRef;
use proto::model::access::{Role, Scope};
use server_core::state::ingress::{IngressChange, IngressSettings};
use server_core::state::secrets::{DataKey, SealedValue};
use server_core::state::{AgentCredential, Certification, EnrollmentChange, Kind, TokenSpec};

use crate::{History, job};

/// Leaves one token with two secrets, one join token, one enrolled agent, and a secret with two versions that a job uses.
pub(crate) fn add(history: &mut History) {
    let ttl = Duration::from_hours(1);
    let spec = |name: &str| {
        let scopes = vec![Scope { namespace: "shop".into(), jobs: Some("web-*".into()) }];
        TokenSpec { name: name.into(), role: Role::Deployer, scopes, ttl: Some(ttl) }
    };
    let create_token = |name: &str, hash: u8| Kind::CreateToken { hash: [hash; 32], spec: spec(name) };
    let id = |name: &str| JobKey::new("default", name);
    let set_secret = |name: &str, value: u8| {
        let value = SealedValue { key_id: 5, digest: [value; 32], sealed: vec![value].into() };
        Kind::PutSecrets { values: vec![(id(name), value)], no_rollback: false }
    };
    let mut user = job("user", 0);
    for task in user.groups.values_mut().flat_map(|group| group.tasks.values_mut()) {
        task.secrets.push(SecretRef {
            name: "db".into(),
            env: Some("DB".into()),
            file: None,
            mode: None,
            owner: None,
        });
    }
    let (join, hash) = ("abc".to_owned(), [3; 32]);
    let credential = AgentCredential::JoinToken { id: join.clone(), hash };
    let agent = Certification { node: NodeId(99), name: "w9".into(), key: [4; 32], credential };
    let ingress = IngressSettings { ui_host: Some("ui.example.com".into()), ..<_>::default() };
    let commands = [
        create_token("ci", 1),
        create_token("old", 2),
        Kind::RevokeToken { name: "old".into() },
        Kind::LogOut { hash: [1; 32], session: 1 << 50 },
        Kind::RotateToken { hash: [3; 32], spec: spec("ci"), grace: ttl / 2 },
        Kind::Enrollment(EnrollmentChange::CreateToken { id: join, hash, node: None, uses: Some(2), ttl }),
        Kind::Enrollment(EnrollmentChange::Certify(agent)),
        Kind::PutDataKey { key: DataKey { id: 5, wrapped_by: 7, wrapped: vec![6].into() }, replaces: None },
        set_secret("db", 1),
        set_secret("unused", 2),
        Kind::RemoveSecret { id: id("unused") },
        Kind::PutJob { job: Box::new(user), expected: None, message: String::new(), found: Vec::new() },
        set_secret("db", 3),
        Kind::ChangeIngress(Box::new(IngressChange::Configure { before: <_>::default(), after: ingress })),
    ];
    for (request, kind) in (100..).zip(commands) {
        history.apply(request, kind);
    }
    let state = &history.state;
    assert_eq!(
        [state.credentials.tokens.len(), state.credentials.enrolled_agents.len(), state.secrets.all.len()],
        [2, 1, 1]
    );
}
