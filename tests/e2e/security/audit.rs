//! The audit log.

use std::fs::File;

use serde_json::Value;
use support::job;
use support::wait::{DEFAULT_TIMEOUT, until};

use crate::cluster::three_servers::ThreeServers;

/// Kills `audit -f` when dropped, because it would reconnect forever.
struct Stream(std::process::Child);

impl Drop for Stream {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

#[test]
fn audit_stream_has_changes_exec_and_denials_once_each_across_a_leader_crash() {
    let mut cluster = ThreeServers::start();
    let leader = cluster.leader();
    let follower = [(leader + 1) % 3];
    let path = cluster.path("audit.json");
    let mut command = cluster.command_at(&[leader, follower[0]], &["audit", "-f", "--json"]);
    let _stream =
        Stream(command.stdout(File::create(&path).expect("create a file")).spawn().expect("start audit"));
    let wait_for = |action: &str, result: &str| -> Vec<Value> {
        until(DEFAULT_TIMEOUT, action, || {
            let text = std::fs::read_to_string(&path).expect("read the file");
            let entries: Vec<Value> =
                text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
            let is_found = entries.iter().any(|it| it["action"] == action && it["result"] == result);
            if is_found { Ok(entries) } else { Err(text) }
        })
    };
    let run = |cluster: &ThreeServers, args: &[&str], input: &str, code| {
        let output = cluster.run_at(&follower, args, input);
        assert_eq!(output.code, code, "{args:?}: {output:?}");
        output
    };
    run(&cluster, &["run", "-"], &job::shell("web", 1, "exec sleep 1000"), 0);
    run(&cluster, &["--stale", "logs", "web"], "", 2);
    run(&cluster, &["logs", "web"], "", 0);
    assert!(run(&cluster, &["audit", "--actor", "nobody"], "", 0).stderr.contains("no audit entry matches"));
    let create = ["token", "create", "ci", "--role", "deployer", "--scope", "shop"];
    let token = run(&cluster, &create, "", 0).stdout.trim().to_owned();
    run(&cluster, &["exec", "web", "--", "echo", "a b", &token], "", 0);
    run(&cluster, &["--token", &token, "stop", "default/web"], "", 5);
    run(&cluster, &["--token", &token, "audit"], "", 5);
    let unknown_token = "0123456789abcdef0123456789abcdef";
    run(&cluster, &["--token", unknown_token, "export", "web"], "", 5);
    for action in ["Control/StopJob", "Control/ListAudit", "Control/ExportJob"] {
        wait_for(action, "denied");
    }

    // A follower repeats a batch of denials whose confirmation is lost with the leader. It sends one batch at a time, so
    // a later batch shows that it has received the earlier confirmations.
    run(&cluster, &["--token", unknown_token, "node"], "", 5);
    wait_for("Control/ListNodes", "denied");

    cluster.kill(leader);
    run(&cluster, &["stop", "web"], "", 0);
    let entries = wait_for("job stop", "ok");

    let stored = run(&cluster, &["audit", "--json"], "", 0).json();
    assert_eq!(stored["items"].as_array().map(|items| &items[..entries.len()]), Some(&entries[..]));
    assert!(!stored.to_string().contains(&token), "{stored}");
    for (actor, action, target) in [
        ("admin", "job run", "default/web"),
        ("admin", "token create", "ci"),
        ("admin", "exec", r#"task web ["echo", "a b", "#),
        ("ci", "Control/StopJob", ""),
        ("ci", "Control/ListAudit", ""),
        ("", "Control/ExportJob", ""),
    ] {
        let found: Vec<_> = entries.iter().filter(|it| it["action"] == action).collect();
        let [entry] = found[..] else { panic!("{action}: {found:?}") };
        assert!(entry["actor"] == actor && entry["source"] == "127.0.0.1" && entry["count"] == 1, "{entry}");
        assert!(entry["target"].as_str().is_some_and(|text| text.contains(target)), "{entry}");
    }
    let shown = run(&cluster, &["audit", "--actor", "admin", "--limit", "1", "--since", "1h"], "", 0).stdout;
    assert!(shown.lines().count() == 1 && shown.contains("job stop default/web"), "{shown}");
}
