//! Failed requests and time without a healthy copy while a new version is deployed behind Traefik and Consul.
//!
//! Each contender runs all scenarios at the same time on its own cluster, and is observed for the same time.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use support::consul::Consul;
use support::load::Report;
use support::traefik::Traefik;

use super::cluster::{Cluster, HOSTS, Product};
use super::products::{Minijob, Nomad};
use crate::{Options, Result, wait};

/// Long enough to replace three copies, or for Nomad to exhaust its restarts and roll back.
pub(crate) const OBSERVATION: Duration = Duration::from_secs(60);
/// Both products consider the first version stable after it has been healthy for 10 seconds.
pub(crate) const SETTLE: Duration = Duration::from_secs(13);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most that minijob may add to the gap of a stop-first deployment.
const OVERHEAD_TARGET: Duration = Duration::from_millis(200);
/// The first static port. It is below the dynamic ports of both products.
const STATIC_PORTS: u16 = 18080;

/// One service and the kind of version that it receives.
pub(crate) struct Scenario {
    pub(crate) name: String,
    is_good: bool,
    pub(crate) count: usize,
    pub(crate) static_port: Option<u16>,
}

impl Scenario {
    pub(crate) fn all() -> Vec<Self> {
        let scenario = |number: u16| Self {
            name: format!("web{number}"),
            is_good: number & 4 == 0,
            count: if number & 1 == 0 { 1 } else { HOSTS },
            static_port: (number & 2 != 0).then_some(STATIC_PORTS + number),
        };
        (0..8).map(scenario).collect()
    }

    /// A single copy with a static port is pinned to one node, so its replacement cannot start beside it.
    pub(crate) fn is_pinned(&self) -> bool {
        self.count == 1 && self.static_port.is_some()
    }

    /// The delay that the deployment guide recommends for a Traefik that watches Consul. A pinned copy gets a
    /// short one, because its delay is downtime.
    fn shutdown_delay(&self) -> Duration {
        Duration::from_secs(if self.is_pinned() { 1 } else { 5 })
    }

    pub(crate) fn label(&self) -> String {
        let version = if self.is_good { "good version" } else { "version that exits at once" };
        let port = if self.static_port.is_some() { "static" } else { "dynamic" };
        format!("{version}, count {}, {port} port", self.count)
    }

    pub(crate) fn script(&self, release: &str, address: &str) -> String {
        match self.is_good || release == "old" {
            true => format!("echo {release} > index.html; exec busybox httpd -f -p {address}"),
            false => "exit 1".to_owned(),
        }
    }
}

#[derive(Clone, Copy)]
enum Contender {
    Minijob,
    Nomad,
    /// Nomad with `auto_revert`, and with an automatically promoted canary where the ports allow one.
    TunedNomad,
}

impl Contender {
    /// Submits one version of a scenario's job without waiting.
    fn submit(self, cluster: &Cluster, scenario: &Scenario, release: &str) -> Result<()> {
        let (file, flag, text) = match self {
            Self::Minijob => ("job.yml", "--detach", minijob_job(scenario, release)),
            Self::Nomad => ("job.hcl", "-detach", nomad_job(scenario, release, "")),
            Self::TunedNomad => {
                let canary =
                    if scenario.static_port.is_none() { "canary = 1\nauto_promote = true" } else { "" };
                let update = format!("update {{\nauto_revert = true\n{canary}\n}}");
                ("job.hcl", "-detach", nomad_job(scenario, release, &update))
            }
        };
        let file = cluster.layout.dir.join(file);
        std::fs::write(&file, text)?;
        cluster.cli(&["run", flag, &file.to_string_lossy()]).map(drop)
    }
}

