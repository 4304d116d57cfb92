//! Runs CLI commands against the cluster, from the admin network namespace or on a host.

use std::process::Command;

use serde_json::Value;
use support::cluster::live;
use support::command::{CommandOutput, clean_command, run_with_stdin};
use support::job;
use support::wait::until;

use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::net::Netns;

/// A CLI user: the network namespace to run in, the known servers and the credentials.
#[derive(Clone)]
pub struct User {
    netns: Netns,
    servers: String,
    environment: Vec<(&'static str, String)>,
}

impl User {
    /// Builds a `minijob` command for this user.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = clean_command(args);
        command.env("MINIJOB_ADDR", &self.servers).envs(self.environment.iter().cloned());
        self.netns.enter(&command)
    }

    pub fn run(&self, args: &[&str]) -> CommandOutput {
        self.command(args).output().expect("it runs").into()
    }

    /// Returns the value of a metric of the first server in this user's list.
    pub fn metric(&self, name: &str) -> Result<f64, String> {
        let server = self.servers.split(',').next().expect("a server").trim_start_matches("https://");
        let script = r#"curl -sS -m 5 --cacert "$MINIJOB_CA_FILE" -H "Authorization: Bearer $MINIJOB_TOKEN" "https://$0/metrics""#;
        let mut curl = Command::new("sh");
        curl.args(["-c", script, server]).envs(self.environment.iter().cloned());
        let output = CommandOutput::from(self.netns.enter(&curl).output().expect("it runs"));
        let value =
            output.stdout.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or_else(|| format!("{output:?}"))
    }

    /// Submits a job and does not wait for it.
    pub fn submit(&self, text: &str) -> CommandOutput {
        self.submit_with(text, &[])
    }

    /// Like `submit`, with extra flags.
    pub fn submit_with(&self, text: &str, flags: &[&str]) -> CommandOutput {
        run_with_stdin(self.command(&[&["run", "-", "--detach"], flags].concat()), text)
    }
}

impl Cluster {
    /// Returns a user in the admin namespace who knows all servers.
    pub fn user(&self) -> User {
        let (netns, servers) = (self.net.admin_netns().clone(), self.addresses());
        User { netns, servers, environment: self.environment() }
    }

    /// Runs a script in the cluster's directory as [`Self::user`], with the binary from [`Self::bin_dir`].
    #[track_caller]
    pub fn shell(&self, script: &str) {
        let path = format!("{}:/usr/bin", self.bin_dir().display());
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .env("PATH", path)
            .env("MINIJOB_ADDR", self.addresses())
            .envs(self.environment());

        let output = self.net.admin_netns().enter(&shell).current_dir(self.net.dir()).output();
        let output = CommandOutput::from(output.expect("it runs"));
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Returns a user in the admin namespace who knows only one host's server. That server stays reachable
    /// even when it is partitioned from the other hosts.
    pub fn user_via(&self, number: usize) -> User {
        User { servers: self.hosts[number].server_address(), ..self.user() }
    }

    /// Returns a user on a host who knows only the local server.
    pub fn user_on(&self, number: usize) -> User {
        let host = &self.hosts[number];
        let (netns, servers) = (host.netns.clone(), host.server_address());
        User { netns, servers, environment: self.environment() }
    }

    /// Runs a command from the admin namespace.
    pub fn run(&self, args: &[&str]) -> CommandOutput {
        self.user().run(args)
    }

    /// Submits a job from the admin namespace and asserts that it is accepted.
    pub fn submit(&self, text: &str) {
        let output = self.user().submit(text);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Returns a job's status.
    pub fn status(&self, job: &str) -> Result<Value, String> {
        let output = self.run(&["status", job, "--json"]);
        if output.code == 0 { Ok(output.json()) } else { Err(format!("{output:?}")) }
    }

    /// Waits until the job's status satisfies the condition.
    pub fn wait_job(&self, job: &str, description: &str, condition: impl Fn(&Value) -> bool) -> Value {
        until(LONG_TIMEOUT, description, || {
            let status = self.status(job)?;
            if condition(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    /// Runs a service with `count` allocations and waits until all are healthy.
    pub fn serve(&self, name: &str, count: u32) -> Value {
        self.submit(&job::shell(name, count, SLEEP));
        self.wait_job(name, "all allocations are healthy", |status| status["healthy"] == count)
    }

    /// Waits until exactly `expected` allocations of a service are healthy on the given hosts, and no other
    /// replica runs anywhere.
    pub fn wait_settled(&self, name: &str, hosts: &[usize], expected: usize) -> Value {
        self.wait_job(name, "only the expected allocations remain", |status| {
            let nodes: Vec<_> = hosts.iter().map(|number| self.hosts[*number].node()).collect();
            healthy_on(status, &nodes, expected)
                && live(status).count() == expected
                && self.task_pids().len() == expected
        })
    }

    /// Waits until `expected` allocations of a service are healthy on the given hosts. Lost allocations may
    /// still be running on unreachable hosts.
    pub fn wait_settled_elsewhere(&self, name: &str, hosts: &[usize], expected: usize) -> Value {
        let nodes: Vec<_> = hosts.iter().map(|number| self.hosts[*number].node()).collect();
        self.wait_job(name, "the allocations are rescheduled", |status| healthy_on(status, &nodes, expected))
    }

    /// Returns the sorted PIDs of the tasks of [`Self::serve`] on all hosts, including tasks that the servers
    /// do not know about.
    pub fn task_pids(&self) -> Vec<u32> {
        let is_task = |pid: &u32| {
            std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == b"sleep\x00100000\x00")
        };
        let pids = self.hosts.iter().flat_map(|host| host.netns.pids());
        let mut pids: Vec<u32> = pids.filter(is_task).collect();
        pids.sort_unstable();
        pids
    }
}

/// The script that the tasks of [`Cluster::serve`] run.
const SLEEP: &str = "exec sleep 100000";

/// Returns the allocations on a node that are neither terminal nor lost.
pub fn allocs_on<'s>(status: &'s Value, node: &'s str) -> impl Iterator<Item = &'s Value> {
    live(status).filter(move |alloc| alloc["node_name"] == node && alloc["lost"] == false)
}

/// Returns whether exactly `expected` allocations are healthy on the given nodes, and all other allocations
/// are lost or terminal.
pub fn healthy_on(status: &Value, nodes: &[String], expected: usize) -> bool {
    let healthy = |alloc: &&Value| alloc["healthy"] == true;
    let count: usize = nodes.iter().map(|node| allocs_on(status, node).filter(healthy).count()).sum();
    count == expected && live(status).filter(|alloc| alloc["lost"] == false).count() == expected
}
