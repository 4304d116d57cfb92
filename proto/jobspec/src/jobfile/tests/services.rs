//! Tests of services and health checks.

use std::time::Duration;

use proto::model::service::Address;
use proto::model::{Check, CheckRestart, Group, HttpProbe, Initial, Probe, Service};

use super::super::{brief, explain, parse};

fn group(text: &str) -> Group {
    let job = parse("job.yml", text).unwrap_or_else(|errors| panic!("{text}\n{errors}")).remove(0);
    for written in [brief(&job), explain(&job)] {
        assert_eq!(parse("job.yml", &written).as_deref(), Ok(&[job.clone()][..]), "{written}");
    }
    *job.groups.into_values().next().expect("a group")
}

fn errors_of(text: &str) -> String {
    parse("job.yml", text).expect_err(text).to_string()
}

#[test]
fn service_with_port_defaults_to_tcp_check() {
    let group = group("name: web\ncommand: x\nports: {http: {}}\nservices: [{}]\n");
    let expected =
        Service { port: Some("http".into()), checks: vec![Check::new(Probe::Tcp)], ..Service::new("web") };
    assert_eq!(group.services, [expected]);
}

#[test]
fn check_settings_are_parsed() {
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
    let expected = Check {
        interval: Duration::from_secs(5),
        timeout: Duration::from_millis(500),
        failures: 2,
        success: 2,
        ..Check::new(Probe::Http(http))
    };
    assert_eq!(web.checks[0], expected);
    assert_eq!(web.checks[1].initial, Initial::Passing);
    assert_eq!(web.check_restart, Some(CheckRestart { limit: 5, ..CheckRestart::default() }));
    assert_eq!((admin.name.as_deref(), admin.checks.len()), (Some("backoffice"), 0));
}

#[test]
fn docker_check_needs_no_port() {
    let group =
        group("name: db\nimage: postgres\nservices: [{checks: [{docker: true}], check_restart: {}}]\n");
    assert_eq!(group.services[0].checks, [Check::new(Probe::Docker)]);
    assert_eq!((group.services[0].port.as_ref(), group.services[0].task.as_str()), (None, "db"));
}

#[test]
fn invalid_checks_and_services_are_reported() {
    let checked = |check: &str| {
        errors_of(&format!("name: a\ncommand: b\nports: {{http: {{}}}}\nservices:\n  - checks: [{check}]\n"))
    };
    for (check, expected) in [
        ("{interval: 5s}", "job.yml:5:14: the check has no type"),
        ("{http: health}", "`http` is `health`, expected a path that begins with `/`"),
        ("{http: 'http://localhost/health'}", "the check uses the service's address and port"),
        ("{http: /, tcp: true}", "the check has both `http` and `tcp`"),
        ("{tcp: true, method: GET}", "`method` only applies to `http` checks, but this is a `tcp` check"),
        ("{tcp: true, interval: 10ms}", "expected at least `1s`"),
        ("{script: [curl, '${addr.http}']}", "`script` does not support `${addr.http}` interpolation"),
        ("{docker: true}", "a `docker` check requires a container, but task `a` is a process"),
        ("{ttl: 30ms}", "expected at least `1s`"),
    ] {
        let output = checked(check);
        assert!(output.contains(expected), "{check}: {output}");
    }
    let all = checked("{http: health, method: 'G T', interval: 10ms}");
    assert!(["`http` is", "`method` is", "at least `1s`"].iter().all(|part| all.contains(part)), "{all}");
    let several = errors_of(
        "name: a\ntasks: {b: {command: b}, c: {command: c}}\nports: {x: {}}\nservices: [{port: x}]\n",
    );
    assert!(several.contains("the service needs a `task`"), "{several}");
    let several = errors_of("name: a\ncommand: b\nports: {x: {}, y: {}}\nservices: [{}]\n");
    assert!(several.contains("the service needs a `port`"), "{several}");
    assert!(
        errors_of("name: a\ncommand: b\nservices: [{port: http}]\n").contains("the group has no port `http`")
    );
    let misplaced = errors_of("name: a\ncommand: b\nchecks: [{http: /}]\n");
    assert!(misplaced.contains("services: [{checks: ..."), "{misplaced}");
}

#[test]
fn registration_settings_are_parsed_and_validated() {
    let text = "name: web\ncommand: x\nports: {http: {}}\nshutdown_delay: 5s\nservices:\n  - tags: [v2, 'rule=Host(`a.example`)']\n    \
                meta: {team: a, port: 80}\n    address: 10.0.0.7\n";
    let group = group(text);
    let service = &group.services[0];
    assert_eq!(service.tags, ["v2", "rule=Host(`a.example`)"]);
    assert_eq!((service.meta["team"].as_str(), service.meta["port"].as_str()), ("a", "80"));
    assert_eq!(
        (service.address.to_keyword(), group.shutdown_delay),
        ("10.0.0.7".to_owned(), Some(Duration::from_secs(5)))
    );
    let service = |text: &str| format!("name: a\ncommand: b\nports: {{x: {{}}}}\nservices: [{text}]\n");
    assert_eq!(self::group(&service("{address: private}")).services[0].address, Address::Private);
    for (text, expected) in [
        ("{tags: ['']}", "a tag is empty"),
        ("{meta: {minijob_node: x}}", "invalid service `meta` entry `minijob_node`"),
        ("{meta: {a.b: x}}", "invalid service `meta` entry `a.b`"),
        ("{address: shop.example}", "expected `private`, `public`, `node`, `container` or an address"),
        ("{}, {checks: none}", "two services have the same name and the same port"),
    ] {
        let output = errors_of(&service(text));
        assert!(output.contains(expected), "{text}: {output}");
    }
}

#[test]
fn services_that_consul_would_refuse_are_rejected() {
    let job = |service: &str| format!("name: web\ncommand: x\nservices: [{service}]\n");
    for address in ["0.0.0.0", "'::'", "'0:0:0:0:0:0:0:0'", "'::ffff:0.0.0.0'"] {
        let errors = errors_of(&job(&format!("{{address: {address}}}")));
        assert!(errors.contains("clients cannot connect to the address"), "{errors}");
    }
    assert!(errors_of(&job("{address: '[::]'}")).contains("`address`"));
    assert!(errors_of(&job("{meta: {consul-version: a}}")).contains("invalid service `meta` entry"));
    group(&job("{address: 10.0.0.1, meta: {consul_version: a}}"));
}

#[test]
fn settings_of_the_name_update_in_place() {
    let group = |keys: &str| group(&format!("name: web\ncommand: x\nports: {{http: {{to: 80}}}}\n{keys}"));
    let changed = group("allow_from: [staging]\nprivate: true\ndrain_timeout: 1m");
    assert!(changed.access.private && changed.access.allow_from.contains("staging"));
    assert_eq!(changed.drain_timeout, Some(Duration::from_secs(60)));
    assert!(group("").can_update_in_place(&changed));
    assert_eq!(changed.listen_port("http", 20_000), 20_000, "a process listens on the node's port");
}

#[test]
fn primary_check_has_the_defaults_of_its_probe() {
    let check = |text: &str| {
        let group = group(&format!("name: db\ncommand: x\nports: {{api: {{}}}}\nprimary: {text}"));
        let check = group.primary.expect("a check");
        (check.port, check.interval.as_millis())
    };
    assert_eq!(check("{http: /primary, method: HEAD}"), (Some("api".into()), 500));
    assert_eq!(check("{tcp: true, interval: 100ms, timeout: 5s}"), (Some("api".into()), 100));
    assert_eq!(check("{script: [is-primary]}"), (None, 1_000));
}
