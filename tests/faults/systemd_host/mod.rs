//! A host booted by a real systemd, as PID 1 of a container. It is an overlay on this host's Debian, with no
//! services enabled and only the minijob binary installed. A reboot keeps the disk and loses all other state.

mod cgroups;

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use support::command::{CommandOutput, program};
use support::process::signal;
use support::wait::until;

use crate::cluster::LONG_TIMEOUT;
use crate::net::{Net, Netns};

/// The directory in which systemd-nspawn keeps a subdirectory for each container.
const PROPAGATE_DIR: &str = "/run/systemd/nspawn/propagate";

/// The exit code of systemd-nspawn when the container requests a reboot.
const REBOOT_EXIT_CODE: i32 = 133;

/// A unit that remounts the cgroup v1 hierarchies as writable, as on a real host. Containers get them
/// read-only.
const REMOUNT_CGROUPS_UNIT: &str = "[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'for each in /sys/fs/cgroup/*/; do mount -o remount,bind,rw $each; done; true'
";

/// A systemd container with a hostname, a disk and a link to the switch. Dropping it cuts its power.
pub struct SystemdHost {
    name: String,
    dir: PathBuf,
    netns: Netns,
    container: Child,
}

impl SystemdHost {
    /// Creates and boots a host. `number` starts at 0 and determines its address.
    ///
    /// # Panics
    /// If systemd does not start. The message includes the console output.
    pub fn boot(net: &Net, number: usize, name: &str) -> Self {
        let (netns, dir) = (net.add_host(number), net.dir().join(name));
        make_disk(&dir, name);
        let container = power_on(&dir, name, &netns);
        let mut host = Self { name: name.to_owned(), dir, netns, container };
        host.wait_up();
        host
    }

    /// Translates a path on the host's disk into a path that the test can access.
    pub fn path(&self, path: &str) -> PathBuf {
        self.dir.join("root").join(path.trim_start_matches('/'))
    }

    /// Runs a shell command on the host as root.
    pub fn run(&self, line: &str) -> CommandOutput {
        let init = self.init_pid().expect("the host is running").to_string();
        let mut command = Command::new("nsenter");
        command.args(["--all", "--root", "--wd", "--target", &init, "--", "/bin/sh", "-c"]);
        command.arg(format!("cd; {line}")).stdin(Stdio::null()).env_clear();
        command.envs([
            ("HOME", "/root"),
            ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
        ]);
        command.output().expect("tests/run installs nsenter").into()
    }

    /// Like `run`, but asserts success and returns stdout.
    pub fn run_ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert_eq!(
            output.code,
            0,
            "{}# {line}\n{}{}\n{}",
            self.name,
            output.stdout,
            output.stderr,
            self.logs()
        );
        output.stdout
    }

    /// Waits until the given number of a job's tasks are running, and returns their main PIDs.
    pub fn wait_tasks(&self, job: &str, expected: usize) -> Vec<u64> {
        until(LONG_TIMEOUT, "the job's tasks are running", || {
            let output = self.run(&format!("minijob status {job} --json"));
            if output.code != 0 {
                return Err(format!("{output:?} {}", self.logs()));
            }
            let status = output.json();
            let allocs = status["allocs"].as_array().into_iter().flatten();
            let tasks = allocs.flat_map(|alloc| alloc["tasks"].as_array().into_iter().flatten());
            let running = tasks.filter(|task| task["phase"] == "running");
            let pids: Vec<u64> = running.filter_map(|task| task["pid"].as_u64()).collect();
            if pids.len() == expected { Ok(pids) } else { Err(status.to_string()) }
        })
    }

    /// Returns the last journal lines of the services, including earlier boots.
    pub fn logs(&self) -> String {
        self.run("journalctl --no-pager -u 'minijob-*' -u 'work-*' | tail -n 100").stdout
    }

    /// Reboots the host with `systemctl reboot` and waits until it is up.
    pub fn reboot(&mut self) {
        // Ignore the result, because the reboot kills the shell that requests it.
        self.run("systemctl reboot");
        let exit_status = until(Duration::from_secs(150), "the host has shut down", || {
            let exit_status = self.container.try_wait().expect("poll the container");
            exit_status.ok_or_else(|| self.console())
        });
        assert_eq!(exit_status.code(), Some(REBOOT_EXIT_CODE), "{}", self.console());
        self.power_on();
    }

    /// Simulates a power loss by killing the container.
    pub fn cut_power(&mut self) {
        match self.init_pid() {
            Some(init) => signal(init, Signal::SIGKILL),
            None => drop(self.container.kill()),
        }
        self.container.wait().ok();
    }

    /// Boots the host again and waits until it is up.
    pub fn power_on(&mut self) {
        self.container = power_on(&self.dir, &self.name, &self.netns);
        self.wait_up();
    }

    /// Boots a host that is off with an empty disk and this name.
    pub fn reinstall(&mut self, name: &str) {
        self.netns.sh("nft flush ruleset; for link in $(ip -brief link | grep -vE '^(lo|eth0)' | grep -oE '^[^@ ]+'); do ip link del $link || true; done");
        name.clone_into(&mut self.name);
        // The images of many old disks would fill the test's file system.
        fs::remove_dir_all(self.dir.join("docker")).expect("nothing is mounted there");
        self.dir.push("next");
        make_disk(&self.dir, name);
        self.power_on();
    }

    fn wait_up(&mut self) {
        until(LONG_TIMEOUT, "systemd has booted the host", || {
            if let Some(exit_status) = self.container.try_wait().expect("poll the container") {
                panic!(
                    "systemd failed to boot ({exit_status}; tests/run installs systemd-container): {}",
                    self.console()
                );
            }
            if self.init_pid().is_none() {
                return Err(self.console());
            }
            let state = self.run("systemctl is-system-running");
            match state.stdout.trim() {
                "running" | "degraded" => Ok(()),
                _ => Err(format!("{state:?} {}", self.console())),
            }
        });
    }

    fn console(&self) -> String {
        fs::read_to_string(self.dir.join("console")).unwrap_or_default()
    }

    /// Returns the PID of the container's init process, as seen from outside.
    fn init_pid(&self) -> Option<u32> {
        let is_init = |pid: &u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
            status.starts_with("Name:\tsystemd\n") && numbers.split_whitespace().last() == Some("1")
        };
        self.netns.pids().into_iter().find(is_init)
    }
}

