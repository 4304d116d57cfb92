//! Lets this test binary act as an agent that only launches an executor.
//!
//! An executor can only be forked from a process without threads, and the test harness starts threads. So
//! [`command`] runs this binary again, and a constructor takes over before `main`.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use executor::{CgroupMode, Config};
use nix::sys::signal::{SigHandler, Signal, signal};

const DATA_DIR: &str = "MINIJOB_TEST_DATA_DIR";
const CGROUPS: &str = "MINIJOB_TEST_CGROUPS";
const PERSISTENT: &str = "MINIJOB_TEST_PERSISTENT";

/// Returns a command that launches or finds the executor of `data_dir`. `program` is this binary or a copy.
///
/// The command prints `ok EXECUTOR_PID REAPER_PID FOUND` or `error MESSAGE`, and then runs until its standard
/// input is closed. Unless it is `persistent`, the executor exits soon after its last connection is closed.
pub fn command(program: &Path, data_dir: &Path, cgroups: &str, persistent: bool) -> Command {
    let mut command = Command::new(program);
    // If the constructor did not run, `--list` keeps the child from running the tests recursively.
    command.arg("--list").env(DATA_DIR, data_dir).env(CGROUPS, cgroups);
    if persistent {
        command.env(PERSISTENT, "1");
    }
    command
}

// SAFETY: `.init_array` holds pointers to C functions that libc calls before `main`, and `launch` is one. It
// uses only parts of the standard library that need no initialization by `main`.
#[unsafe(link_section = ".init_array")]
#[used]
static CONSTRUCTOR: extern "C" fn() = launch;

#[expect(clippy::disallowed_methods, reason = "returning would start the test harness")]
extern "C" fn launch() {
    let Some(data_dir) = std::env::var_os(DATA_DIR) else { return };
    // The Rust runtime does this in a real agent, and tasks must not inherit it.
    // SAFETY: No handler function is installed.
    unsafe { signal(Signal::SIGPIPE, SigHandler::SigIgn) }.unwrap();
    let cgroups = match std::env::var(CGROUPS).unwrap().as_str() {
        "auto" => CgroupMode::Auto,
        "v2" => CgroupMode::V2,
        "v1" => CgroupMode::V1,
        "off" => CgroupMode::Off,
        other => panic!("unknown cgroup mode {other}"),
    };
    let exit_with_agent = std::env::var_os(PERSISTENT).is_none().then_some(Duration::from_millis(1500));
    let line = match executor::ensure(&Config { exit_with_agent, cgroups, ..Config::new(data_dir) }) {
        Ok(running) => format!("ok {} {} {}", running.executor_pid, running.reaper_pid, running.reused),
        Err(error) => format!("error {error}"),
    };
    std::io::stdout().write_all(format!("{line}\n").as_bytes()).unwrap();
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    std::process::exit(0)
}
