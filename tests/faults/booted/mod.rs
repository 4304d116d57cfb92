//! A machine that a real systemd boots, as process 1 of a container: this machine's own Debian, with no service enabled and nothing of
//! minijob but its program. It can be booted again, keeps its disk, and loses everything else, as machines do.

mod groups;

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use support::command::{Answer, program};
use support::process::signal;
use support::wait::until;

use crate::cluster::LONG;
use crate::net::{Net, Space};

/// Where systemd-nspawn keeps a folder for each container.
const PROPAGATED: &str = "/run/systemd/nspawn/propagate";

/// What systemd-nspawn ends with when the machine wants to boot again.
const AGAIN: i32 = 133;

/// Control groups of version 1 come read-only into a container; a machine has them for itself.
const OWN_GROUPS: &str = "[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'for each in /sys/fs/cgroup/*/; do mount -o remount,bind,rw $each; done; true'
";

/// A machine with a name, a disk, and a wire to the switch. Dropping it cuts its power.
pub(crate) struct Booted {
    name: String,
    dir: PathBuf,
    space: Space,
    container: Child,
}

impl Booted {
    /// Makes a machine and boots it. The number is counted from 0, and gives it its address.
    ///
    /// # Panics
    /// When systemd does not come up here, with what it said.
    pub(crate) fn boot(net: &Net, number: usize, name: &str) -> Self {
        let (space, dir) = (net.plug(number), net.dir().join(name));
        make_disk(&dir, name);
        let container = power_on(&dir, name, &space);
        let mut machine = Self { name: name.to_owned(), dir, space, container };
        machine.wait_up();
        machine
    }

