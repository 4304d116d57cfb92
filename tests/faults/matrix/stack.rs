//! Three hosts with a server and an agent each. `n0` has the ingress and the client of the names, `n1` has the services
//! and gets the faults, and `n2` is the spare. All timeouts have their defaults.

use std::process::Command;

use faults::cluster::Cluster;
use faults::ingress::HTTP_CHECK;
use faults::net::address;
use faults::services::jobs::{self, Driver, FIRST_ON_N1, OFF_N0, SMALL};
use faults::services::{Caller, IMAGE, POSTGRES_BIN};
use nix::sys::signal::Signal;
use support::daemon::Daemon;
use support::docker::Registry;
use support::wait::until;

use super::Part;

pub(super) const VICTIM: usize = 1;
/// The seconds that the service `slow` needs to start.
pub(super) const SLOW_START: u64 = 15;

const WEBHOOK: &str = "
import http.server, sys
class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        print(self.rfile.read(int(self.headers['content-length'])).decode(), file=sys.stderr)
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('', 8000), Webhook).serve_forever()";

pub(super) struct Stack {
    webhook: Daemon,
    _registry: Option<Registry>,
    pub(super) caller: Caller,
    pub(super) cluster: Cluster,
}

/// Returns a container with a route, which logs each request.
pub(super) fn site(name: &str, start_seconds: u64, more: &str) -> String {
    let script = format!("sleep {start_seconds}; cd /tmp; echo up >index.html; exec httpd -f -vv -p 8080");
    format!(
        "name: {name}\nimage: {IMAGE}\nargs: [sh, -c, '{script}']\nstop_signal: SIGKILL\n{SMALL}\n\
         ports: {{http: {{to: 8080}}}}\nroutes: [{{host: {name}.example.com, tls: none}}]\n{more}\n"
    )
}

impl Stack {
    pub(super) fn start(part: Part) -> Self {
        let mut cluster = Cluster::for_names_with_servers(3, 3);
        let webhook =
            Daemon::spawn(cluster.net.admin_netns().enter(Command::new("python3").args(["-c", WEBHOOK])));
        if part == Part::Disk {
            let script = "truncate -s 300M disk; mkfs.ext4 -q -m 0 disk; mkdir agent; mount -o loop disk agent; rmdir agent/*";
            faults::net::run(
                Command::new("sh").args(["-ec", script]).current_dir(cluster.hosts[VICTIM].dir()),
                "",
            );
        }
        cluster.start_docker(&[1, 2]);
        let db = cluster.prepare_postgres(&[VICTIM]).replace(", shared: true", "");
        let check = format!("{{script: [{POSTGRES_BIN}/pg_isready, -h, 127.0.0.1, -U, postgres]}}");
        let db = format!("{db}\nservices: [{{checks: [{check}]}}]");
        cluster.bootstrap();
        while cluster.leader() == VICTIM {
            cluster.stop_server(VICTIM, Signal::SIGTERM);
            cluster.start_server(VICTIM);
            cluster.wait_for_servers(3);
        }
        cluster.run_ok(&["ingress", "enable", "n0"]);

        let (caller, docker) = (cluster.caller(0), cluster.hosts[VICTIM].docker());
        let registry = (part == Part::Registry).then(|| Registry::start(docker, false));
        let image = registry.as_ref().map_or(IMAGE.to_owned(), |it| it.push(docker, IMAGE, "slow:1").0);
        let jobs = [
            db,
            site("web", 0, &format!("count: 2\n{OFF_N0}")),
            site("slow", SLOW_START, FIRST_ON_N1).replace(IMAGE, &image),
            cluster.web_job(
                "api",
                "{host: api.example.com, tls: none}",
                &format!("{HTTP_CHECK}\n{FIRST_ON_N1}"),
            ),
            jobs::server("cache", FIRST_ON_N1),
            jobs::container("system", &format!("type: system\n{OFF_N0}")),
            caller.job("caller", Driver::Process, ""),
        ];
        cluster.deploy(&jobs);
        cluster.run_ok(&["alert", "add", "webhook", &format!("http://{}:8000/", address(0))]);
        cluster.wait_job("slow", "the deployment is over", |it| it["deployment"]["status"] == "successful");
        until(faults::cluster::LONG_TIMEOUT, "the database answers", || super::probes::query(&caller));
        Self { webhook, _registry: registry, caller, cluster }
    }

    /// Returns one line for each notification of a problem so far, with its kinds, summaries and details.
    pub(super) fn notifications(&self) -> Vec<String> {
        let log = self.webhook.logs();
        let messages = log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let problems = messages.filter(|it| it["action"] != "resolved" && it["alerts"][0]["kind"] != "test");
        let describe = |alert: &serde_json::Value| {
            format!("{} {} {} ", alert["kind"], alert["summary"], alert["details"])
        };
        problems
            .map(|message| message["alerts"].as_array().into_iter().flatten().map(describe).collect())
            .collect()
    }
}