/// What the clients and Consul saw of one scenario.
struct Outcome {
    requests: Report,
    /// The time during which Consul had no passing instance.
    downtime: Duration,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let (minijob, nomad) = (Minijob::find()?, Nomad::find());
    println!("{} against {}\n", minijob.program().display(), nomad.version()?);
    let (scenarios, observation) = (Scenario::all(), options.duration(OBSERVATION));
    let columns = [
        measure(&minijob, Contender::Minijob, &scenarios, observation)?,
        measure(&nomad, Contender::Nomad, &scenarios, observation)?,
        measure(&nomad, Contender::TunedNomad, &scenarios, observation)?,
    ];
    println!(
        "Each cell shows the failed requests in {observation:?}, the time without a healthy copy in Consul, and \
         the versions that answer at the end. Only the last column has an `update` block.\n"
    );
    println!(
        "| | minijob | Nomad | Nomad with `auto_revert` and, for dynamic ports, a canary |\n|---|---|---|---|"
    );
    for (row, scenario) in scenarios.iter().enumerate() {
        let cells = columns.each_ref().map(|column| {
            let Outcome { requests: Report { failed, sent, final_pages, .. }, downtime } = &column[row];
            let versions = Vec::from_iter(final_pages.iter().map(String::as_str)).join(" and ");
            let version = if versions.is_empty() { "none" } else { &versions };
            format!("{failed} of {sent}, {:.2} s, {version}", downtime.as_secs_f64())
        });
        println!("| {} | {} |", scenario.label(), cells.join(" | "));
    }
    let row =
        scenarios.iter().position(|one| one.is_good && one.is_pinned()).ok_or("no stop-first scenario")?;
    let (delay, own) = (scenarios[row].shutdown_delay(), own_restart_time()?);
    let overheads = columns.each_ref().map(|column| column[row].downtime.saturating_sub(delay + own));
    println!(
        "| stop first: the gap less `shutdown_delay` ({delay:?}) and the program's own stop and start ({} ms) | {} |",
        own.as_millis(),
        overheads.map(|overhead| format!("{} ms", overhead.as_millis())).join(" | ")
    );
    let verdict = if overheads[0] <= OVERHEAD_TARGET { "meets" } else { "**misses**" };
    println!("\nminijob {verdict} the target of {OVERHEAD_TARGET:?} for the last row.");
    Ok(())
}

fn measure(
    product: &dyn Product,
    contender: Contender,
    scenarios: &[Scenario],
    observation: Duration,
) -> Result<Vec<Outcome>> {
    // Both products expect a Consul agent of their own on each host.
    let server = Consul::start();
    let clients = [(); HOSTS].map(|()| Consul::start_client(&server));
    let traefik = Traefik::start(&server, &[Traefik::WATCH]);
    let cluster = Cluster::start(product, Some(clients.each_ref().map(Consul::addr)))?;
    let submit =
        |release: &str| scenarios.iter().try_for_each(|one| contender.submit(&cluster, one, release));
    submit("old")?;
    wait::until(OBSERVATION, || match passing(&server)? {
        found if scenarios.iter().all(|one| found.get(&one.name) == Some(&one.count)) => Ok(()),
        found => Err(format!("the passing instances are {found:?}").into()),
    })
    .map_err(|error| cluster.with_logs(&*error))?;
    wait::sleep(SETTLE)?;
    let loads: Vec<_> =
        scenarios.iter().map(|one| traefik.load(&format!("{}.example", one.name), "old")).collect();
    let downtimes = std::thread::scope(|scope| -> Result<_> {
        let watcher = scope.spawn(|| downtimes(&server, scenarios, observation));
        submit("new")?;
        Ok(watcher.join().map_err(|_| "the thread that watches Consul panicked")??)
    })?;
    let outcomes = loads.into_iter().zip(downtimes);
    Ok(outcomes.map(|(load, downtime)| Outcome { requests: load.finish(), downtime }).collect())
}

