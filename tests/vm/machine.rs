//! A virtual machine that runs shell commands, reboots and loses power.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use support::command::{CommandOutput, run_with_stdin};
use support::paths::repository;
use tempfile::TempDir;

/// Debian 13.
const RELEASE: &str = "trixie";
/// The limit for one command or one condition. Emulation on a busy host is about a hundred times slower than a real machine.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The pause between two checks of a condition, during which the machine's only CPU is free for the product.
const PAUSE: Duration = Duration::from_secs(2);
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

/// A machine named `s1` with the address 10.0.0.1, one CPU, 2 GiB of memory, the image `busybox:1.36`, and a user `ops` who may use
/// `sudo`. Dropping it discards its disk.
pub(crate) struct Machine {
    qemu: Child,
    dir: TempDir,
    ssh_port: u16,
    started: Instant,
}

impl Machine {
    pub(crate) fn start() -> Self {
        let image = repository().join(format!("target/vm/{RELEASE}/first_boot.done"));
        assert!(image.exists(), "the machine has not been built; run `tests/run --long vm`");
        let dir = tempfile::tempdir().expect("a directory");
        let ssh_port = free_port();
        let qemu = Command::new(repository().join("tests/vm/boot"))
            .arg(RELEASE)
            .arg(dir.path())
            .arg(ssh_port.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("QEMU starts");
        let machine = Self { qemu, dir, ssh_port, started: Instant::now() };
        machine.wait_for("true");
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970");
        machine.run_ok(&format!("date --set @{}", now.as_secs()));
        machine
    }

    /// Runs a Bash script as root in `/root`. The script stops at its first failing command.
    pub(crate) fn run(&self, script: &str) -> CommandOutput {
        self.log(script);
        self.ssh(script).output().expect("ssh runs").into()
    }

    /// Runs a script that must succeed, and returns its standard output without the final newline.
    #[track_caller]
    pub(crate) fn run_ok(&self, script: &str) -> String {
        let output = self.run(script);
        assert_eq!(output.code, 0, "`{script}` failed:\n{}{}", output.stdout, output.stderr);
        output.stdout.trim_end().to_owned()
    }

    /// Creates or replaces a file, and creates its directory.
    #[track_caller]
    pub(crate) fn write(&self, path: &str, text: &str) {
        let output = run_with_stdin(self.ssh(&format!("mkdir -p $(dirname {path}); cat >{path}")), text);
        assert_eq!(output.code, 0, "cannot write {path}: {output:?}");
    }

    #[track_caller]
    pub(crate) fn upload(&self, from: &Path, to: &str) {
        let file = File::open(from).expect("a readable file");
        let status = self.ssh(&format!("cat >{to}")).stdin(file).status().expect("ssh runs");
        assert!(status.success(), "cannot write {to}");
    }

    /// Repeats a script until it succeeds, and returns its standard output.
    #[track_caller]
    pub(crate) fn wait_for(&self, script: &str) -> String {
        self.wait_until(script, |_| true)
    }

    /// Repeats a script until it succeeds and its standard output satisfies the condition. Returns that output.
    #[track_caller]
    pub(crate) fn wait_until(&self, script: &str, condition: impl Fn(&str) -> bool) -> String {
        self.log(&format!("wait for: {script}"));
        let start = Instant::now();
        loop {
            let output = CommandOutput::from(self.ssh(script).output().expect("ssh runs"));
            let text = output.stdout.trim_end();
            if output.code == 0 && condition(text) {
                return text.to_owned();
            }
            assert!(
                start.elapsed() < TIMEOUT,
                "timed out waiting for `{script}`:\n{text}\n{}",
                output.stderr
            );
            std::thread::sleep(PAUSE);
        }
    }

    /// Runs `systemctl reboot` and waits until the machine has booted.
    pub(crate) fn reboot(&self) {
        let old = self.run_ok(BOOT_ID);
        // The connection can end before the command returns.
        self.run("systemctl reboot");
        self.wait_for_boot(&old);
    }

    /// Resets the machine, which loses everything that it has not written to its disk, and waits until it has booted.
    pub(crate) fn cut_power(&self) {
        let old = self.run_ok(BOOT_ID);
        self.monitor("system_reset");
        self.wait_for_boot(&old);
    }

    /// Returns a port on the test's loopback address. Connections to it reach the machine's port through its network interface.
    pub(crate) fn forward(&self, port: u16) -> u16 {
        let outside = free_port();
        self.monitor(&format!("hostfwd_add tcp:127.0.0.1:{outside}-10.0.0.1:{port}"));
        outside
    }

    fn wait_for_boot(&self, old_id: &str) {
        self.wait_until(BOOT_ID, |id| id != old_id);
        self.wait_for("systemctl is-system-running --wait || { systemctl --failed; false; }");
    }

    fn monitor(&self, command: &str) {
        self.log(&format!("QEMU: {command}"));
        writeln!(self.qemu.stdin.as_ref().expect("piped"), "{command}").expect("QEMU is running");
    }

    /// All commands share one connection, because a login takes seconds. The keepalive messages end that connection after a power cut.
    fn ssh(&self, script: &str) -> Command {
        let mut command = Command::new("timeout");
        command.args(["--foreground", &TIMEOUT.as_secs().to_string(), "ssh", "-F"]);
        command.arg(repository().join(format!("target/vm/{RELEASE}/ssh_config")));
        command.args(["-p", &self.ssh_port.to_string(), "-S"]).arg(self.dir.path().join("ssh"));
        for option in [
            "ControlMaster=auto",
            "ControlPersist=yes",
            "ConnectTimeout=60",
            "ServerAliveInterval=5",
            "ServerAliveCountMax=60",
        ] {
            command.args(["-o", option]);
        }
        command.args(["vm", &format!("set -e\n{script}")]).stdin(Stdio::null());
        command
    }

    fn log(&self, text: &str) {
        eprintln!("[{:4} s] {text}", self.started.elapsed().as_secs());
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let console = std::fs::read(self.dir.path().join("console.log")).unwrap_or_default();
            eprintln!("{}", String::from_utf8_lossy(&console));
            let logs = self
                .run("journalctl -n 120 --no-hostname -u 'minijob-*' -u docker; minijob events --limit 40");
            eprintln!("{}{}", logs.stdout, logs.stderr);
        }
        self.qemu.kill().ok();
        self.qemu.wait().ok();
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port").port()
}