    /// A path on its disk, as this side sees it.
    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.dir.join("root").join(path.trim_start_matches('/'))
    }

    /// Types a line at its prompt, as root.
    pub(crate) fn run(&self, line: &str) -> Answer {
        let first = self.first().expect("it is on").to_string();
        let mut command = Command::new("nsenter");
        command.args(["--all", "--root", "--wd", "--target", &first, "--", "/bin/sh", "-c"]);
        command.arg(format!("cd; {line}")).stdin(Stdio::null()).env_clear();
        command.envs([
            ("HOME", "/root"),
            ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
        ]);
        command.output().expect("tests/run installs nsenter").into()
    }

    /// The same, which has to go well. Returns what it printed.
    pub(crate) fn must(&self, line: &str) -> String {
        let answer = self.run(line);
        assert_eq!(
            answer.code,
            0,
            "{}# {line}\n{}{}\n{}",
            self.name,
            answer.stdout,
            answer.stderr,
            self.said()
        );
        answer.stdout
    }

    /// Waits until that many tasks of a job run, and returns their main processes.
    pub(crate) fn wait_tasks(&self, job: &str, wanted: usize) -> Vec<u64> {
        until(LONG, "its tasks run", || {
            let answer = self.run(&format!("minijob status {job} --json"));
            if answer.code != 0 {
                return Err(format!("{answer:?} {}", self.said()));
            }
            let status = answer.json();
            let allocs = status["allocs"].as_array().into_iter().flatten();
            let tasks = allocs.flat_map(|alloc| alloc["tasks"].as_array().into_iter().flatten());
            let running = tasks.filter(|task| task["phase"] == "running");
            let pids: Vec<u64> = running.filter_map(|task| task["pid"].as_u64()).collect();
            if pids.len() == wanted { Ok(pids) } else { Err(status.to_string()) }
        })
    }

    /// What the services said, in this boot and before.
    pub(crate) fn said(&self) -> String {
        self.run("journalctl --no-pager -u 'minijob-*' -u 'work-*' | tail -n 100").stdout
    }

    /// Boots it again, as people do, and waits until it is up.
    pub(crate) fn reboot(&mut self) {
        // The shell that asks for it goes down with it.
        self.run("systemctl reboot");
        let ended = until(Duration::from_secs(150), "it goes down", || {
            let ended = self.container.try_wait().expect("ours");
            ended.ok_or_else(|| self.console())
        });
        assert_eq!(ended.code(), Some(AGAIN), "{}", self.console());
        self.power_on();
    }

    /// Cuts its power.
    pub(crate) fn cut_power(&mut self) {
        match self.first() {
            Some(first) => signal(first, Signal::SIGKILL),
            None => drop(self.container.kill()),
        }
        self.container.wait().ok();
    }

    /// Gives it power again, and waits until it is up.
    pub(crate) fn power_on(&mut self) {
        self.container = power_on(&self.dir, &self.name, &self.space);
        self.wait_up();
    }

    fn wait_up(&mut self) {
        until(LONG, "systemd has booted the machine", || {
            if let Some(ended) = self.container.try_wait().expect("ours") {
                panic!(
                    "systemd does not boot a machine here ({ended}; tests/run installs systemd-container): {}",
                    self.console()
                );
            }
            if self.first().is_none() {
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

    /// Its process 1, by its number here.
    fn first(&self) -> Option<u32> {
        let is_first = |pid: &u32| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            let numbers = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
            status.starts_with("Name:\tsystemd\n") && numbers.split_whitespace().last() == Some("1")
        };
        self.space.pids().into_iter().find(is_first)
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        self.cut_power();
    }
}

/// Removes what machines with such names left outside of their directories, once they are off.
pub(crate) fn sweep(is_doomed: impl Fn(&str) -> bool) {
    groups::remove(&is_doomed);
    for entry in fs::read_dir(PROPAGATED).into_iter().flatten().flatten() {
        if is_doomed(&entry.file_name().to_string_lossy()) {
            fs::remove_dir(entry.path()).ok();
        }
    }
}

/// Lays a disk over this machine's: what it writes is its own.
fn make_disk(dir: &Path, name: &str) {
    let (own, work, root) = (dir.join("own"), dir.join("work"), dir.join("root"));
    for folder in [&own.join("usr/local/bin"), &work, &root] {
        fs::create_dir_all(folder).expect("writable");
    }
    let minijob = own.join("usr/local/bin/minijob");
    fs::hard_link(program(), &minijob)
        .or_else(|_| fs::copy(program(), &minijob).map(drop))
        .expect("there is room");
    let layers = format!("lowerdir=/,upperdir={},workdir={}", own.display(), work.display());
    mount(Some("overlay"), &root, Some("overlay"), MsFlags::empty(), Some(layers.as_str()))
        .expect("this kernel has overlayfs, of which the machines' disks are made");
    let etc = root.join("etc");
    for (folder, ending) in [("systemd/system", ".wants"), ("", ".d")] {
        for entry in fs::read_dir(etc.join(folder)).into_iter().flatten().flatten() {
            let known = entry.file_name().to_string_lossy().into_owned();
            // `rc2.d` and its like: services of the time before systemd.
            if known.ends_with(ending) && (ending == ".wants" || known.starts_with("rc")) {
                fs::remove_dir_all(entry.path()).expect("an own disk");
            }
        }
    }
    for gone in ["etc/minijob", "var/lib/minijob", "root/.config/minijob"] {
        fs::remove_dir_all(root.join(gone)).ok();
    }
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid").expect("the kernel has one").replace('-', "");
    fs::write(etc.join("machine-id"), id).expect("an own disk");
    fs::write(etc.join("hostname"), name).expect("an own disk");
    let units = etc.join("systemd/system");
    fs::write(units.join("own-groups.service"), OWN_GROUPS).expect("an own disk");
    fs::create_dir_all(units.join("sysinit.target.wants")).expect("an own disk");
    symlink("../own-groups.service", units.join("sysinit.target.wants/own-groups.service"))
        .expect("an own disk");
    let notes = root.join("var/notes");
    fs::create_dir(&notes).expect("an own disk");
    fs::set_permissions(notes, fs::Permissions::from_mode(0o777)).expect("ours");
}

/// Has systemd started as the first process of a machine.
fn power_on(dir: &Path, name: &str, space: &Space) -> Child {
    let console = File::create(dir.join("console")).expect("writable");
    let script = "while [ \"$1\" != -- ]; do echo $$ > \"$1/cgroup.procs\" || exit; shift; done; shift; exec systemd-nspawn \"$@\"";
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script, "sh"]).args(groups::make(space.name())).arg("--");
    command.args(["--quiet", "--boot", "--keep-unit", "--register=no", "--console=pipe"]);
    command.args(["--resolv-conf=off", "--timezone=off", "--machine", space.name(), "--hostname", name]);
    command.arg(format!("--network-namespace-path={}", space.path().display()));
    // What a container engine needs beside: the network is the machine's own.
    command.args(["--capability=CAP_NET_ADMIN", "--system-call-filter=@keyring bpf"]);
    command.arg("--directory").arg(dir.join("root"));
    command.stdin(Stdio::null()).stderr(console.try_clone().expect("a descriptor")).stdout(console);
    command.spawn().expect("there is a shell")
}