/// Polls Consul for `observation`, and returns how long each scenario had no passing instance.
fn downtimes(
    consul: &Consul,
    scenarios: &[Scenario],
    observation: Duration,
) -> Result<Vec<Duration>, String> {
    let mut downtimes = vec![Duration::ZERO; scenarios.len()];
    let start = Instant::now();
    let mut last = start;
    while last - start < observation {
        wait::sleep(POLL_INTERVAL).map_err(|error| error.to_string())?;
        let (found, now) = (passing(consul)?, Instant::now());
        for (scenario, downtime) in scenarios.iter().zip(&mut downtimes) {
            if !found.contains_key(&scenario.name) {
                *downtime += now - last;
            }
        }
        last = now;
    }
    Ok(downtimes)
}

/// Returns the number of passing instances of each service that has any. It takes one request for all services.
fn passing(consul: &Consul) -> Result<BTreeMap<String, usize>, String> {
    let checks = consul.get("/v1/health/state/any")?;
    let mut instances = BTreeMap::new();
    for check in checks.as_array().into_iter().flatten() {
        let key = ["ServiceName", "ServiceID"].map(|field| check[field].as_str().unwrap_or_default());
        *instances.entry(key).or_insert(true) &= check["Status"] == "passing";
    }
    let mut counts = BTreeMap::new();
    for ([service, _], _) in instances.into_iter().filter(|(_, is_passing)| *is_passing) {
        *counts.entry(service.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

/// Returns the time that the web server needs to start, answer a request and stop, without a scheduler.
fn own_restart_time() -> Result<Duration> {
    let (dir, address) = (tempfile::tempdir()?, format!("127.0.0.1:{STATIC_PORTS}"));
    let script = Scenario::all()[0].script("old", &address);
    let start = Instant::now();
    let mut server = Command::new("/bin/sh").args(["-c", &script]).current_dir(dir.path()).spawn()?;
    while support::http::page(&address, "localhost").is_err() && server.try_wait()?.is_none() {
        std::thread::sleep(Duration::from_millis(1));
    }
    server.kill()?;
    server.wait()?;
    Ok(start.elapsed())
}

fn minijob_job(scenario: &Scenario, release: &str) -> String {
    let Scenario { name, count, .. } = scenario;
    let (script, delay) = (scenario.script(release, "${addr.http}"), scenario.shutdown_delay());
    let port = scenario.static_port.map(|port| format!("static: {port}")).unwrap_or_default();
    let node = if scenario.is_pinned() { "node: agent0" } else { "" };
    let tags = Traefik::tags(name);
    format!(
        "name: {name}
count: {count}
command: /bin/sh
args: [-c, '{script}']
ports: {{http: {{{port}}}}}
resources: {{cpu: 10m, memory: 32MiB}}
shutdown_delay: {delay:?}
services: [{{tags: {tags:?}, checks: [{{http: /, interval: 1s}}]}}]
{node}
"
    )
}

fn nomad_job(scenario: &Scenario, release: &str, update: &str) -> String {
    let Scenario { name, count, .. } = scenario;
    let (script, delay) =
        (scenario.script(release, "${meta.ip}:${NOMAD_PORT_http}"), scenario.shutdown_delay());
    let port = scenario.static_port.map(|port| format!("static = {port}")).unwrap_or_default();
    let nodes = if scenario.is_pinned() { "agent0" } else { "agent" };
    let tags = Traefik::tags(name);
    format!(
        r#"job "{name}" {{
  constraint {{
    attribute = "${{node.unique.name}}"
    regexp = "{nodes}"
  }}
  group "main" {{
    count = {count}
    shutdown_delay = "{delay:?}"
    {update}
    network {{
      port "http" {{ {port} }}
    }}
    service {{
      name = "{name}"
      address = "${{meta.ip}}"
      port = "http"
      tags = {tags:?}
      check {{
        type = "http"
        path = "/"
        interval = "1s"
        timeout = "2s"
      }}
    }}
    task "main" {{
      driver = "raw_exec"
      config {{
        command = "/bin/sh"
        args = ["-c", "{script}"]
      }}
      resources {{
        cpu = 20
        memory = 32
      }}
    }}
  }}
}}
"#
    )
}
