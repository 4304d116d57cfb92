//! `validate`, `version`, help, usage errors and closed output pipes.

use std::io::Read;

use proto::view::Health;

use crate::sandbox::{Sandbox, wait_for_outcome};
use crate::server::{Script, Server};
use crate::views::summary;

#[test]
fn version_prints_program_and_format_versions() {
    let sandbox = Sandbox::new();
    let version = env!("CARGO_PKG_VERSION");
    let output = sandbox.run(&["version"]);
    assert!(output.stdout.starts_with(&format!("minijob {version} (wire 1, state ")), "{output:?}");
    let document = sandbox.run(&["version", "--json"]).json();
    assert_eq!(document["version"], version);
    assert_eq!((&document["wire"], &document["disk"]), (&1.into(), &server::raft::DISK_VERSION.into()));
    assert_eq!(document["state"], server_core::state::MAX_CLUSTER_VERSION);
}

#[test]
fn validate_counts_jobs_groups_and_allocations() {
    let sandbox = Sandbox::new();
    sandbox.file("hello.yml", "name: hello\ncount: 2\ncommand: /bin/hello\n");
    let output = sandbox.run(&["validate", "hello.yml"]);
    output.expect(0, "hello.yml: ok (1 job, 1 group, 2 allocations)\n", "");
    let json = sandbox.run(&["validate", "hello.yml", "--json"]).json();
    assert_eq!((&json["valid"], &json["files"][0]["jobs"][0]["allocations"]), (&true.into(), &2.into()));
}

#[test]
fn validate_describes_a_schedule_and_supervise_refuses_it() {
    let sandbox = Sandbox::new();
    sandbox
        .file("a.yml", "name: a\ncommand: /bin/true\nschedule: {cron: 30 2 * * *, timezone: Asia/Tokyo}\n");
    let text = sandbox.run(&["validate", "a.yml"]).stdout;
    let start = "a.yml: ok (1 job, 1 group)\na: runs at 02:30 every day (Asia/Tokyo)\na: next times: ";
    assert!(text.starts_with(start) && text.matches("T02:30:00+09:00").count() == 3, "{text}");
    let json = sandbox.run(&["validate", "a.yml", "--json"]).json();
    assert_eq!(json["files"][0]["jobs"][0]["runs"]["next"].as_array().map(Vec::len), Some(3));
    let refused = sandbox.run(&["supervise", "a.yml"]);
    assert!(refused.code == Some(2) && refused.stderr.contains("cannot start runs"), "{refused:?}");
}

#[test]
fn validate_reports_all_errors_and_valid_files() {
    let sandbox = Sandbox::new();
    sandbox.file("good.yml", "name: hello\ncommand: /bin/hello\n");
    sandbox.file("bad.yml", "name: UPPER\ncomand: /bin/hello\n");
    let output = sandbox.run(&["validate", "good.yml", "bad.yml"]);
    assert_eq!(output.code, Some(2));
    assert_eq!(output.stdout, "good.yml: ok (1 job, 1 group, 1 allocation)\n");
    assert!(output.stderr.contains("bad.yml:1:7") && output.stderr.contains("bad.yml:2:1"), "{output:?}");
    let json = sandbox.run(&["validate", "--json", "good.yml", "bad.yml"]);
    assert_eq!(json.json()["files"][1]["errors"][0]["line"], 1);
    assert_eq!(json.code, Some(2));
}

#[test]
fn validate_explain_is_idempotent() {
    let sandbox = Sandbox::new();
    sandbox.file("hello.yml", "name: hello\ncommand: /bin/hello\n---\nname: other\ncommand: /bin/other\n");
    let first = sandbox.run(&["validate", "--explain", "hello.yml"]);
    assert_eq!(first.code, Some(0), "{first:?}");
    sandbox.file("explained.yml", &first.stdout);
    sandbox.run(&["validate", "--explain", "explained.yml"]).expect(0, &first.stdout, "");
}

#[test]
fn help_shows_examples_and_exit_codes() {
    let output = Sandbox::new().run(&["--help"]);
    assert_eq!(output.code, Some(0));
    assert!(output.stdout.contains("minijob dev hello.yml"), "{output:?}");
    assert!(output.stdout.contains("4    No server reachable"), "{output:?}");
    for command in [
        "dev",
        "run",
        "validate",
        "status",
        "logs",
        "stop",
        "events",
        "server",
        "agent",
        "start",
        "restart",
        "scale",
        "plan",
        "history",
        "revert",
        "export",
        "why",
        "node",
        "volume",
        "convert",
        "operator",
        "deployment",
    ] {
        let help = Sandbox::new().run(&[command, "--help"]);
        assert!(help.code == Some(0) && help.stdout.contains("Examples:"), "{help:?}");
    }
}

