//! Hosts with their own `/etc`, a name server and optionally Docker, and tasks that connect to each other by name.
//!
//! The servers and clients are the program `probe.c`. A [`Caller`] is a task that runs the test's shell commands, so a test needs neither
//! the servers nor the agent to make a task connect.

mod caller;
mod databases;
pub mod jobs;
mod load;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};
use support::docker::DockerDaemon;
use support::wait::until;

pub use caller::{Caller, Connection, Greeting, Session};
pub use databases::{DATABASES_IMAGE, POSTGRES_BIN};
pub use load::{Attempt, Load};

use crate::cluster::{Cluster, LONG_TIMEOUT};
use crate::host::Host;
use crate::net::{Netns, address, run};

/// The port on which nodes accept connections from each other.
pub const TUNNEL_PORT: u16 = 4652;

/// The image with busybox, `probe` and `probe-musl`.
pub const IMAGE: &str = "names/probe:1";

/// The search domain that every host starts with.
pub const SEARCH_DOMAIN: &str = "corp.example";

/// The records of the upstream name server. It answers all other names with NXDOMAIN.
pub const RECORDS: [(&str, &str); 5] = [
    ("wiki.corp.example", "192.0.2.10"),
    ("wiki.lab.example", "192.0.2.11"),
    ("db.corp.example", "192.0.2.12"),
    ("www.example.org", "192.0.2.13"),
    ("metadata.google.internal", "192.0.2.14"),
];

impl Cluster {
    /// Starts one server and an agent on each host.
    pub fn start_for_names(hosts: usize) -> Self {
        let mut cluster = Self::for_names(hosts);
        cluster.bootstrap();
        cluster
    }

    /// Creates hosts without starting minijob. Each has a default route, and uses the name server in the admin namespace.
    pub fn for_names(hosts: usize) -> Self {
        Self::for_names_with_servers(hosts, 1)
    }

    /// Like [`Self::for_names`]. The first `servers` hosts will run a server.
    pub fn for_names_with_servers(hosts: usize, servers: usize) -> Self {
        let mut cluster = Self::new(hosts, servers);
        let (bin, shared) = (cluster.bin_dir(), cluster.shared_dir());
        for dir in [&bin, &shared] {
            fs::create_dir(dir).expect("a directory");
        }
        fs::set_permissions(shared, Permissions::from_mode(0o777)).expect("set permissions");
        for (compiler, name) in [("cc", "probe"), ("musl-gcc", "probe-musl")] {
            let mut command = Command::new(compiler);
            command.args(["-static", "-pthread", "-x", "c", "-", "-o"]).arg(bin.join(name));
            run(&mut command, include_str!("probe.c"));
        }
        let records = RECORDS.map(|(name, address)| format!("--host-record={name},{address}"));
        start_name_server(
            cluster.net.admin_netns(),
            &address(0),
            &format!("--local=/#/ {}", records.join(" ")),
        );
        let path = format!("{}:{}", bin.display(), std::env::var("PATH").expect("PATH is set"));
        for host in &mut cluster.hosts {
            host.create_etc();
            host.set_resolver(&address(0), SEARCH_DOMAIN);
            host.netns.sh(&format!("ip route add default via {}", address(0)));
            host.environment.push(("PATH".into(), path.clone()));
        }
        cluster
    }

    /// Returns the directory in which process tasks find `probe`.
    pub fn bin_dir(&self) -> PathBuf {
        self.net.dir().join("bin")
    }

    /// Returns a directory that the process tasks of all hosts can write to.
    pub fn shared_dir(&self) -> PathBuf {
        self.net.dir().join("shared")
    }

    /// Starts Docker on the hosts and loads [`IMAGE`]. Call it before their agents start.
    pub fn start_docker(&mut self, numbers: &[usize]) {
        let bin = self.bin_dir();
        let add_probes = |root: &Path| {
            for name in ["probe", "probe-musl"] {
                fs::copy(bin.join(name), root.join("bin").join(name)).expect("copy the probe");
            }
        };
        std::thread::scope(|scope| {
            for (_, host) in self.hosts.iter_mut().enumerate().filter(|(at, _)| numbers.contains(at)) {
                scope.spawn(|| {
                    let docker = DockerDaemon::start_on_host(&host.netns.path(), &host.etc());
                    docker.image_with(IMAGE, &json!({}), add_probes);
                    let socket = docker.socket().display().to_string();
                    host.environment.push(("MINIJOB_DOCKER_SOCKET".into(), socket));
                    host.docker = Some(docker);
                });
            }
        });
    }

