//! The examples of Registrator's documentation, and what its code does beyond them.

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

/// `id name address:port tags attributes`, one for each service.
fn told(container: &Container, policy: &Policy) -> Vec<String> {
    let services = services(container, policy).into_iter();
    let line = |it: Entry| {
        let (id, it) = (it.id, it.facts);
        let attributes = it.meta.iter().map(|(key, text)| format!("{key}={text}")).collect::<Vec<_>>();
        let (tags, attributes) = (it.tags.join("|"), attributes.join("|"));
        format!("{id} {} {}:{} [{tags}] [{attributes}]", it.name, it.address, it.port)
    };
    services.map(line).collect()
}

#[test]
fn one_service_has_the_name_of_its_image() {
    let redis = container("progrium/redis", "redis.0", &[(6379, 10000)], &[]);
    assert_eq!(told(&redis, &policy()), ["hostname:redis.0:6379 redis 192.168.1.102:10000 [] []"]);
    let tagged = container("registry:5000/gliderlabs/foobar:7", "a", &[(1, 2)], &[]);
    assert_eq!(services(&tagged, &policy())[0].facts.name, "foobar");
}

#[test]
fn the_environment_says_more() {
    let env = ["SERVICE_NAME=db", "SERVICE_TAGS=master,backups", "SERVICE_REGION=us2"];
    let redis = container("progrium/redis", "redis.0", &[(6379, 10000)], &env);
    let expected = "hostname:redis.0:6379 db 192.168.1.102:10000 [backups|master] [region=us2]";
    assert_eq!(told(&redis, &policy()), [expected]);
}

#[test]
fn several_services_have_their_ports_in_their_names_unless_they_are_named_one_by_one() {
    let ports = [(443, 4443), (80, 8000)];
    let nginx = container("progrium/nginx", "nginx.0", &ports, &[]);
    let plain = [
        "hostname:nginx.0:80 nginx-80 192.168.1.102:8000 [] []",
        "hostname:nginx.0:443 nginx-443 192.168.1.102:4443 [] []",
    ];
    assert_eq!(told(&nginx, &policy()), plain);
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
    assert_eq!(told(&container("progrium/nginx", "nginx.0", &ports, &env), &policy()), named);
}

#[test]
fn labels_win_over_the_environment_and_a_port_over_all() {
    let mut web = container("web", "web", &[(80, 8000)], &["SERVICE_80_NAME=env-port", "SERVICE_NAME=env"]);
    assert_eq!(services(&web, &policy())[0].facts.name, "env-port");
    web.labels = [("SERVICE_NAME".to_owned(), "label".to_owned())].into();
    assert_eq!(services(&web, &policy())[0].facts.name, "env-port", "whatever comes later");
    web.labels.insert("SERVICE_80_NAME".into(), "label-port".into());
    assert_eq!(services(&web, &policy())[0].facts.name, "label-port");
    web.env.clear();
    web.labels.remove("SERVICE_80_NAME");
    assert_eq!(services(&web, &policy())[0].facts.name, "label");
}

#[test]
fn any_text_of_ignore_ignores() {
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
fn datagrams_are_said_in_id_and_tags() {
    let mut dns = container("dns", "dns", &[], &["SERVICE_TAGS=a"]);
    let at = Published { address: "10.0.0.1".into(), port: 53 };
    dns.ports = [(Port { number: 53, udp: true }, Some(at))].into();
    let policy = Policy { tags: vec!["all".into()], ..policy() };
    assert_eq!(told(&dns, &policy), ["hostname:dns:53:udp dns 10.0.0.1:53 [a|all|udp] []"]);
}

#[test]
fn where_it_is_says_the_first_who_knows() {
    let mut web = container("web", "web", &[(80, 8000)], &[]);
    web.ports.insert(Port { number: 81, udp: false }, None);
    let at = |web: &Container, policy: &Policy| {
        services(web, policy)
            .into_iter()
            .map(|it| format!("{}:{}", it.facts.address, it.facts.port))
            .collect::<Vec<_>>()
    };
    assert_eq!(at(&web, &policy()), ["192.168.1.102:8000"], "what is not published is left out");
    let internal = Policy { internal: true, ..policy() };
    assert_eq!(at(&web, &internal), ["172.17.0.2:80", "172.17.0.2:81"]);
    let forced = Policy { ip: Some("10.0.0.7".into()), ..policy() };
    assert_eq!(at(&web, &forced), ["10.0.0.7:8000"]);
    let labelled = Policy { ip_from_label: Some("ip".into()), ..forced };
    assert_eq!(at(&web, &labelled), ["10.0.0.7:8000"]);
    web.labels.insert("ip".into(), "10.1.0.9/24".into());
    assert_eq!(at(&web, &labelled), ["10.1.0.9:8000"]);
    web.shares_address = Some("172.17.0.9".into());
    assert_eq!(at(&web, &labelled), ["172.17.0.9:8000"]);
}

#[test]
fn who_wants_names_leaves_out_who_has_none() {
    let explicit = Policy { explicit: true, ..policy() };
    assert_eq!(services(&container("web", "web", &[(80, 8000)], &[]), &explicit), []);
    assert_eq!(services(&container("web", "web", &[(80, 8000)], &["SERVICE_NAME=a"]), &explicit).len(), 1);
}

#[test]
fn of_two_with_one_id_the_first_is_shown_and_the_other_named() {
    let one = container("web", "web-1", &[(80, 8000)], &["SERVICE_ID=web"]);
    let other = Container { name: "web-2".into(), ..one.clone() };
    let adopted = adopted([&one, &other], &policy());
    assert_eq!(adopted.entries.len(), 1);
    assert_eq!(adopted.twice, [("web".to_owned(), "web-2".to_owned())]);
}

#[test]
fn ids_of_this_machine_are_told_from_all_others() {
    for id in ["vm7:web:80", "vm7:web_1.a-b:80", "vm7:dns:53:udp"] {
        assert!(is_of("vm7", id), "{id}");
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
        assert!(!is_of("vm7", id), "{id}");
    }
}

#[test]
fn only_who_failed_by_itself_may_stay() {
    assert_eq!([0, 1, 127, 137, 143].map(|code| stays(true, code)), [false, true, true, false, false]);
    assert!(!stays(false, 1));
}

#[test]
fn a_tag_of_all_says_what_is_true_of_each() {
    let tags = ["${container.name}-${label.zone}", "${env.A}", "${label.none}"].map(str::to_owned);
    let policy = Policy { tags: tags.into(), ..policy() };
    let mut web = container("web", "web.1", &[(80, 8000)], &["A=1", "A=2=3"]);
    web.labels.insert("zone".into(), "dmz".into());
    assert_eq!(services(&web, &policy)[0].facts.tags, ["web.1-dmz", "2=3", ""]);
    assert_eq!(is_known_name("${container.name} $x"), Ok(()));
    assert_eq!(is_known_name("${container.age}"), Err("container.age".into()));
}
