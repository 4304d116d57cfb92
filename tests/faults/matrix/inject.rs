//! Begins and ends the fault of each part.

use std::thread::sleep;
use std::time::{Duration, Instant};

use faults::cluster::Cluster;
use faults::host::PORT;
use faults::net::Netns;
use faults::services::TUNNEL_PORT;
use faults::user::allocs_on;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::stack::VICTIM;
use super::{Part, Way};

/// Begins a fault with `true`, and ends it with `false`.
pub(super) type Switch = Box<dyn Fn(&mut Cluster, bool)>;

/// Keeps a fault that has begun going until `end`. A slow part runs a fifth of the time.
pub(super) fn sustain(cluster: &mut Cluster, switch: &Switch, way: Way, end: Instant) {
    let [on, off] = match way {
        Way::Slow => [800, 200],
        Way::Flapping => [6000, 6000],
        Way::Dead | Way::Frozen | Way::Full => [u64::from(u32::MAX), 0],
    }
    .map(Duration::from_millis);

    while Instant::now() + on + off < end {
        sleep(on);
        switch(cluster, false);
        sleep(off);
        switch(cluster, true);
    }
    sleep(end.saturating_duration_since(Instant::now()));
}

pub(super) fn switch(cluster: &Cluster, part: Part, way: Way) -> Switch {
    let (victim, leader) = (&cluster.hosts[VICTIM], cluster.leader());
    let is_dead = way == Way::Dead;
    let of_api = |hang: &'static str, errors: &'static str| -> Switch {
        let (set, fault) = (cluster.fault_switch("api", VICTIM), if is_dead { errors } else { hang });
        Box::new(move |_, is_on| set(if is_on { fault } else { "none" }))
    };

    let pids = match part {
        Part::Requests => return of_api("hang", "errors"),
        Part::Check => return of_api("check-hang", "check-errors"),
        Part::Disk => return disk(way),
        Part::Host => return host(),
        Part::Agent if is_dead => {
            return Box::new(|it, is_on| if is_on { it.kill_agent(VICTIM) } else { it.start_agent(VICTIM) });
        }
        Part::Leader if is_dead => {
            return Box::new(
                move |it, is_on| if is_on { it.kill_server(leader) } else { it.start_server(leader) },
            );
        }
        Part::Dockerd if is_dead => {
            return Box::new(|cluster, is_on| {
                let docker = cluster.hosts[VICTIM].docker();
                if is_on { docker.stop() } else { docker.ensure_running() }
            });
        }

        Part::ControlLink => return drop_packets("output", format!("tcp dport {PORT}")),
        Part::LeaderLink => {
            return drop_packets(
                "output",
                format!("ip daddr {} tcp dport {PORT}", cluster.hosts[leader].address()),
            );
        }
        Part::TunnelLink => return drop_packets("input", format!("tcp dport {TUNNEL_PORT}")),
        Part::LinkIn => return drop_packets("input", "iifname eth0".to_owned()),
        Part::LinkOut => return drop_packets("output", "oifname eth0".to_owned()),

        Part::Tasks => tasks(cluster, &["web", "slow", "api"]),
        Part::Database => tasks(cluster, &["db"]),
        Part::Agent => vec![victim.agent.as_ref().expect("it runs").pid()],
        Part::Leader => vec![cluster.hosts[leader].server.as_ref().expect("it runs").pid()],
        Part::Executor => named(&victim.netns, "minijob executo"),
        Part::NetworkProcess => victim.network_pids(),
        Part::IngressProcess => cluster.hosts[0].ingress_pids(),
        Part::Dockerd => named(&victim.netns, "dockerd"),
        Part::Containerd => named(&victim.netns, "containerd"),
        Part::Dns => named(cluster.net.admin_netns(), "dnsmasq"),
        Part::Registry => named(&victim.netns, "docker-registry"),
    };
    assert!(!pids.is_empty(), "{part:?} has no process");

    // A registry matters only when a task starts.
    let crashing = if part == Part::Registry { tasks(cluster, &["slow"]) } else { Vec::new() };
    let begin = if is_dead { Signal::SIGKILL } else { Signal::SIGSTOP };
    Box::new(move |_, is_on| {
        send(&pids, if is_on { begin } else { Signal::SIGCONT });
        if is_on {
            send(&crashing, Signal::SIGKILL);
        }
    })
}

/// A process may have been replaced meanwhile.
fn send(pids: &[u32], signal: Signal) {
    for pid in pids {
        kill(Pid::from_raw(*pid as i32), signal).ok();
    }
}

fn named(netns: &Netns, name: &str) -> Vec<u32> {
    let has_name =
        |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == name);
    netns.pids().into_iter().filter(has_name).collect()
}

/// Returns the main processes of the jobs on the victim, and their children.
pub(super) fn tasks(cluster: &Cluster, jobs: &[&str]) -> Vec<u32> {
    let mut pids = Vec::new();
    for job in jobs {
        let status = cluster.wait_job(job, "the status is available", |_| true);
        let pid = allocs_on(&status, "n1").next().and_then(|alloc| alloc["tasks"][0]["pid"].as_u64());
        let pid = pid.unwrap_or_else(|| panic!("{job} does not run on n1: {status}")) as u32;
        let children =
            std::process::Command::new("pgrep").args(["-P", &pid.to_string()]).output().expect("pgrep runs");
        pids.push(pid);
        pids.extend(String::from_utf8_lossy(&children.stdout).lines().flat_map(str::parse::<u32>));
    }
    pids
}

fn drop_packets(hook: &'static str, filter: String) -> Switch {
    let add = format!(
        "echo 'table inet fault {{ chain c {{ type filter hook {hook} priority -10; {filter} drop; }}; }}' | nft -f -"
    );
    Box::new(move |cluster, is_on| {
        cluster.hosts[VICTIM].netns.sh(if is_on { &add } else { "nft delete table inet fault" });
    })
}

/// Thaws the disk even if the test fails, because no signal ends a process that waits for it.
struct Frozen(std::process::Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().ok();
    }
}

fn disk(way: Way) -> Switch {
    let frozen = std::cell::Cell::new(None);
    Box::new(move |cluster, is_on| {
        let mut shell = std::process::Command::new("setsid");
        shell.args(["sh", "-c"]).current_dir(cluster.hosts[VICTIM].dir());
        if way == Way::Full {
            faults::net::run(
                shell.arg(if is_on { "! cat /dev/zero >agent/filler" } else { "rm agent/filler" }),
                "",
            );
        } else {
            shell.arg("fsfreeze -f agent; cat; fsfreeze -u agent").stdin(std::process::Stdio::piped());
            frozen.set(is_on.then(|| Frozen(shell.spawn().expect("a shell"))));
        }
    })
}

fn host() -> Switch {
    Box::new(|cluster, is_on| {
        if is_on {
            cluster.cut_power(&[VICTIM]);
        } else {
            cluster.power_on(VICTIM);
            cluster.hosts[VICTIM].docker().ensure_running();
            cluster.start_server(VICTIM);
            cluster.start_agent(VICTIM);
        }
    })
}
