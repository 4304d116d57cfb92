use std::path::Path;

use support::process;
use support::terminal::{Terminal, Window};
use support::wait::{DEFAULT_TIMEOUT, until};

/// Follows the quick start in two terminals. The suggested commands work as printed, Ctrl-C stops only the
/// foreground command, and stopping `dev` cleans up everything.
#[test]
fn quick_start_works_as_documented_and_cleans_up() {
    let dir = tempfile::Builder::new().prefix("minijob-e2e-newcomer-").tempdir().expect("a directory");
    let long = dir.path().join("long.yml");
    std::fs::write(&long, support::job::batch("long", "echo it began; exec sleep 1000")).expect("writable");
    let repository = support::paths::repository();
    let terminal = Terminal::new(dir.path(), repository);
    let (first, second) = (terminal.open("first"), terminal.open("second"));

    first.type_line("minijob dev examples/hello.yml");
    let screen = first.wait_for_text(&[
        "press Ctrl-C to stop the cluster and its tasks",
        "hello: healthy",
        "/ui/login#",
        "next, in another terminal:",
        "hello.0/hello | hello number 3 from instance 0",
        "hello.1/hello | hello number 3 from instance 1",
    ]);
    let shown = |command: &str| {
        let line = screen.lines().map(str::trim).find(|line| line.starts_with(command));
        line.unwrap_or_else(|| panic!("`{command}` is not shown: {screen}")).to_owned()
    };
    let logs = shown("minijob logs -f hello");
    check_status_and_logs(&second, &shown("minijob status hello"), &logs);
    // The commands include `--addr` only if the address is not the default.
    let addr = logs.split_once(" --addr ").map(|(_, addr)| format!(" --addr {addr}")).unwrap_or_default();
    check_resubmit_and_detach(&second, &addr, &long);

    let before = first.screen().matches("from instance 1").count();
    first.wait_for_text(&[&format!("hello number {} from instance 1", before + 2)]);
    first.press("C-c");
    first.prompt(0);
    let names = std::fs::read_dir(dir.path()).expect("list the directory").flatten();
    let names: Vec<String> = names.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    assert!(names.iter().all(|name| name == "tmux" || name == "long.yml"), "leftover files: {names:?}");
    second.type_line(&format!("minijob status{addr}"));
    let screen = second.prompt(4);
    for word in ["error: no server can be reached at ", "hint: start a local cluster with `minijob dev`"] {
        assert!(screen.contains(word), "{screen}");
    }
    terminal.close();
    until(DEFAULT_TIMEOUT, "all processes have exited", || match process::mentioning(dir.path()) {
        none if none.is_empty() => Ok(()),
        some => Err(format!("{some:?}")),
    });
}

/// Runs the `status` and `logs` commands that `dev` suggested.
fn check_status_and_logs(window: &Window<'_>, status: &str, logs: &str) {
    window.type_line(status);
    let screen = window.prompt(0);
    for word in ["hello.0", "hello.1", "healthy", "1 of 4"] {
        assert!(screen.contains(word), "{screen}");
    }
    window.type_line(logs);
    let screen = window.wait_for_text(&[
        "hello.0/hello | hello number 1 from instance 0",
        "hello.1/hello | hello number 1 from instance 1",
    ]);
    let seen = screen.matches("from instance 0").count();
    window.wait_for_text(&[&format!("hello number {} from instance 0", seen + 2)]);
    window.press("C-c");
    window.prompt(130);
}

/// Resubmits the example, then submits a long batch job and detaches with Ctrl-C.
fn check_resubmit_and_detach(window: &Window<'_>, addr: &str, long: &Path) {
    window.type_line(&format!("minijob run examples/hello.yml{addr}"));
    let screen = window.prompt(0);
    assert!(
        screen.contains("hello: nothing changed, version 1") && screen.contains("hello: healthy"),
        "{screen}"
    );
    window.type_line(&format!("minijob run --wait {}{addr}", long.display()));
    window.wait_for_text(&["long.0: running on dev", "long  1 desired, 1 running"]);
    window.press("C-c");
    let screen = window.prompt(130);
    let detached = "long: detached; the job keeps running. Check it with `minijob status long`";
    assert!(screen.contains(detached), "{screen}");
    window.type_line(&format!("minijob status{addr}"));
    let screen = window.prompt(0);
    let row = |job: &str| screen.lines().find(|line| line.starts_with(job)).unwrap_or_default().to_owned();
    assert!(row("long ").contains("batch") && row("hello ").contains("service"), "{screen}");
    window.type_line(&format!("minijob logs -f long{addr}"));
    window.wait_for_text(&["\nit began"]);
    window.press("C-c");
    window.prompt(130);
}