impl Drop for SystemdHost {
    fn drop(&mut self) {
        self.cut_power();
    }
}

/// Removes the cgroups and systemd-nspawn directories of stopped hosts whose names match.
pub fn sweep(should_remove: impl Fn(&str) -> bool) {
    cgroups::remove(&should_remove);
    for entry in fs::read_dir(PROPAGATE_DIR).into_iter().flatten().flatten() {
        if should_remove(&entry.file_name().to_string_lossy()) {
            fs::remove_dir(entry.path()).ok();
        }
    }
}

/// Creates the host's disk as an overlay on the real root file system, so that its writes stay private.
fn make_disk(dir: &Path, name: &str) {
    let (upper, work, root) = (dir.join("own"), dir.join("work"), dir.join("root"));
    for dir in [&upper.join("usr/local/bin"), &work, &root, &dir.join("docker")] {
        fs::create_dir_all(dir).expect("writable");
    }
    let minijob = upper.join("usr/local/bin/minijob");
    fs::hard_link(program(), &minijob)
        .or_else(|_| fs::copy(program(), &minijob).map(drop))
        .expect("copy the binary");
    let layers = format!("lowerdir=/,upperdir={},workdir={}", upper.display(), work.display());
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(layers.as_str()))
        .expect("the kernel supports overlayfs");
    let etc = root.join("etc");
    remove_host_configuration(&root);
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid").expect("read a random UUID").replace('-', "");
    fs::write(etc.join("machine-id"), id).expect("writable");
    fs::write(etc.join("hostname"), name).expect("writable");
    let units = etc.join("systemd/system");
    fs::create_dir_all(units.join("sysinit.target.wants")).expect("writable");
    fs::write(units.join("own-groups.service"), REMOUNT_CGROUPS_UNIT).expect("writable");
    symlink("../own-groups.service", units.join("sysinit.target.wants/own-groups.service"))
        .expect("writable");
    let notes = root.join("var/notes");
    fs::create_dir(&notes).expect("writable");
    fs::set_permissions(notes, fs::Permissions::from_mode(0o777)).expect("set permissions");
}

/// Removes the real host's services, disks and settings from a new disk. That host may run minijob and Docker itself.
fn remove_host_configuration(root: &Path) {
    for dir in
        ["etc/systemd/system", "etc/minijob", "var/lib/minijob", "root/.config/minijob", "root/.docker"]
    {
        fs::remove_dir_all(root.join(dir)).ok();
    }
    for file in ["etc/fstab", "etc/crypttab", "etc/docker/daemon.json"] {
        fs::remove_file(root.join(file)).ok();
    }

    // These directories enable SysV init services.
    for runlevel in "0123456S".chars() {
        fs::remove_dir_all(root.join(format!("etc/rc{runlevel}.d"))).ok();
    }
}

/// Starts the container, with systemd as its PID 1.
fn power_on(dir: &Path, name: &str, netns: &Netns) -> Child {
    let console = File::create(dir.join("console")).expect("writable");
    let script = "while [ \"$1\" != -- ]; do echo $$ > \"$1/cgroup.procs\" || exit; shift; done; shift; exec systemd-nspawn \"$@\"";
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script, "sh"]).args(cgroups::create(netns.name())).arg("--");
    command.args(["--quiet", "--boot", "--keep-unit", "--register=no", "--console=pipe"]);
    command.args(["--resolv-conf=off", "--timezone=off", "--machine", netns.name(), "--hostname", name]);
    command.arg(format!("--network-namespace-path={}", netns.path().display()));
    // Docker needs these extra permissions. They are safe because the host has its own network namespace.
    command.args(["--capability=CAP_NET_ADMIN", "--system-call-filter=@keyring bpf"]);
    // Docker cannot put its overlay file systems on top of the host's.
    command.arg(format!("--bind={}:/var/lib/docker", dir.join("docker").display()));
    command.arg("--directory").arg(dir.join("root"));
    command.stdin(Stdio::null()).stderr(console.try_clone().expect("a descriptor")).stdout(console);
    command.spawn().expect("there is a shell")
}
