//! What a group offers, and how it is asked whether that is well.

use std::time::Duration;

use proto::model::service::Address;
use proto::model::{Check, CheckRestart, Group, HttpProbe, Initial, Probe, Service};

use super::super::{brief, explain, parse};

fn group(text: &str) -> Group {
    let job = parse("job.yml", text).unwrap_or_else(|faults| panic!("{text}\n{faults}")).remove(0);
    for written in [brief(&job), explain(&job)] {
        assert_eq!(parse("job.yml", &written).as_deref(), Ok(&[job.clone()][..]), "{written}");
    }
    *job.groups.into_values().next().expect("a group")
}

fn wrong(text: &str) -> String {
    parse("job.yml", text).expect_err(text).to_string()
}

#[test]
fn a_service_with_a_port_is_asked_for_a_connection() {
    let group = group("name: web\ncommand: x\nports: {http: {}}\nservices: [{}]\n");
    let expected =
        Service { port: Some("http".into()), checks: vec![Check::new(Probe::Tcp)], ..Service::of("web") };
    assert_eq!(group.services, [expected]);
}

#[test]
fn checks_say_what_is_asked_and_how_often() {
    let text = "
name: web
ports: {http: {}, admin: {}}
services:
  - port: http
    checks:
      - {http: /health?deep=1, method: head, headers: {Host: shop}, interval: 5s, timeout: 500ms, failures: 2, success: 2}
      - {script: [sh, -c, 'test ${HOME} && curl -f localhost:$MINIJOB_PORT_HTTP'], initial: passing}
    check_restart: {limit: 5}
  - {port: admin, name: backoffice, task: server, checks: none}
tasks:
  server: {command: x}
  helper: {command: y, lifecycle: {hook: poststart, sidecar: true}}
";
    let group = group(text);
    let [web, admin] = group.services.as_slice() else { panic!("{:?}", group.services) };
    let headers = [("host".to_owned(), "shop".to_owned())].into();
    let http = HttpProbe { method: "HEAD".into(), headers, ..HttpProbe::get("/health?deep=1") };
    let asked = Check {
        interval: Duration::from_secs(5),
        timeout: Duration::from_millis(500),
        failures: 2,
        success: 2,
        ..Check::new(Probe::Http(http))
    };
    assert_eq!(web.checks[0], asked);
    assert_eq!(web.checks[1].initial, Initial::Passing);
    assert_eq!(web.check_restart, Some(CheckRestart { limit: 5, ..CheckRestart::default() }));
    assert_eq!((admin.name.as_deref(), admin.checks.len()), (Some("backoffice"), 0));
}

#[test]
fn a_container_is_asked_by_its_own_health_check() {
    let group =
        group("name: db\nimage: postgres\nservices: [{checks: [{docker: true}], check_restart: {}}]\n");
    assert_eq!(group.services[0].checks, [Check::new(Probe::Docker)]);
    assert_eq!((group.services[0].port.as_ref(), group.services[0].task.as_str()), (None, "db"));
}

#[test]
fn a_mistake_is_told_where_it_is() {
    let checked = |check: &str| {
        wrong(&format!("name: a\ncommand: b\nports: {{http: {{}}}}\nservices:\n  - checks: [{check}]\n"))
    };
    for (check, said) in [
        ("{interval: 5s}", "job.yml:5:14: the check does not say what it asks"),
        ("{http: health}", "`http` is `health`, expected a path that begins with `/`"),
        ("{http: 'http://localhost/health'}", "the address is that of the service's port"),
        ("{http: /, tcp: true}", "the check has both `http` and `tcp`"),
        ("{tcp: true, method: GET}", "`method` is for `http`, and this check asks `tcp`"),
        ("{tcp: true, interval: 10ms}", "expected at least `1s`"),
        ("{script: [curl, '${addr.http}']}", "`script` is taken as it is written, without `${addr.http}`"),
        ("{docker: true}", "`docker` asks a container, and task `a` is a process"),
        ("{ttl: 30ms}", "expected at least `1s`"),
    ] {
        let told = checked(check);
        assert!(told.contains(said), "{check}: {told}");
    }
    let all = checked("{http: health, method: 'G T', interval: 10ms}");
    assert!(["`http` is", "`method` is", "at least `1s`"].iter().all(|part| all.contains(part)), "{all}");
    let several =
        wrong("name: a\ntasks: {b: {command: b}, c: {command: c}}\nports: {x: {}}\nservices: [{port: x}]\n");
    assert!(several.contains("which task offers this service?"), "{several}");
    let several = wrong("name: a\ncommand: b\nports: {x: {}, y: {}}\nservices: [{}]\n");
    assert!(several.contains("at which port is this service reached?"), "{several}");
    assert!(
        wrong("name: a\ncommand: b\nservices: [{port: http}]\n").contains("the group has no port `http`")
    );
    let misplaced = wrong("name: a\ncommand: b\nchecks: [{http: /}]\n");
    assert!(misplaced.contains("services: [{checks: ..."), "{misplaced}");
}

#[test]
fn a_service_says_what_registries_show_beside_it() {
    let text = "name: web\ncommand: x\nports: {http: {}}\nshutdown_delay: 5s\nservices:\n  - tags: [v2, 'rule=Host(`a.example`)']\n    \
                meta: {team: a, port: 80}\n    address: 10.0.0.7\n";
    let group = group(text);
    let service = &group.services[0];
    assert_eq!(service.tags, ["v2", "rule=Host(`a.example`)"]);
    assert_eq!((service.meta["team"].as_str(), service.meta["port"].as_str()), ("a", "80"));
    assert_eq!(
        (service.address.word(), group.shutdown_delay),
        ("10.0.0.7".to_owned(), Duration::from_secs(5))
    );
    let service = |text: &str| format!("name: a\ncommand: b\nports: {{x: {{}}}}\nservices: [{text}]\n");
    assert_eq!(self::group(&service("{address: private}")).services[0].address, Address::Private);
    for (text, said) in [
        ("{tags: ['']}", "a tag is empty"),
        ("{meta: {minijob_node: x}}", "registries do not take `minijob_node` as `meta`"),
        ("{meta: {a.b: x}}", "registries do not take `a.b` as `meta`"),
        ("{address: shop.example}", "expected `private`, `public`, `node`, `container` or an address"),
        ("{}, {checks: none}", "two services have the same name and the same port"),
    ] {
        let told = wrong(&service(text));
        assert!(told.contains(said), "{text}: {told}");
    }
}
