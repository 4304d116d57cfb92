//! What a name refers to.

use faults::cluster::Cluster;
use faults::net::address;
use faults::services::jobs::{self, SMALL};
use faults::services::{Caller, Greeting, RECORDS};

use super::{assert_unreachable, deploy_with_caller, sample};

/// Returns a job with a caller on `n0`, a group `db`, and a batch group `migrate`.
fn shop(caller: &Caller, databases: u32) -> String {
    let port = caller.port;
    format!(
        r#"name: shop
groups:
  app:
    node: n0
    ports: {{shell: {{static: {port}}}}}
    tasks: {{app: {{command: probe, args: [shell, "{port}"], {SMALL}}}}}
  db:
    count: {databases}
    ports: {{main: {{to: 80}}}}
    tasks: {{db: {{command: probe, args: [serve, "${{port.main}}"], {SMALL}}}}}
  migrate:
    type: batch
    tasks: {{migrate: {{command: /bin/true, {SMALL}}}}}
"#
    )
}

#[test]
fn names_refer_to_groups_jobs_and_slots() {
    let cluster = Cluster::start_for_names(2);
    let app = cluster.caller(0);
    let jobs =
        [shop(&app, 2), jobs::server("db", ""), jobs::server("migrate", ""), jobs::server("web", "count: 2")];
    let outsider = deploy_with_caller(&cluster, &jobs);
    for (caller, name, group, slot) in [
        (&app, "db", "default/shop/db", None),
        (&app, "db-1", "default/shop/db", Some(1)),
        (&app, "db.default.internal", "default/db/db", None),
        (&app, "web", "default/web/web", None),
        (&outsider, "db", "default/db/db", None),
        (&outsider, "db.shop.default.internal", "default/shop/db", None),
        (&outsider, "db-0.shop.default.internal", "default/shop/db", Some(0)),
        (&outsider, "web.web.default.internal", "default/web/web", None),
        (&outsider, "WEB.Default.Internal.", "default/web/web", None),
        (&outsider, "web-0", "default/web/web", Some(0)),
        (&outsider, "web-1.default.internal", "default/web/web", Some(1)),
    ] {
        let target = format!("{name}:80");
        caller.reach(&target);
        let wanted = |peer: &Greeting| peer.group == group && slot.is_none_or(|slot| slot == peer.slot);
        assert_eq!(sample(caller, &target, wanted), Ok(()));
    }
    for name in ["shop.default.internal", "nothing.default.internal", "web-2", "app"] {
        assert_eq!(outsider.resolve(name), Err("resolve: not found".into()), "{name}");
    }
    let address = outsider.resolve("web").expect("an address");
    cluster
        .wait_output(&["service", "list"], &["web.default.internal", "db.shop.default.internal", &address]);

    own_names_never_fall_through(&cluster, &app);
    address_lasts_until_the_purge(&cluster, &outsider, &address);
}

/// coollabsio/coolify#11142. Both another job and the host's search domain have a `db`.
fn own_names_never_fall_through(cluster: &Cluster, app: &Caller) {
    let address = app.resolve("db").expect("an address");
    cluster.deploy(&[shop(app, 0)]);
    app.wait_refused("db:80");
    assert_eq!(app.resolve("db"), Ok(address));
    assert_eq!(app.reach("migrate.default.internal:80").group, "default/migrate/migrate");
    assert_eq!(app.resolve("migrate"), Err("resolve: not found".into()), "a batch group has no address");
}

fn address_lasts_until_the_purge(cluster: &Cluster, caller: &Caller, address: &str) {
    cluster.run_ok(&["stop", "web"]);
    caller.wait_refused("web:80");
    assert_eq!(caller.resolve("web").as_deref(), Ok(address));
    cluster.run_ok(&["start", "web"]);
    assert_eq!(caller.reach(&format!("{address}:80")).group, "default/web/web");
    cluster.run_ok(&["stop", "web", "--purge"]);
    caller.wait_for("probe resolve web.default.internal", Err("resolve: not found"));
    assert_unreachable(caller, &format!("{address}:80"));
}

/// moby/moby#36737: the members of a cluster such as etcd become healthy only after they have found each other.
#[test]
fn slot_names_ignore_health() {
    let cluster = Cluster::start_for_names(2);
    let caller = deploy_with_caller(&cluster, &[]);
    cluster.submit(&jobs::checked_by("sick", "exit 1", "count: 2"));
    for slot in 0..2 {
        assert_eq!(caller.reach(&format!("sick-{slot}:80")).slot, slot);
    }
    assert_eq!(caller.get("sick:80"), Err("connect: Connection refused".into()));
    cluster.deploy(&[jobs::checked_by("peer", "probe get peer-0 80 && probe get peer-1 80", "count: 2")]);
    caller.reach_all("peer:80", 2);
}

/// `n0` asks the name server directly. `n1` has a resolver on loopback, and no default route.
#[test]
fn other_names_resolve_as_on_the_host() {
    let mut cluster = Cluster::for_names(2);
    cluster.hosts[1].use_local_resolver();
    cluster.hosts[1].netns.sh("ip route del default");
    cluster.bootstrap();
    let second = cluster.caller(1);
    let first = deploy_with_caller(
        &cluster,
        &[jobs::server("web", ""), second.job("second", jobs::Driver::Process, "")],
    );
    for (number, caller, server) in [(0, &first, address(0)), (1, &second, "127.0.0.53".into())] {
        caller.reach("web:80");
        assert_resolvers_work(caller, "web");
        // psviderski/uncloud#134
        assert_search_finds(caller, "192.0.2.10");
        cluster.hosts[number].set_resolver(&server, "lab.example");
        assert_search_finds(caller, "192.0.2.11");
    }
}

/// Checks the names of the host and the name of a job with glibc and musl.
pub(super) fn assert_resolvers_work(caller: &Caller, job: &str) {
    let full = format!("{job}.default.internal");
    let address = caller.resolve(&full).expect("an address");
    let names = [(job, address.as_str()), (&full, &address)];
    for program in ["probe", "probe-musl"] {
        for (name, address) in names.into_iter().chain(RECORDS) {
            let command = format!("{program} resolve {name}");
            assert_eq!(caller.run(&command).as_deref(), Ok(address), "{command} in {caller:?}");
        }
        let missing = caller.run(&format!("{program} resolve nothing.example.org"));
        assert_eq!(missing, Err("resolve: not found".into()), "{program} in {caller:?}");
    }
    // docker/for-mac#5088: musl discards the A record if the AAAA query returns NXDOMAIN.
    for name in [job, &full] {
        assert_eq!(caller.run(&format!("probe aaaa {name}")).as_deref(), Ok("rcode=0 answers=0"), "{name}");
    }
}

/// `wiki` has another address in each search domain.
pub(super) fn assert_search_finds(caller: &Caller, address: &str) {
    for program in ["probe", "probe-musl"] {
        assert_eq!(
            caller.run(&format!("{program} resolve wiki")).as_deref(),
            Ok(address),
            "{program} in {caller:?}"
        );
    }
}