    /// Submits the jobs, and waits until they are healthy or their deployments have succeeded.
    #[track_caller]
    pub fn deploy(&self, jobs: &[impl AsRef<str>]) {
        let jobs: Vec<&str> = jobs.iter().map(AsRef::as_ref).collect();
        let file = self.net.dir().join("jobs.yml");
        fs::write(&file, jobs.join("\n---\n")).expect("writable");
        self.run_ok(&["run", &file.to_string_lossy()]);
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn run_ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert_eq!(output.code, 0, "minijob {args:?}: {output:?}");
        output.stdout
    }

    /// Waits until the output of a command contains all the texts, and returns it.
    pub fn wait_output(&self, args: &[&str], texts: &[&str]) -> String {
        until(LONG_TIMEOUT, &format!("minijob {args:?} prints {texts:?}"), || {
            let output = self.run(args);
            let output = output.stdout + &output.stderr;
            if texts.iter().all(|text| output.contains(text)) { Ok(output) } else { Err(output) }
        })
    }

    /// Returns the process IDs of the running tasks of a job in the default namespace.
    pub fn pids_of(&self, job: &str) -> Vec<u64> {
        let status = self.wait_job(job, "the status is available", |_| true);
        let pid = |alloc: &Value| alloc["tasks"][0]["pid"].as_u64();
        support::cluster::live(&status).filter_map(pid).collect()
    }

    /// Returns the time on the clock of [`Attempt`], in microseconds.
    pub fn now(&self) -> u64 {
        let output = Command::new(self.bin_dir().join("probe")).arg("now").output().expect("the probe runs");
        String::from_utf8_lossy(&output.stdout).trim().parse().expect("a time")
    }
}

impl Host {
    /// Returns the directory that the agent and Docker see as `/etc`.
    pub fn etc(&self) -> PathBuf {
        self.dir().join("etc")
    }

    fn create_etc(&mut self) {
        let (upper, work, etc) = (self.dir().join("etc.upper"), self.dir().join("etc.work"), self.etc());
        for dir in [&upper, &work, &etc] {
            fs::create_dir(dir).expect("a directory");
        }
        let layers = format!("lowerdir=/etc,upperdir={},workdir={}", upper.display(), work.display());
        mount(Some("overlay"), &etc, Some("overlay"), MsFlags::empty(), Some(layers.as_str()))
            .expect("the kernel supports overlayfs");
        // The real host's Docker may be configured with name servers.
        fs::remove_file(etc.join("docker/daemon.json")).ok();
        self.mounts.push((etc, "/etc".into()));
    }

    /// Replaces `/etc/resolv.conf` by renaming a new file, as DHCP clients do.
    pub fn set_resolver(&self, server: &str, search: &str) {
        let fresh = self.etc().join("resolv.conf.new");
        fs::write(&fresh, format!("nameserver {server}\nsearch {search}\n")).expect("writable");
        fs::rename(fresh, self.etc().join("resolv.conf")).expect("replace the file");
    }

    /// Makes the host use a forwarder on its loopback interface, as with systemd-resolved.
    pub fn use_local_resolver(&self) {
        start_name_server(&self.netns, "127.0.0.53", &format!("--server={}", address(0)));
        self.set_resolver("127.0.0.53", SEARCH_DOMAIN);
    }

    /// Returns the processes of `minijob network`. There are several while one of an earlier version still has connections.
    pub fn network_pids(&self) -> Vec<u32> {
        let is_network = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).nth(1) == Some(b"network")
        };
        self.netns.pids().into_iter().filter(is_network).collect()
    }

    /// Returns the Docker daemon that [`Cluster::start_docker`] has started.
    pub fn docker(&self) -> &DockerDaemon {
        self.docker.as_ref().expect("the host runs Docker")
    }
}

/// Starts dnsmasq, which detaches once it listens. It ends with its namespace.
fn start_name_server(netns: &Netns, listen: &str, flags: &str) {
    netns.sh(&format!(
        "dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --user=root --bind-interfaces \
         --listen-address={listen} {flags}"
    ));
}

/// Copies files and directories into an image under their own paths, with the shared libraries of the programs among them.
pub fn copy_with_libraries(root: &Path, paths: &[&str]) {
    let script =
        r#"cp -rL --parents "$@" $(ldd "$@" 2>/dev/null | grep -P '^\t' | grep -o '/[^ ]*' | sort -u) "$0""#;
    run(Command::new("sh").args(["-c", script]).arg(root).args(paths), "");
}
