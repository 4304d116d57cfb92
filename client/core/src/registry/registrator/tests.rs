//! Tests the examples from Registrator's documentation, and behavior that only its source code shows.

use super::*;

fn policy() -> Policy {
    Policy { hostname: "hostname".into(), address: "192.168.1.102".into(), ..Policy::default() }
}

fn container(image: &str, name: &str, ports: &[(u16, u16)], env: &[&str]) -> Container {
    let published = |(own, port): &(u16, u16)| {
        let at = Published { address: "0.0.0.0".into(), port: *port };
        (Port { number: *own, udp: false }, Some(at))
    };
    Container {
        image: image.into(),
        name: name.into(),
        ports: ports.iter().map(published).collect(),
        env: env.iter().map(|line| (*line).to_owned()).collect(),
        address: "172.17.0.2".into(),
        ..Container::default()
    }
}

/// Formats each service as `id name address:port tags attributes`.
fn summaries(container: &Container, policy: &Policy) -> Vec<String> {
    let services = services(container, policy).into_iter();
    let line = |it: Entry| {
        let (id, it) = (it.id, it.service);
        let attributes = it.meta.iter().map(|(key, text)| format!("{key}={text}")).collect::<Vec<_>>();
        let (tags, attributes) = (it.tags.join("|"), attributes.join("|"));
        format!("{id} {} {}:{} [{tags}] [{attributes}]", it.name, it.address, it.port)
    };
    services.map(line).collect()
}

#[test]
fn single_service_is_named_after_its_image() {
    let redis = container("progrium/redis", "redis.0", &[(6379, 10000)], &[]);
    assert_eq!(summaries(&redis, &policy()), ["hostname:redis.0:6379 redis 192.168.1.102:10000 [] []"]);
    let tagged = container("registry:5000/gliderlabs/foobar:7", "a", &[(1, 2)], &[]);
    assert_eq!(services(&tagged, &policy())[0].service.name, "foobar");
}

#[test]
fn environment_sets_name_tags_and_metadata() {
    let env = ["SERVICE_NAME=db", "SERVICE_TAGS=master,backups", "SERVICE_REGION=us2"];
    let redis = container("progrium/redis", "redis.0", &[(6379, 10000)], &env);
    let expected = "hostname:redis.0:6379 db 192.168.1.102:10000 [backups|master] [region=us2]";
    assert_eq!(summaries(&redis, &policy()), [expected]);
}

#[test]
fn multiple_services_get_port_suffix_unless_named_per_port() {
    let ports = [(443, 4443), (80, 8000)];
    let nginx = container("progrium/nginx", "nginx.0", &ports, &[]);
    let plain = [
        "hostname:nginx.0:80 nginx-80 192.168.1.102:8000 [] []",
        "hostname:nginx.0:443 nginx-443 192.168.1.102:4443 [] []",
    ];
    assert_eq!(summaries(&nginx, &policy()), plain);
    let env = [
        "SERVICE_443_NAME=https",
        "SERVICE_443_ID=https.12345",
        "SERVICE_443_SNI=enabled",
        "SERVICE_80_NAME=http",
        "SERVICE_TAGS=www",
    ];
    let named = [
        "hostname:nginx.0:80 http 192.168.1.102:8000 [www] []",
        "https.12345 https 192.168.1.102:4443 [www] [sni=enabled]",
    ];
    assert_eq!(summaries(&container("progrium/nginx", "nginx.0", &ports, &env), &policy()), named);
}

#[test]
fn labels_override_environment_and_port_settings_override_both() {
    let mut web = container("web", "web", &[(80, 8000)], &["SERVICE_80_NAME=env-port", "SERVICE_NAME=env"]);
    assert_eq!(services(&web, &policy())[0].service.name, "env-port");
    web.labels = [("SERVICE_NAME".to_owned(), "label".to_owned())].into();
    assert_eq!(services(&web, &policy())[0].service.name, "env-port", "a port-specific setting wins");
    web.labels.insert("SERVICE_80_NAME".into(), "label-port".into());
    assert_eq!(services(&web, &policy())[0].service.name, "label-port");
    web.env.clear();
    web.labels.remove("SERVICE_80_NAME");
    assert_eq!(services(&web, &policy())[0].service.name, "label");
}

