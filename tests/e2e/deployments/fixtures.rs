//! A web service that serves the name of its version, and assertions about its deployments.
//!
//! The jobs are JSON values, which are valid job files, so that a test can change single keys.

use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::command::CommandOutput;
use support::consul::Consul;
use support::load::Load;
use support::receivers::webhook::Webhook;
use support::traefik::Traefik;
use support::wait::until;

/// Time allowed for a whole deployment on a loaded host.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// How long a test observes that nothing happens.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(3);
/// The host name that Traefik routes to the job `web`.
pub(super) const HOST: &str = "web.example";

/// Returns the job `web`. It runs the shell command `before`, and then serves a page with the name of the
/// release. It is healthy while the file `health` exists in its working directory.
pub(super) fn web_after(before: &str, release: &str, count: u32) -> Value {
    let serve = "exec busybox httpd -f -p $MINIJOB_NODE_ADDRESS:$MINIJOB_PORT_HTTP";
    json!({
        "name": "web",
        "count": count,
        "command": "/bin/sh",
        "args": ["-c", format!("touch health; {before}; echo {release} > index.html; {serve}")],
        "ports": {"http": {}},
        "resources": {"cpu": "1m", "memory": "1MiB", "memory_limit": "none"},
        "services": [{"checks": [{"http": "/health", "interval": "1s", "timeout": "5s", "failures": 1}]}],
        "update": {"min_healthy_time": "1s"},
    })
}

/// Returns a version of `web` that works.
pub(super) fn web(release: &str, count: u32) -> Value {
    web_after("true", release, count)
}

/// Returns a version of `web` that prints `no database` and exits at once.
pub(super) fn crashing(count: u32) -> Value {
    web_after("echo no database >&2; exit 1", "bad", count)
}

/// Returns a shell command that waits until a file exists.
pub(super) fn wait_for_file(path: &str) -> String {
    format!("until test -e {path}; do sleep 0.1; done")
}

/// Changes to a job.
pub(super) trait Job {
    /// Sets top-level keys. `null` removes a key.
    fn with(self, keys: Value) -> Self;
    /// Adds Traefik tags for [`HOST`], and a `shutdown_delay` that suits [`Site::start`].
    fn routed(self) -> Self;
    /// Shortens both deadlines, for a version that is expected to miss one.
    fn with_short_deadlines(self) -> Self;
}

impl Job for Value {
    fn with(mut self, keys: Value) -> Self {
        let job = self.as_object_mut().expect("a job is a mapping");
        job.extend(keys.as_object().expect("a mapping").clone());
        job.retain(|_, value| !value.is_null());
        self
    }

    fn routed(mut self) -> Self {
        self["services"][0]["tags"] = Traefik::tags("web").into();
        self.with(json!({"shutdown_delay": "2s"}))
    }

    fn with_short_deadlines(self) -> Self {
        let update = json!({"min_healthy_time": "1s", "healthy_deadline": "3s", "progress_deadline": "5s"});
        self.with(json!({ "update": update }))
    }
}

/// Starts a cluster of one node with extra agent flags. The node is not declared lost on a loaded host.
pub(super) fn one_node(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with_long_timeout(0);
    cluster.add_agent_with(flags);
    cluster.wait_for_nodes(1);
    cluster
}

/// Adds two nodes to an empty cluster. They have different addresses, because both assign the same ports.
pub(super) fn with_two_nodes(mut cluster: Cluster) -> Cluster {
    for number in 0..2 {
        cluster.add_agent_with(&["--advertise", &node_address(number)]);
    }
    cluster.wait_for_nodes(2);
    cluster
}

pub(super) fn node_address(number: usize) -> String {
    format!("127.0.0.{}", number + 1)
}

/// One node that registers its services in Consul, behind Traefik.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) traefik: Traefik,
    pub(super) consul: Consul,
}

impl Site {
    /// Starts a site whose Traefik notices changes at once.
    pub(super) fn start() -> Self {
        Self::start_with(&[Traefik::WATCH, Traefik::NO_THROTTLE], &[])
    }

    pub(super) fn start_with(traefik_flags: &[&str], agent_flags: &[&str]) -> Self {
        let consul = Consul::start();
        let traefik = Traefik::start(&consul, traefik_flags);
        let cluster = one_node(&[&["--consul", &consul.addr()], agent_flags].concat());
        Self { cluster, traefik, consul }
    }
}

/// Submits a job and follows its deployment.
pub(super) fn run(cluster: &Cluster, job: &Value) -> CommandOutput {
    cluster.submit_with(&job.to_string(), &["--timeout", &format!("{TIMEOUT:?}")])
}

