use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use support::cluster::Cluster;
use support::job;

/// `logs` merges all allocations with prefixes, and can read the output of a terminal allocation.
#[test]
fn logs_are_merged_with_prefixes_and_outlive_the_task() {
    let cluster = Cluster::start(2);
    cluster.serve("talk", 2, "echo hello from $MINIJOB_ALLOC_INDEX; exec sleep 1000");
    let shown = support::wait::until(support::wait::DEFAULT_TIMEOUT, "both lines are logged", || {
        let result = cluster.run(&["logs", "talk"]);
        let both = result.stdout.contains("hello from 0") && result.stdout.contains("hello from 1");
        if both { Ok(result.stdout) } else { Err(format!("{result:?}")) }
    });
    let line = shown.lines().find(|line| line.contains("hello from 1")).expect("the line exists");
    assert!(line.contains("talk.1"), "the line must have a prefix: {line}");

    let done = cluster.submit_with(&job::batch("once", "echo the last words"), &["--wait"]);
    assert_eq!(done.code, 0, "{done:?}");
    let result = cluster.run(&["logs", "once"]);
    assert_eq!((result.code, result.stdout.contains("the last words")), (0, true), "{result:?}");
}

#[test]
fn logs_follow_streams_new_lines() {
    let cluster = Cluster::start(1);
    cluster.serve("clock", 1, "i=0; while true; do i=$((i+1)); echo tick $i; sleep 0.2; done");
    let mut command = cluster.command(&["logs", "-f", "clock"]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("run the command");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let first: u64 = number(&lines.next().expect("a first line"));
    let later = lines.take(10).map(|line| number(&line)).collect::<Vec<_>>();
    child.kill().ok();
    child.wait().ok();
    assert_eq!(later, (first + 1..first + 11).collect::<Vec<_>>(), "every line, once, in order");
}

#[test]
fn logs_since_skips_older_lines() {
    let cluster = Cluster::start(1);
    cluster.serve(
        "news",
        1,
        "printf 'old %0300d\\n' 0; while ! [ -e go ]; do sleep 0.1; done; echo new; exec sleep 1000",
    );
    let printed = |args: &[&str]| cluster.run(&[&["logs", "news"], args].concat());
    let old = format!("old {:0300}\n", 0);
    support::wait::until(support::wait::DEFAULT_TIMEOUT, "the old line is logged", || {
        let result = printed(&[]);
        if result.stdout == old { Ok(()) } else { Err(format!("{result:?}")) }
    });
    // Timestamp marks in the log are at least one second apart, so wait until the next one is due.
    std::thread::sleep(Duration::from_millis(1100));
    let since = format!("{:.3}", jiff::Timestamp::now());
    let go = cluster.run(&["exec", "news.0", "--", "touch", "go"]);
    assert_eq!(go.code, 0, "{go:?}");
    support::wait::until(support::wait::DEFAULT_TIMEOUT, "only the new line is shown", || {
        let result = printed(&["--since", &since]);
        if result.stdout == "new\n" { Ok(()) } else { Err(format!("{result:?}")) }
    });
    assert_eq!(printed(&["--since", "1h"]).stdout, format!("{old}new\n"));
    assert_eq!(printed(&["--since", "1h", "--tail", "1"]).stdout, "new\n");
    let wrong = printed(&["--since", "yesterday"]);
    assert_eq!(wrong.code, 2, "{wrong:?}");
    assert!(wrong.stderr.contains("a duration like 30s, 10m or 2h"), "{wrong:?}");
}

/// `logs -f` continues with replacement allocations, and exits when the job is stopped.
#[test]
fn logs_follow_spans_replacements_until_job_stops() {
    let cluster = Cluster::start(1);
    let script = "echo begins as $MINIJOB_ALLOC_ID; exec sleep 100000";
    cluster.submit(&job::quick_updates(&job::shell("app", 1, script)));
    cluster.wait_job("app", "the job is running", |status| status["running"] == 1);
    let mut child = cluster
        .command(&["logs", "-f", "app"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("run the command");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let mut next_alloc_id = || {
        let line = lines.next().expect("a line");
        line.rsplit_once("begins as ").map(|(_, id)| id.to_owned()).unwrap_or_else(|| panic!("{line}"))
    };
    let first = next_alloc_id();
    assert_eq!(cluster.run(&["restart", "app"]).code, 0);
    let second = next_alloc_id();
    assert_ne!(first, second, "the allocation must be replaced");
    assert_eq!(cluster.run(&["stop", "app"]).code, 0);
    assert_eq!(lines.next(), None);
    assert!(child.wait().expect("wait for exit").success());
}

fn number(line: &str) -> u64 {
    line.rsplit(' ').next().and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("no number: {line}"))
}
