//! Conflicts between routes, and the life of a certificate.

use std::time::Duration;

use proto::model::{AlertKind, Job, Route};

use crate::alerts::conditions::SubjectStatus;
use crate::catalog::Builder;
use crate::state::ingress::{AcmeSettings, IngressChange, IngressSettings, IssuedCertificate, OrderStep};
use crate::state::secrets::{DataKey, SealedValue};
use crate::state::{Kind, Outcome};
use crate::testing::{World, job};

const HOST: &str = "shop.example.com";
const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;

fn routed(namespace: &str, name: &str, host: &str, path: &str) -> Job {
    let mut job = job(name, 1);
    job.key.namespace = namespace.to_owned();
    let route = Route { path: path.into(), redirect: Some("https://example.org".into()), ..Route::new(host) };
    job.groups.values_mut().for_each(|group| group.routes = vec![route.clone()]);
    job
}

fn refusal(outcome: Outcome) -> String {
    if let Outcome::Rejected(rejection) = outcome { rejection.message } else { String::new() }
}

fn configure(world: &mut World, edit: impl FnOnce(&mut IngressSettings)) -> Outcome {
    let [before, mut after] = [(); 2].map(|()| IngressSettings::clone(&world.state.ingress.settings));
    edit(&mut after);
    world.apply(Kind::ChangeIngress(Box::new(IngressChange::Configure { before, after }))).outcome
}

fn record(world: &mut World, step: OrderStep) -> Outcome {
    let change = IngressChange::Progress { acme: AcmeSettings::default(), host: HOST.into(), step };
    world.apply(Kind::ChangeIngress(Box::new(change))).outcome
}

fn with_certificate() -> World {
    let mut world = World::new(2);
    world.put(routed("a", "web", HOST, "/"));
    world.apply(Kind::PutDataKey {
        key: DataKey { id: 1, wrapped_by: 2, wrapped: "key".into() },
        replaces: None,
    });
    let issued = IssuedCertificate {
        pem: SealedValue { key_id: 1, digest: [0; 32], sealed: "pem".into() },
        directory: AcmeSettings::default().directory().to_owned(),
        valid_from: world.state.now,
        expires_at: world.state.now.plus(Duration::from_millis(90 * DAY)),
    };
    record(&mut world, OrderStep::Issued(issued));
    world
}

fn is_due_in(world: &World, millis: u64) -> bool {
    world.state.ingress.is_due(HOST, world.state.now.plus(Duration::from_millis(millis)))
}

fn failure() -> OrderStep {
    OrderStep::Failed { message: "no record".into(), is_account_lost: false, retry_after: Duration::ZERO }
}

#[test]
fn host_belongs_to_one_namespace_and_a_path_to_one_job() {
    let mut world = World::new(1);
    world.put(routed("a", "web", HOST, "/"));
    assert_eq!(refusal(world.put(routed("a", "api", HOST, "/api"))), "");
    assert!(refusal(world.put(routed("a", "api", HOST, "/"))).contains("job `a/web` has it"));
    for host in [HOST, "*.example.com"] {
        assert!(refusal(world.put(routed("b", "x", host, "/x"))).ends_with("belongs to another namespace"));
    }
    assert!(refusal(configure(&mut world, |it| it.ui_host = Some(HOST.into()))).contains("has a route"));
}

#[test]
fn route_stays_claimed_while_a_rollback_could_restore_it() {
    let mut world = World::new(1);
    world.put(routed("default", "web", HOST, "/"));
    (0..20).for_each(|_| world.settle_healthy());
    let mut next = job("web", 1);
    next.groups.values_mut().flat_map(|it| it.tasks.values_mut()).for_each(|it| it.resources.cpu_millis += 1);
    world.put(next);
    assert_ne!(refusal(world.put(routed("b", "x", HOST, "/"))), "");
    (0..40).for_each(|_| world.settle_healthy());
    assert_eq!(refusal(world.put(routed("b", "x", HOST, "/"))), "");
}

#[test]
fn renewal_is_due_at_two_thirds_and_for_another_ca() {
    let mut world = with_certificate();
    assert_eq!([59, 60].map(|days| is_due_in(&world, days * DAY)), [false, true]);
    configure(&mut world, |it| it.acme.directory = Some("https://ca.example/dir".into()));
    assert_ne!(refusal(record(&mut world, failure())), "", "the order was placed with the old CA");
    assert!(is_due_in(&world, 0) && world.state.ingress.certificates[HOST].issued.is_some());
}

#[test]
fn failures_back_off_and_raise_alerts_long_before_the_expiry() {
    let mut world = with_certificate();
    let alert_in = |world: &World, days: u64| {
        let now = world.state.now.plus(Duration::from_millis(days * DAY));
        match crate::alerts::routes::findings(&world.state, |_| None, now).pop()? {
            (_, SubjectStatus::Firing(condition)) => Some(condition.alert.kind),
            _ => None,
        }
    };
    world.advance(60 * DAY);
    for minutes in [1, 5, 15, 45] {
        record(&mut world, failure());
        assert_eq!([minutes * MINUTE - 1, minutes * MINUTE].map(|it| is_due_in(&world, it)), [false, true]);
        assert_eq!(alert_in(&world, 0), (minutes > 1).then_some(AlertKind::CertificateFailing));
    }
    assert_eq!(alert_in(&world, 15), Some(AlertKind::CertificateExpiring));
}

#[test]
fn only_enabled_nodes_get_the_routes_and_a_stopped_job_keeps_its_own() {
    let (mut world, mut builder) = (with_certificate(), Builder::default());
    let enabled = world.node(0);
    configure(&mut world, |it| it.nodes = [enabled].into());
    builder.advance(&world.state);
    world.apply(Kind::StopJob { key: proto::ids::JobKey::new("a", "web"), purge: false });
    builder.advance(&world.state);
    let config = builder.rows().ingress_of(enabled).unwrap();
    assert!(config.routes[0].is_stopped && config.values.len() == 1);
    assert_eq!(builder.rows().ingress_of(world.node(1)), None);
}

#[test]
fn next_order_waits_as_long_as_the_ca_asks() {
    let mut world = with_certificate();
    world.advance(60 * DAY);

    let retry_after = Duration::from_millis(DAY);
    record(&mut world, OrderStep::Failed { message: "too many".into(), is_account_lost: false, retry_after });
    assert_eq!([DAY - 1, DAY].map(|it| is_due_in(&world, it)), [false, true]);
    assert_eq!(crate::alerts::routes::findings(&world.state, |_| None, world.state.now).len(), 1);
}