/// Runs a command that must succeed.
#[track_caller]
pub(super) fn succeed(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    let output = cluster.run(args);
    assert_eq!(output.code, 0, "{args:?}: {output:?}");
    output
}

pub(super) fn status(cluster: &Cluster) -> Value {
    cluster.status("web").expect("job status")
}

/// Returns the deployment of one version of `web`.
#[track_caller]
pub(super) fn deployment(cluster: &Cluster, version: u64) -> Value {
    succeed(cluster, &["deployment", "status", "web", &version.to_string(), "--json"]).json()
}

/// Waits until the status of `web` satisfies the condition, and returns that status.
pub(super) fn wait(cluster: &Cluster, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
    cluster.wait_job_within(TIMEOUT, "web", description, condition)
}

/// Waits until the current version is stable and no other allocation is left. Returns the PIDs of the tasks.
pub(super) fn wait_stable(cluster: &Cluster) -> Vec<u32> {
    pids(&wait(cluster, "the current version is stable", |status| {
        status["deployment"]["status"] == "successful" && live(status).all(|alloc| alloc["desired"] == "run")
    }))
}

/// Deploys a version that must succeed, and returns the PIDs of its tasks.
#[track_caller]
pub(super) fn deploy(cluster: &Cluster, job: &Value) -> Vec<u32> {
    let output = run(cluster, job);
    assert_eq!(output.code, 0, "{output:?}");
    wait_stable(cluster)
}

/// Submits a version that must be rolled back, waits for the rollback, and returns the failed deployment.
#[track_caller]
pub(super) fn assert_rolled_back(cluster: &Cluster, job: &Value) -> Value {
    let version = status(cluster)["version"].as_u64().expect("a version") + 1;
    let output = run(cluster, job);
    let failed = deployment(cluster, version);
    assert_eq!((output.code, &failed["status"]), (1, &json!("rolled_back")), "{output:?} {failed}");
    wait_stable(cluster);
    assert_eq!(deployment(cluster, version + 1)["rollback_of"], version);
    failed
}

/// Asserts that the tasks in `before` still run and are healthy, and that all other tasks end.
pub(super) fn assert_untouched(cluster: &Cluster, before: &[u32]) {
    wait(cluster, "only the old tasks run", |status| {
        let now = pids(status);
        assert!(before.iter().all(|pid| now.contains(pid)), "{before:?} must keep running: {status}");
        now == before && live(status).all(|alloc| alloc["healthy"] == true)
    });
}

/// Waits until the live allocations serve exactly these releases, in alphabetical order.
pub(super) fn wait_serving(cluster: &Cluster, releases: &[&str]) {
    until(TIMEOUT, &format!("the allocations serve {releases:?}"), || {
        let status = cluster.status("web")?;
        let page = |alloc: &Value| {
            let address = node_address(usize::from(alloc["node_name"] == "n1"));
            support::http::page(&format!("{address}:{}", alloc["ports"]["http"]), HOST)
        };
        let mut pages = live(&status).map(page).collect::<Result<Vec<_>, _>>()?;
        pages.sort_unstable();
        if pages == releases { Ok(()) } else { Err(format!("{pages:?}: {status}")) }
    });
}

/// Ends the load, and asserts that no request failed and that exactly these releases answered, in alphabetical
/// order.
#[track_caller]
pub(super) fn assert_no_failures(load: Load, releases: &[&str]) {
    // Requests fail after the last old task has stopped if Traefik still routes to it.
    std::thread::sleep(Duration::from_secs(1));
    let report = load.finish();
    assert!(report.failed == 0 && report.pages.keys().eq(releases), "{report:?}");
}

/// Sends all alerts of the cluster to a new webhook.
pub(super) fn add_webhook(cluster: &Cluster) -> Webhook {
    let hook = Webhook::start();
    succeed(cluster, &["alert", "add", "webhook", &hook.url("/hook")]);
    hook
}

/// Returns the alerts that have fired.
pub(super) fn fired(hook: &Webhook) -> Vec<Value> {
    let messages =
        hook.requests().into_iter().filter_map(|request| serde_json::from_slice(&request.body).ok());
    let firing = messages.filter(|message: &Value| message["action"] == "firing");
    firing.flat_map(|message| message["alerts"].as_array().cloned().unwrap_or_default()).collect()
}

/// Waits until an alert of this kind has fired, and returns it.
pub(super) fn wait_alert(hook: &Webhook, kind: &str) -> Value {
    until(TIMEOUT, &format!("the alert `{kind}` fires"), || {
        let alerts = fired(hook);
        alerts.iter().find(|alert| alert["kind"] == kind).cloned().ok_or_else(|| format!("{alerts:?}"))
    })
}