#[test]
fn help_is_also_a_command() {
    let sandbox = Sandbox::new();
    let (flag, command) = (sandbox.run(&["--help"]), sandbox.run(&["help"]));
    assert_eq!((command.code, &command.stdout), (Some(0), &flag.stdout), "{command:?}");
    let run_help = sandbox.run(&["help", "run"]);
    assert_eq!(
        (run_help.code, &run_help.stdout),
        (Some(0), &sandbox.run(&["run", "--help"]).stdout),
        "{run_help:?}"
    );
    assert_eq!(sandbox.run(&["help", "context", "use"]).code, Some(0));
    assert_eq!(sandbox.run(&["help", "operator", "settings", "set"]).code, Some(0));
}

#[test]
fn usage_errors_exit_with_2_also_in_json() {
    let sandbox = Sandbox::new();
    assert_eq!(sandbox.run(&[]).code, Some(2));
    let output = sandbox.run(&["status", "--nonsense"]);
    assert_eq!(output.code, Some(2));
    assert!(output.stderr.starts_with("error: unexpected argument '--nonsense'"), "{output:?}");
    let json = sandbox.run(&["status", "--json", "--nonsense"]);
    assert_eq!((json.code, &json.error_json()["kind"]), (Some(2), &"invalid".into()));
    assert_eq!(sandbox.run(&["run"]).code, Some(2));
    assert_eq!(sandbox.run(&["run", "--exit-code", "x.yml"]).code, Some(2), "only with --wait");
    let bare = sandbox.run(&["run", "--timeout", "5", "x.yml"]);
    assert!(bare.stderr.contains("`5` has no unit: write for example `5s`"), "{bare:?}");
}

#[test]
fn usage_line_omits_options_set_by_the_environment() {
    let sandbox = Sandbox::new();
    for words in [&["supervise"][..], &["completion"], &["logs"], &["scale", "web"]] {
        let output = sandbox.run_against("http://127.0.0.1:1", words);
        assert_eq!(output.code, Some(2), "{output:?}");
        let usage = output.stderr.lines().find(|line| line.starts_with("Usage:")).expect("a usage line");
        assert!(!usage.contains("--addr") && !usage.contains("--token"), "{usage}");
    }
}

#[test]
fn invalid_file_hint_depends_on_the_command() {
    let sandbox = Sandbox::new();
    sandbox.file("bad.yml", "name: x\n");
    for (command, hint) in [
        ("run", "nothing was submitted"),
        ("supervise", "nothing was started"),
        ("dev", "nothing was started"),
    ] {
        let output = sandbox.run(&[command, "bad.yml"]);
        assert!(output.stderr.ends_with(&format!("hint: {hint}\n")), "{output:?}");
    }
    assert!(
        !sandbox.run(&["plan", "bad.yml"]).stderr.contains("was submitted"),
        "plan submits nothing anyway"
    );
}

#[test]
fn command_without_double_dash_gets_a_hint() {
    let sandbox = Sandbox::new();
    for verb in ["run", "supervise"] {
        let hint = |words: &[&str]| sandbox.run(&[&[verb], words].concat()).stderr;
        let output = hint(&["sleep", "5"]);
        assert!(
            output.ends_with(&format!("hint: a command goes after `--`: `minijob {verb} -- sleep 5`\n")),
            "{output}"
        );
        let output = hint(&["/bin/sleep", "a b"]);
        assert!(output.ends_with(&format!("`minijob {verb} -- /bin/sleep 'a b'`\n")), "{output}");
        assert!(!hint(&["none.yml"]).contains("a command goes"));
        let usage = hint(&[]);
        assert!(usage.contains(&format!("minijob {verb} [OPTIONS] -- <COMMAND>...")), "{usage}");
    }
    sandbox.file("web.yml", "name: web\ncommand: /bin/web\n");
    assert!(sandbox.run(&["run", "web"]).stderr.ends_with("hint: did you mean `web.yml`?\n"));
}

