//! API tokens through the CLI.

use std::process::Stdio;

use support::cluster::Cluster;
use support::command::{CommandOutput, run_with_stdin};
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

#[test]
fn scoped_tokens_work_in_their_namespace_until_they_are_revoked() {
    let cluster = Cluster::start(1);
    let create = |name, role| {
        let output =
            cluster.run(&["token", "create", name, "--role", role, "--scope", "shop/web*", "--ttl", "1h"]);
        assert!(output.stdout.starts_with("mjt_") && output.stdout.lines().count() == 1, "{output:?}");
        output.stdout.trim().to_owned()
    };
    let (ci, ann) = (create("ci", "deployer"), create("ann", "operator"));
    let command = |token: &str, args: &[&str]| cluster.command(&[&["--token", token], args].concat());
    let run = |args: &[&str], code| {
        let output: CommandOutput = command(&ci, args).output().expect("the command runs").into();
        assert_eq!(output.code, code, "{args:?}: {output:?}");
        output
    };
    let submitted =
        run_with_stdin(command(&ci, &["run", "-"]), &job::shell("web", 1, "echo ready; exec sleep 1000"));
    assert!(submitted.code == 0 && submitted.stdout.contains("shop/web"), "{submitted:?}");
    let status = run(&["status", "web", "--json"], 0).json();
    let alloc = status["allocs"][0]["id"].as_str().expect("an allocation");
    assert!(run(&["logs", alloc], 0).stdout.contains("ready"));
    assert_eq!(run(&["whoami", "--json"], 0).json()["role"], "deployer");
    assert!(run(&["history", "web"], 0).stdout.contains(" ci"));
    run(&["status"], 0);
    run(&["stop", "db"], 5);
    run(&["alert", "export"], 5);
    let both = ["web2", "db"].map(|name| job::shell(name, 1, "exec sleep 1000")).join("\n---\n");
    let refused = run_with_stdin(command(&ci, &["run", "-"]), &both);
    assert!(refused.code == 5 && refused.stderr.contains("none of the 2 jobs"), "{refused:?}");
    assert!(run(&["exec", "web", "--", "true"], 5).stderr.contains("`exec`, which needs the role operator"));

    let streams: [(&str, &[&str]); 3] = [
        (&ci, &["logs", "-f", "web"]),
        (&ci, &["events", "-f"]),
        (&ann, &["exec", "web", "--", "sh", "-c", "echo $$; exec sleep 1000"]),
    ];
    let mut first_line = String::new();
    let streams = streams.map(|(token, args)| {
        let mut child =
            command(token, args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a stream");
        let mut stdout = std::io::BufReader::new(child.stdout.as_mut().expect("a pipe"));
        first_line.clear();
        std::io::BufRead::read_line(&mut stdout, &mut first_line).expect("output");
        child
    });
    for name in ["ci", "ann"] {
        assert_eq!(cluster.run(&["token", "revoke", name]).code, 0);
    }
    for child in streams {
        let output: CommandOutput = child.wait_with_output().expect("the stream ends").into();
        assert!(output.code == 5 && output.stderr.contains("revoked"), "{output:?}");
    }
    until(DEFAULT_TIMEOUT, "the command of exec has ended", || {
        std::fs::read_to_string(format!("/proc/{}/stat", first_line.trim())).map_or(Ok(()), Err)
    });
    assert_eq!(cluster.run(&["token", "list", "--json"]).json()["items"].as_array().map(Vec::len), Some(1));
}
