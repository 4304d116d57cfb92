use super::*;
use crate::config::{self, testing};

const FULL: &str = "name: vm7\ndata_dir: /data\nservers: [10.0.0.1:4650, 10.0.0.2]\ntoken_file: /etc/t\njoin_token_file: /etc/k\nadvertise: 10.0.0.7\nnetworks: {private: eth1, public: 10.0.0.0/8}\n\
    names: false\nnames_port: 5000\ningress_http: 8080\ningress_https: 10.0.0.7:443\nhttp: 127.0.0.1:4651\nmeta: {rack: r1, note: \"a: b\"}\nfailure_domain: sm1\ncapacity: {cpu: 8}\nreserve: {cpu: 500m, memory: 512MiB}\n\
    volumes: {pgdata: /srv/pg, b: {path: /b, namespaces: [shop]}}\nallow_paths: [/srv, {path: /opt, namespaces: [a, b]}]\nallow_root: [infra]\nallow_users: [ann, {user: bob, namespaces: [shop]}]\ndefault_user: web\ndrain_on_shutdown: 10m\nartifacts: {max_download: 1MiB, max_entries: 5}\ndocker: {socket: /run/d.sock, auth_file: /etc/r.json, keep_images: 3d}\n\
    registries: {consul: {address: 127.0.0.1:18500, token_file: /etc/c}, consul_kv: {prefix: /s}, etcd: {endpoints: [a:1, b:2], api: v2}, skydns: {domain: cluster.local}, zookeeper: {endpoints: [z:1], prefix: /z}}\nregistrator: {containers: true, internal: true, explicit: true, deregister: on_success, resync: 2m, tags: [a, '${container.name}'], ip: 10.0.0.7, ip_from_label: ip}\nwatch: {systemd: [nginx.service, cron]}\n\
    log_level: debug\nlog_json: true\n";

#[test]
fn printed_config_round_trips() {
    for text in [FULL, ""] {
        let config = testing::agent(text, &[]).expect("valid");
        let again = testing::agent(&config::render(&config.entries()), &[]).expect("valid");
        assert!(config::changes(&config.entries(), &again.entries()).is_empty(), "{again:?}");
    }
}

#[test]
fn every_key_has_a_flag_that_wins() {
    let args = [
        "--name=vm8",
        "--data-dir=/d",
        "--servers=h:1",
        "--token-file=/t",
        "--join-token-file=/k",
        "--advertise=10.0.0.8",
        "--network=public=eth0",
        "--names=true",
        "--names-port=5001",
        "--ingress-http=81",
        "--ingress-https=444",
        "--http-addr=127.0.0.1:1",
        "--meta=rack=r2",
        "--failure-domain=sm2",
        "--capacity=cpu=4",
        "--reserve=cpu=1",
        "--volume=a=/a",
        "--volume=b=/b",
        "--allow-path=/x",
        "--allow-root",
        "--allow-user=shop:me",
        "--default-user=me",
        "--drain-on-shutdown=5m",
        "--max-download=5GiB",
        "--docker-socket=/d.sock",
        "--consul=h:1",
        "--register-containers",
        "--watch-unit=cron",
        "--log-level=warn",
        "--log-json",
    ];
    let config = testing::agent(FULL, &args).expect("valid");
    for entry in config.entries() {
        assert!(matches!(entry.origin, config::Origin::Flag(_)), "{entry:?}");
    }
    assert_eq!(config.volumes.value.len(), 2);
    let config = &config.docker.value;
    assert_eq!((config.socket.to_str(), config.auth_file.is_some()), (Some("/d.sock"), true));
}

#[test]
fn only_reloadable_keys_apply_without_restart() {
    let before = testing::agent("", &[]).expect("valid");
    let after = testing::agent(FULL, &[]).expect("valid");
    let changes = config::changes(&before.entries(), &after.entries());
    let reloadable: Vec<&str> =
        changes.iter().filter(|change| change.reloadable).map(|change| change.key).collect();
    let expected = [
        "meta",
        "failure_domain",
        "capacity",
        "reserve",
        "volumes",
        "allow_paths",
        "allow_root",
        "allow_users",
        "default_user",
        "drain_on_shutdown",
        "log_level",
    ];
    assert_eq!(reloadable, expected);
    assert!(changes.iter().any(|change| change.key == "servers" && !change.reloadable));
}

#[test]
fn all_errors_are_reported_at_once() {
    let text = "nmae: x\nreserve: {memory: 512}\nvolumes: {UP: /a, b: rel}\nallow_paths: [/a/../b]\nregistries: {eureka: x}\n\
                log_level: \"a=b=c\"\n";
    let error = testing::agent(text, &[]).expect_err("wrong");
    assert_eq!(error.details.len(), 6, "{:#?}", error.details);
    assert!(error.details[1].contains("did you mean `512MiB`?"), "{:#?}", error.details);
    assert!(error.details[4].contains("eureka"), "{:#?}", error.details);
}

#[test]
fn permissions_can_be_limited_to_namespaces() {
    let flags =
        ["--volume=shop:b=/b", "--allow-path=/srv,a+b:/opt", "--volume=pgdata=/srv/pg", "--allow-root=infra"];
    let [from_flags, from_file] =
        [testing::agent("", &flags), testing::agent(FULL, &[])].map(|it| it.expect("valid").reloadable());
    assert_eq!((from_flags.volumes, from_flags.allow_paths), (from_file.volumes, from_file.allow_paths));
    assert_eq!(from_flags.allow_root, from_file.allow_root);
    assert!(from_file.allow_root.contains("infra") && !from_file.allow_root.contains("shop"));
    for text in
        ["allow_root: shop", "allow_paths: [{path: /a}]", "allow_paths: [/a, {path: /a/b, namespaces: [b]}]"]
    {
        assert!(testing::agent(text, &[]).is_err(), "{text}");
    }
}

#[test]
fn a_token_is_never_shown() {
    let mut config = testing::agent("", &[]).expect("valid");
    config.token = Setting::default(true);
    let shown = config::render(&config.entries());
    assert!(shown.contains("# token: (not shown)"), "{shown}");
}
