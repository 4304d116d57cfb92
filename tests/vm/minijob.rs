//! Installs and operates minijob on a machine.

use std::process::Command;

use serde_json::Value;
use support::cluster::live;
use support::command::program;

use crate::machine::Machine;

/// The default timeouts would report the emulated node as lost whenever it is busy.
pub(crate) const RAISE_TIMEOUTS: &str = "minijob operator settings set heartbeat=5s node_timeout=5m";
const NOTIFICATIONS: &str = "/var/log/notifications";

impl Machine {
    /// Starts a machine on which the binary is installed, and copied to `/root/minijob`.
    pub(crate) fn with_binary() -> Self {
        let stripped = tempfile::NamedTempFile::new().expect("a file");
        let status = Command::new("strip").arg(program()).arg("-o").arg(stripped.path()).status();
        assert!(status.expect("strip is installed").success());
        let machine = Self::start();
        machine.upload(stripped.path(), "minijob");
        machine.run_ok("install minijob /usr/local/bin/; sync /usr/local/bin/minijob");
        machine
    }

    /// Starts a machine on which `minijob up` has run.
    pub(crate) fn with_cluster() -> Self {
        let machine = Self::with_binary();
        machine.run_ok("minijob up");
        machine.run_ok(RAISE_TIMEOUTS);
        machine
    }

    /// Runs the jobs of a file, and waits until they are healthy. Returns the command's output.
    #[track_caller]
    pub(crate) fn deploy(&self, jobs: &[String]) -> String {
        self.write("jobs.yml", &jobs.join("---\n"));
        self.run_ok("minijob run jobs.yml")
    }

    /// Submits the jobs without waiting for them.
    #[track_caller]
    pub(crate) fn submit(&self, jobs: &[String]) {
        self.write("jobs.yml", &jobs.join("---\n"));
        self.run_ok("minijob run --detach jobs.yml");
    }

    /// Runs a `minijob` command with `--json`.
    #[track_caller]
    pub(crate) fn json(&self, command: &str) -> Value {
        parse(&self.run_ok(&format!("minijob {command} --json")))
    }

    /// Repeats a `minijob` command with `--json` until its document satisfies the condition.
    #[track_caller]
    pub(crate) fn wait_json(&self, command: &str, condition: impl Fn(&Value) -> bool) -> Value {
        // `status` exits with 1 for an unhealthy job.
        let script = format!("minijob {command} --json || [ $? = 1 ]");
        let is_met = |text: &str| serde_json::from_str(text).is_ok_and(|document| condition(&document));
        parse(&self.wait_until(&script, is_met))
    }

    /// Waits until the only task of a job is running as the given attempt or a later one, and returns the task's status.
    #[track_caller]
    pub(crate) fn wait_task(&self, job: &str, attempt: u64) -> Value {
        let task = |status: &Value| live(status).next().map(|alloc| alloc["tasks"][0].clone());
        let is_running = |task: Value| task["pid"].is_u64() && task["attempt"].as_u64() >= Some(attempt);
        let status = self.wait_json(&format!("status {job}"), |status| task(status).is_some_and(is_running));
        task(&status).expect("the task is running")
    }

    /// Waits until the log of a job contains the text, and returns the log.
    #[track_caller]
    pub(crate) fn wait_log(&self, job: &str, text: &str) -> String {
        self.wait_until(&format!("minijob logs {job}"), |log| log.contains(text))
    }

    /// Adds an alert channel whose notifications [`Self::notifications`] returns.
    pub(crate) fn record_notifications(&self) {
        self.write(
            "/usr/local/bin/notify",
            &format!("#!/bin/sh\n{{ cat; echo; }} >>{NOTIFICATIONS}\nsync {NOTIFICATIONS}\n"),
        );
        self.run_ok("chmod +x /usr/local/bin/notify; minijob alert add command /usr/local/bin/notify");
        assert_eq!(self.notifications().len(), 1, "the test notification");
        self.run_ok(&format!(": >{NOTIFICATIONS}; sync {NOTIFICATIONS} /usr/local/bin/notify"));
    }

    pub(crate) fn notifications(&self) -> Vec<Value> {
        self.run_ok(&format!("cat {NOTIFICATIONS}")).lines().map(parse).collect()
    }

    /// Waits for at least `count` notifications, and returns all of them, each as `KIND ACTION`.
    #[track_caller]
    pub(crate) fn wait_notified(&self, count: usize) -> Vec<String> {
        self.wait_until(&format!("cat {NOTIFICATIONS}"), |text| text.lines().count() >= count);

        let describe = |it: &Value| format!("{} {}", it["alerts"][0]["kind"], it["action"]).replace('"', "");
        self.notifications().iter().map(describe).collect()
    }
}

#[track_caller]
fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("invalid JSON ({error}): {text}"))
}

/// Asserts that a command's output contains the text.
#[track_caller]
pub(crate) fn assert_contains(output: &str, text: &str) {
    assert!(output.contains(text), "`{text}` is missing from:\n{output}");
}
