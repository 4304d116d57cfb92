use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use support::command::clean_command;
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

/// A running `minijob dev hello.yml` with a private temporary directory.
struct Dev {
    child: Child,
    dir: tempfile::TempDir,
}

impl Dev {
    fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-e2e-dev-").tempdir().expect("a directory");
        let file = dir.path().join("hello.yml");
        std::fs::write(&file, support::job::shell("hello", 2, "while true; do echo hello; sleep 0.1; done"))
            .expect("writable");
        let mut command = clean_command(&["dev", "--listen", "127.0.0.1:0", &file.to_string_lossy()]);
        command.env("TMPDIR", dir.path()).env("XDG_RUNTIME_DIR", dir.path()).process_group(0);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("run the command");
        let dev = Self { child, dir };
        until(DEFAULT_TIMEOUT, "two tasks run", || {
            let tasks = dev.tasks();
            if tasks.len() >= 2 { Ok(()) } else { Err(format!("{tasks:?}")) }
        });
        dev
    }

    fn tasks(&self) -> Vec<u32> {
        let all = process::mentioning(self.dir.path());
        all.into_iter()
            .filter(|pid| {
                std::fs::read(format!("/proc/{pid}/environ"))
                    .is_ok_and(|env| contains(&env, b"MINIJOB_ALLOC_ID="))
            })
            .collect()
    }

    fn wait_for_cleanup(&self, timeout: Duration) {
        until(timeout, "all processes have exited and the directory is removed", || {
            let left = process::mentioning(self.dir.path());
            let dirs = dev_dirs(self.dir.path());
            if left.is_empty() && dirs.is_empty() { Ok(()) } else { Err(format!("{left:?} {dirs:?}")) }
        });
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.child.kill().ok();
        let mut output = String::new();
        if std::thread::panicking()
            && let Some(stderr) = &mut self.child.stderr
        {
            stderr.read_to_string(&mut output).ok();
            eprintln!("{output}");
        }
        process::kill_mentioning(self.dir.path());
        self.child.wait().ok();
    }
}

fn dev_dirs(dir: &Path) -> Vec<String> {
    let names = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name.starts_with("minijob-dev-") && !name.ends_with(".json")).collect()
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}

#[test]
fn ctrl_c_leaves_nothing_behind() {
    let mut dev = Dev::start();
    process::signal(dev.child.id(), Signal::SIGINT);
    let code = until(DEFAULT_TIMEOUT, "dev has exited", || {
        dev.child.try_wait().ok().flatten().ok_or_else(|| "still running".to_owned())
    });
    assert_eq!(code.code(), Some(0));
    dev.wait_for_cleanup(Duration::from_secs(5));
    let stderr = std::io::read_to_string(dev.child.stderr.take().expect("a pipe")).expect("readable");
    assert!(!stderr.contains("cannot") && !stderr.contains("ERROR"), "{stderr}");
}

/// After `dev` is killed, the executor stops the tasks and cleans up.
#[test]
fn kill_9_leaves_nothing_behind() {
    let mut dev = Dev::start();
    process::signal(dev.child.id(), Signal::SIGKILL);
    dev.child.wait().ok();
    dev.wait_for_cleanup(Duration::from_secs(30));
}
