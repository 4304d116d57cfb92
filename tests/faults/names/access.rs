//! Who may connect.

use faults::cluster::Cluster;
use faults::services::jobs::{self, Driver};
use faults::services::{Caller, IMAGE};
use support::wait::until;

use super::{assert_unreachable, deploy_with_caller};

#[test]
fn only_the_same_namespace_and_allow_from_may_connect() {
    let cluster = Cluster::start_for_names(2);
    let staging = [cluster.caller(0), cluster.caller(1)];
    let (shop, on_n1) = (cluster.caller(0), "node: n1");
    let default = deploy_with_caller(
        &cluster,
        &[
            staging[0].job("remote", Driver::Process, "namespace: staging"),
            staging[1].job("local", Driver::Process, "namespace: staging"),
            shop.job("app", Driver::Process, "namespace: shop"),
            jobs::server("db", on_n1),
            jobs::server("cache", on_n1),
            jobs::server("db", "namespace: staging\nnode: n1"),
        ],
    );
    assert_eq!(default.reach("db:80").group, "default/db/db");
    assert_unreachable(&default, "db.staging.internal:80");
    let address = default.resolve("db").expect("an address");
    for caller in &staging {
        assert_eq!(caller.reach("db:80").group, "staging/db/db");
        assert_eq!(caller.resolve("cache"), Err("resolve: not found".into()));
        for name in ["db.default.internal", "db-0.default.internal", &address] {
            assert_unreachable(caller, &format!("{name}:80"));
        }
    }

    cluster.deploy(&[jobs::server("db", "node: n1\nallow_from: [staging]")]);
    for caller in &staging {
        assert_eq!(caller.reach("db.default.internal:80").group, "default/db/db");
        assert_unreachable(caller, "cache.default.internal:80");
    }
    assert_unreachable(&shop, "db.default.internal:80");

    cluster.deploy(&[jobs::server("db", on_n1)]);
    for caller in &staging {
        until(faults::cluster::LONG_TIMEOUT, "the permission has ended", || {
            caller.get("db.default.internal:80").map_or(Ok(()), |peer| Err(format!("{peer:?}")))
        });
    }
    default.reach("db:80");
}

/// A group's name gives access to the group's own ports, not to other programs on either node.
#[test]
fn undeclared_port_of_a_process_reaches_no_listener_on_the_host() {
    let cluster = Cluster::start_for_names(2);
    let task = jobs::probe(Driver::Process, "serve, '8080'");
    let other = format!("name: other\ntype: system\n{task}\nports: {{main: {{static: 8080}}}}");
    let jobs = [other, jobs::server("local", "node: n0"), jobs::server("remote", "node: n1")];
    let caller = deploy_with_caller(&cluster, &jobs);
    caller.reach_all("other:8080", 2);
    for name in ["local", "remote"] {
        caller.reach(&format!("{name}:80"));
        assert_unreachable(&caller, &format!("{name}:8080"));
    }
}

/// Runs a Compose project whose service `app` is the caller.
fn run_project(cluster: &Cluster, name: &str, app: &Caller, more: &str) {
    let port = app.port;
    let text = format!(
        r#"name: {name}
x-common: &common {{image: "{IMAGE}", restart: always, command: [probe, serve, "80"]}}
services:
  app: {{<<: *common, command: [probe, shell, "{port}"], ports: ["{port}:{port}"]}}
  db: {{<<: *common, networks: {{default: {{aliases: [postgres]}}}}}}
{more}"#
    );
    let file = cluster.net.dir().join("docker-compose.yml");
    std::fs::write(&file, text).expect("writable");
    cluster.run_ok(&["run", &file.to_string_lossy()]);
}

/// Only `n0` runs Docker, so the projects run there.
#[test]
fn compose_projects_are_private_and_keep_their_own_names() {
    let mut cluster = Cluster::for_names(2);
    cluster.start_docker(&[0]);
    cluster.bootstrap();
    let (shop, blog, remote, staging) =
        (cluster.caller(0), cluster.caller(0), cluster.caller(1), cluster.caller(0));
    let mut jobs = ["db", "postgres", "cache"].map(|name| jobs::server(name, "node: n1")).to_vec();
    jobs.push(remote.job("remote", Driver::Process, ""));
    jobs.push(staging.job("app", Driver::Container, "namespace: staging"));
    let local = deploy_with_caller(&cluster, &jobs);
    run_project(&cluster, "shop", &shop, "  api: {<<: *common, ports: ['8081:80']}\n");
    run_project(&cluster, "blog", &blog, "  open: {<<: *common, x-minijob: {private: false}}\n");

    for name in ["db", "postgres", "db.shop.default.internal"] {
        assert_eq!(shop.reach(&format!("{name}:80")).group, "default/shop/db");
    }
    assert_eq!(blog.reach("db:80").group, "default/blog/db");
    assert_eq!(shop.reach("cache:80").group, "default/cache/cache");
    super::resolution::assert_resolvers_work(&shop, "cache");
    // musl ignores the search domains on a named network, also without minijob.
    assert_eq!(shop.resolve("wiki").as_deref(), Ok("192.0.2.10"));
    for outsider in [&local, &remote, &blog] {
        assert_eq!(outsider.reach("api.shop.default.internal:80").group, "default/shop/api");
        assert_unreachable(outsider, "db.shop.default.internal:80");
    }
    assert_eq!(remote.reach("open.blog.default.internal:80").group, "default/blog/open");
    for name in ["api.shop.default.internal", "cache.default.internal"] {
        assert_unreachable(&staging, &format!("{name}:80"));
    }

    // coollabsio/coolify#11142: Docker forwards the name of a stopped container.
    cluster.run_ok(&["scale", "shop/db", "0"]);
    cluster.wait_job("shop", "the database has stopped", |status| {
        support::cluster::live(status).all(|alloc| alloc["group"] != "db")
    });
    // Until the firewall has changed, the proxy accepts the connection and resets it.
    shop.wait_refused("db.shop.default.internal:80");
    for program in ["probe", "probe-musl"] {
        for name in ["db", "postgres"] {
            let result = shop.run(&format!("{program} get {name} 80"));
            let error = result.expect_err("no other job may answer");
            assert!(error.ends_with("Connection refused") || error.ends_with("not found"), "{name}: {error}");
        }
    }
}
