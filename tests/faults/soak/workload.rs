//! The cluster and its 100 jobs: 90 web services, 7 schedules, the database, the client and the ledger.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use faults::cluster::Cluster;
use faults::ingress::WILDCARD_TLS;
use faults::services::jobs::{OFF_N0, SMALL};
use faults::storage::POSTGRES_BIN;

use super::report::Report;
use super::{ledger, notifications, requests};

pub(super) const HOSTS: usize = 5;
pub(super) const SERVERS: usize = 3;
pub(super) const SERVICES: usize = 90;
/// The host of [`Cluster::postgres_on_disk`].
pub(super) const DATABASE_HOST: usize = 1;
pub(super) const SCHEDULES: usize = 7;
pub(super) const SCHEDULE_SECONDS: f64 = 10.0;
const COPIES: usize = 2;

/// By default, these records accumulate for a day or more. They must reach their limits during the warm-up.
pub(super) const RETENTION: [&str; 3] =
    ["alloc_gc_threshold=2m", "events_per_subject=20", "job_history_limit=2"];
pub(super) const LOG_RETENTION: &str = "logs: {retain: 2m}";

/// glibc maps each server allocation of at least this size separately, and unmaps it when it is freed.
///
/// By default, it raises the threshold at run time and keeps freed buffers in the heap. A server's resident memory then
/// varies by up to 9 MB for minutes at a time, which is more than the growth that the test allows.
const MMAP_THRESHOLD_BYTES: usize = 64 << 10;

/// Starts the cluster, its jobs and the load.
pub(super) fn start() -> Cluster {
    let mut cluster = Cluster::for_names_with_servers(HOSTS, SERVERS);
    cluster.add_disks();
    for host in &mut cluster.hosts[..SERVERS] {
        host.server_environment.push(("MALLOC_MMAP_THRESHOLD_".to_owned(), MMAP_THRESHOLD_BYTES.to_string()));
    }
    cluster.bootstrap();
    cluster.run_ok(&[&["operator", "settings", "set"][..], &RETENTION].concat());
    ledger::fill_audit_log(&cluster);
    cluster.run_ok(&["ingress", "enable", "n0"]);
    cluster.create_wildcard_certificate();
    notifications::add_channel(&cluster);

    cluster.deploy(&[format!("{}\n{LOG_RETENTION}", cluster.postgres_on_disk())]);
    cluster.deploy(&Vec::from_iter((0..SERVICES).map(|number| service(&cluster, number, 0))));
    query(&cluster, "create table orders (id bigint)").expect("a table");
    cluster.deploy(&clients(&cluster));
    cluster
}

/// Returns the job `webNUMBER`, whose page has its name and version.
pub(super) fn service(cluster: &Cluster, number: usize, version: usize) -> String {
    // n0 is never lost. It would collect the tasks of the other hosts, and its growth would look like a leak.
    let placement = if number.is_multiple_of(HOSTS) { "node: n0" } else { OFF_N0 };
    let (name, route) =
        (format!("web{number}"), format!("{{host: web{number}.example.com, {WILDCARD_TLS}}}"));
    let more = format!(
        "count: {COPIES}\n{placement}\nenv: {{VERSION: {name}/{version}}}\n{LOG_RETENTION}\n\
         services: [{{port: http, checks: [{{http: /}}]}}]\nupdate: {{min_healthy_time: 1s}}"
    );
    // Python keeps the ingress's connections open, but needs too much CPU time to run every service.
    if number < 10 {
        return cluster.web_job(&name, &route, &more).replace("{http: {}}", "{http: {to: 80}}");
    }
    let script = "printenv VERSION >index.html; exec busybox httpd -f -v -p ${port.http}";
    format!(
        "name: {name}\ncommand: /bin/sh\nargs: [-c, '{script}']\n{SMALL}\n\
         ports: {{http: {{to: 80}}}}\nroutes: [{route}]\n{more}\n"
    )
}

/// Returns the jobs that send requests.
fn clients(cluster: &Cluster) -> Vec<String> {
    let results = cluster.shared_dir().join(requests::FILE);
    fs::write(&results, "").expect("writable");
    fs::set_permissions(&results, Permissions::from_mode(0o666)).expect("set permissions");
    let [client, run, certificate] = ["client.py", "run.sh", "site.crt"].map(|name| cluster.file(name));
    fs::write(&client, include_str!("client.py")).expect("writable");
    fs::write(&run, include_str!("run.sh")).expect("writable");

    let (results, ingress) = (results.display(), cluster.hosts[0].address());
    let schedule = |number| {
        format!(
            "name: cron{number}\ncommand: /bin/sh\nargs: [{run}, {results}, web{number}]\n{SMALL}\n{LOG_RETENTION}\n\
             schedule: {{every: {SCHEDULE_SECONDS}s, overlap: allow}}\n{}",
            if number < 2 { "node: n0" } else { OFF_N0 }
        )
    };
    let client = format!(
        "name: client\nnode: n0\ncommand: /usr/bin/python3\nresources: {{cpu: 200m, memory: 256MiB}}\n\
         args: [{client}, {results}, '{SERVICES}', {ingress}, {certificate}, {POSTGRES_BIN}/psql]"
    );
    (0..SCHEDULES).map(schedule).chain([client]).collect()
}

/// Runs an SQL statement, and returns one line per row.
pub(super) fn query(cluster: &Cluster, statement: &str) -> Result<String, String> {
    let psql = format!("{POSTGRES_BIN}/psql");
    let output =
        cluster.run(&["exec", "web0.0", "--", &psql, "-h", "db", "-U", "postgres", "-Atc", statement]);
    if output.code == 0 { Ok(output.stdout) } else { Err(output.stderr) }
}

/// Checks that every service is healthy, and serves the version that was acknowledged last.
pub(super) fn check_versions(cluster: &Cluster, versions: &BTreeMap<usize, usize>, report: &mut Report) {
    let problem = |number| {
        let expected = format!("web{number}/{}", versions.get(&number).unwrap_or(&0));
        let healthy = cluster.status(&format!("web{number}")).map(|status| status["healthy"].clone());
        let pages = [(); COPIES].map(|()| cluster.curl(0, &[&format!("https://web{number}.example.com/")]));
        let is_current = pages.iter().all(|page| page.as_ref().is_ok_and(|page| page.trim() == expected));
        (!is_current || healthy != Ok(COPIES.into()))
            .then(|| format!("{expected}: serves {pages:?}, healthy copies: {healthy:?}"))
    };
    let problems: Vec<_> = (0..SERVICES).filter_map(problem).collect();
    report.require_none("services that are unhealthy or outdated at the end", &problems);
}