#[test]
fn any_non_empty_ignore_value_skips_the_service() {
    let ports = [(80, 8000), (443, 8443)];
    let ids = |env: &[&str]| {
        services(&container("web", "web", &ports, env), &policy())
            .into_iter()
            .map(|it| it.id)
            .collect::<Vec<_>>()
    };
    assert_eq!(ids(&["SERVICE_IGNORE=false"]), [""; 0]);
    assert_eq!(ids(&["SERVICE_80_IGNORE=1"]), ["hostname:web:443"]);
    assert_eq!(ids(&["SERVICE_IGNORE="]).len(), 2);
}

#[test]
fn udp_appears_in_id_and_tags() {
    let mut dns = container("dns", "dns", &[], &["SERVICE_TAGS=a"]);
    let at = Published { address: "10.0.0.1".into(), port: 53 };
    dns.ports = [(Port { number: 53, udp: true }, Some(at))].into();
    let policy = Policy { tags: vec!["all".into()], ..policy() };
    assert_eq!(summaries(&dns, &policy), ["hostname:dns:53:udp dns 10.0.0.1:53 [a|all|udp] []"]);
}

#[test]
fn address_sources_have_fixed_precedence() {
    let mut web = container("web", "web", &[(80, 8000)], &[]);
    web.ports.insert(Port { number: 81, udp: false }, None);
    let at = |web: &Container, policy: &Policy| {
        services(web, policy)
            .into_iter()
            .map(|it| format!("{}:{}", it.service.address, it.service.port))
            .collect::<Vec<_>>()
    };
    assert_eq!(at(&web, &policy()), ["192.168.1.102:8000"], "unpublished ports are skipped");
    let internal = Policy { internal: true, ..policy() };
    assert_eq!(at(&web, &internal), ["172.17.0.2:80", "172.17.0.2:81"]);
    let forced = Policy { ip: Some("10.0.0.7".into()), ..policy() };
    assert_eq!(at(&web, &forced), ["10.0.0.7:8000"]);
    let labeled = Policy { ip_from_label: Some("ip".into()), ..forced };
    assert_eq!(at(&web, &labeled), ["10.0.0.7:8000"]);
    web.labels.insert("ip".into(), "10.1.0.9/24".into());
    assert_eq!(at(&web, &labeled), ["10.1.0.9:8000"]);
    web.shared_address = Some("172.17.0.9".into());
    assert_eq!(at(&web, &labeled), ["172.17.0.9:8000"]);
}

#[test]
fn explicit_mode_skips_unnamed_services() {
    let explicit = Policy { explicit: true, ..policy() };
    assert_eq!(services(&container("web", "web", &[(80, 8000)], &[]), &explicit), []);
    assert_eq!(services(&container("web", "web", &[(80, 8000)], &["SERVICE_NAME=a"]), &explicit).len(), 1);
}

#[test]
fn first_container_wins_a_duplicate_id() {
    let item = container("web", "web-1", &[(80, 8000)], &["SERVICE_ID=web"]);
    let other = Container { name: "web-2".into(), ..item.clone() };
    let result = container_services([&item, &other], &policy());
    assert_eq!(result.entries.len(), 1);
    assert_eq!(result.duplicates, [("web".to_owned(), "web-2".to_owned())]);
}

#[test]
fn recognizes_ids_generated_on_this_host() {
    for id in ["vm7:web:80", "vm7:web_1.a-b:80", "vm7:dns:53:udp"] {
        assert!(is_generated_id("vm7", id), "{id}");
    }
    for id in [
        "vm8:web:80",
        "vm7",
        "vm7:web",
        "vm7:web:http",
        "vm7::80",
        "vm7:-a:80",
        "vm77:web:80",
        "_minijob-7-a",
    ] {
        assert!(!is_generated_id("vm7", id), "{id}");
    }
}

#[test]
fn only_failures_without_a_signal_stay_registered() {
    assert_eq!(
        [0, 1, 127, 137, 143].map(|code| stays_registered(true, code)),
        [false, true, true, false, false]
    );
    assert!(!stays_registered(false, 1));
}

#[test]
fn global_tags_are_expanded_per_container() {
    let tags = ["${container.name}-${label.zone}", "${env.A}", "${label.none}"].map(str::to_owned);
    let policy = Policy { tags: tags.into(), ..policy() };
    let mut web = container("web", "web.1", &[(80, 8000)], &["A=1", "A=2=3"]);
    web.labels.insert("zone".into(), "dmz".into());
    assert_eq!(services(&web, &policy)[0].service.tags, ["web.1-dmz", "2=3", ""]);
    assert_eq!(validate_tag("${container.name} $x"), Ok(()));
    assert_eq!(validate_tag("${container.age}"), Err("container.age".into()));
}