#[test]
fn completion_rejects_json() {
    let output = Sandbox::new().run(&["completion", "bash", "--json"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(2), ""), "{output:?}");
    assert_eq!(output.error_json()["hint"], "remove --json");
}

#[test]
fn file_options_conflict_with_a_command() {
    let sandbox = Sandbox::new();
    for file_options in [&["run", "--var", "x=1"][..], &["run", "--prune"], &["supervise", "--var", "x=1"]] {
        let output = sandbox.run(&[file_options, &["--", "/bin/true"]].concat());
        assert_eq!(output.code, Some(2), "{output:?}");
        assert!(output.stderr.contains("cannot be used with"), "{output:?}");
    }
}

#[test]
fn command_missing_locally_keeps_its_bare_name() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&["run", "--generate", "--batch", "--", "no-such-program", "-v"]);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
    assert!(output.stdout.contains("type: batch\n"), "{output:?}");
    assert!(output.stdout.contains("command: no-such-program\n"), "{output:?}");
}

#[test]
fn invalid_name_exits_with_2_and_states_the_rule() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&["status", "--namespace", "Bad Name"]);
    assert_eq!(output.code, Some(2), "{output:?}");
    let rule = "at most 63 lower-case letters, digits and `-`, starting and ending with a letter or digit: for example `bad-name`";
    assert!(output.stderr.contains(rule), "{output:?}");
    for daemon in ["server", "agent"] {
        let output = sandbox.run(&[daemon, "--name", "Bad Name", "--data-dir", "data"]);
        assert_eq!(output.code, Some(2), "{output:?}");
        assert!(output.stderr.contains("at most 63 letters, digits, `-` and `.`"), "{output:?}");
        assert!(!sandbox.path("data").exists(), "no data directory was created");
    }
}

#[test]
fn listen_address_without_a_port_gets_a_suggestion() {
    for daemon in ["server", "dev"] {
        let output = Sandbox::new().run(&[daemon, "--listen", "127.0.0.1"]);
        assert_eq!(output.code, Some(2), "{output:?}");
        assert!(output.stderr.contains("a port is missing: write `127.0.0.1:4650`"), "{output:?}");
    }
}

#[test]
fn data_directory_must_not_be_a_file() {
    let sandbox = Sandbox::new();
    sandbox.file("data", "");
    let hint = "hint: pass a directory with --data-dir; it is created if it does not exist\n";
    for daemon in ["server", "agent", "dev"] {
        let output = sandbox.run(&[daemon, "--data-dir", "data"]);
        output.expect(2, "", &format!("error: data is a file: a directory is needed\n{hint}"));
    }
    let nested = "error: data is a file, so data/server cannot be created in it: a directory is needed\n";
    sandbox.run(&["server", "--data-dir", "data/server"]).expect(2, "", &format!("{nested}{hint}"));
}

#[test]
fn closed_pipe_exits_quietly() {
    let jobs = (0..20_000).map(|number| summary(&format!("job-{number}"), Health::Healthy)).collect();
    let server = Server::start(Script { jobs, ..Script::default() });
    let sandbox = Sandbox::new();
    let mut command = sandbox.command(&["status"]);
    command.env("MINIJOB_ADDR", server.url()).env("MINIJOB_TOKEN", crate::server::TOKEN);
    let mut child = command.spawn().expect("the command starts");
    let mut stdout = child.stdout.take().expect("piped");
    stdout.read_exact(&mut [0; 10]).expect("initial output");
    drop(stdout);
    let output = wait_for_outcome(child);
    assert_eq!((output.code, output.stderr.as_str()), (Some(0), ""), "{output:?}");
}

#[test]
fn output_that_cannot_be_written_is_an_error() {
    let full = std::fs::File::options().write(true).open("/dev/full").expect("Linux has /dev/full");
    let sandbox = Sandbox::new();
    let mut command = sandbox.command(&["version"]);
    let output = wait_for_outcome(command.stdout(full).spawn().expect("the command starts"));
    assert_eq!(output.code, Some(1));
    assert!(output.stderr.contains("cannot write the output: No space left on device"), "{output:?}");
}

#[test]
fn dev_checks_its_files_before_it_starts_anything() {
    let sandbox = Sandbox::new();
    sandbox.file("bad.yml", "name: x\n");
    let output = sandbox.run(&["dev", "bad.yml"]);
    assert_eq!((output.code, output.stdout.as_str()), (Some(2), ""), "{output:?}");
    assert!(!sandbox.path("minijob-dev.json").exists());
}
