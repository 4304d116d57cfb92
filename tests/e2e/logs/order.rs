use support::cluster::Cluster;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Prints to stdout and stderr alternately, with pauses longer than the log's timestamp resolution.
const ALTERNATING_SCRIPT: &str =
    "for i in 1 2 3; do echo out $i; sleep 0.05; echo err $i >&2; sleep 0.05; done; exec sleep 100000";

/// Lines from both streams and all tasks are ordered by time, and `--tail` counts the displayed lines per
/// task.
#[test]
fn logs_are_ordered_by_time_and_tailed_per_task() {
    let cluster = Cluster::start(2);
    cluster.serve("turns", 2, ALTERNATING_SCRIPT);
    let expected = "out 1\nerr 1\nout 2\nerr 2\nout 3\nerr 3\n";
    for slot in ["turns.0", "turns.1"] {
        until(DEFAULT_TIMEOUT, "all lines are logged in order", || {
            let result = cluster.run(&["logs", slot]);
            if result.stdout == expected { Ok(()) } else { Err(format!("{result:?}")) }
        });
    }
    let tail = cluster.run(&["logs", "turns.0", "--tail", "3"]);
    assert_eq!((tail.code, tail.stdout.as_str()), (0, "err 2\nout 3\nerr 3\n"), "{tail:?}");
    let stderr = cluster.run(&["logs", "turns.0", "--tail", "2", "--stderr"]);
    assert_eq!(stderr.stdout, "err 2\nerr 3\n", "{stderr:?}");
    assert_eq!(
        cluster.run(&["logs", "turns", "--tail", "2"]).stdout.lines().count(),
        4,
        "expected two lines per task"
    );

    let result = cluster.run(&["logs", "turns", "--json"]);
    let lines: Vec<serde_json::Value> =
        result.stdout.lines().map(|line| serde_json::from_str(line).expect("a document")).collect();
    let times: Vec<&str> = lines.iter().filter_map(|line| line["time"].as_str()).collect();
    assert_eq!(times.len(), 12, "every line must have a timestamp: {result:?}");
    assert!(times.is_sorted(), "{times:?}");
    let line = cluster.run(&["logs", "-t", "turns.1", "--tail", "1"]).stdout;
    let (time, rest) = line.split_once(' ').expect("a time");
    assert!(time.parse::<jiff::Timestamp>().is_ok() && rest == "err 3\n", "{line}");
}

/// With a node down, `logs` shows the readable output and names the missing allocations once. It exits with
/// code 1 until a replacement is running.
#[test]
fn logs_report_allocations_on_down_node() {
    let mut cluster = Cluster::start(2);
    cluster.serve("both", 2, "echo out from $MINIJOB_ALLOC_INDEX; echo err >&2; exec sleep 100000");
    let all = until(DEFAULT_TIMEOUT, "all lines are logged", || {
        let result = cluster.run(&["logs", "both"]);
        if result.stdout.lines().count() == 4 { Ok(result) } else { Err(format!("{result:?}")) }
    });
    assert_eq!((all.code, all.stderr.as_str()), (0, ""), "{all:?}");
    let status = cluster.status("both").expect("job status");
    let lost = status["allocs"].as_array().expect("a list")[0].clone();
    let node = lost["node_name"].as_str().expect("a name").to_owned();
    let number = node.strip_prefix('n').and_then(|number| number.parse().ok()).expect("a node number");
    let other = format!("n{}", 1 - number);
    assert_eq!(cluster.run(&["node", "cordon", &other]).code, 0);
    cluster.kill_agent(number);
    let result = until(DEFAULT_TIMEOUT, "the node is down", || {
        let result = cluster.run(&["logs", "both"]);
        if result.stderr.contains("has been down for") { Ok(result) } else { Err(format!("{result:?}")) }
    });
    assert_eq!(result.code, 1, "{result:?}");
    let slot = format!("both.{}", lost["index"]);
    let sentence = format!("the output of {slot} cannot be read until the node is available again");
    assert!(result.stderr.starts_with(&format!("minijob: node {node} has been down for")), "{result:?}");
    assert_eq!(result.stderr.matches(&sentence).count(), 1, "{result:?}");
    let left = 1 - lost["index"].as_u64().expect("a number");
    assert!(result.stdout.contains(&format!("out from {left}")), "{result:?}");
    assert_eq!(cluster.run(&["node", "uncordon", &other]).code, 0);
    until(DEFAULT_TIMEOUT, "the replacement's output is shown", || {
        let result = cluster.run(&["logs", "both"]);
        let read = result.stdout.contains(&format!("out from {}", lost["index"]));
        let reported_once = result.stderr.matches(&sentence).count() == 1;
        if (result.code, read, reported_once) == (0, true, true) {
            Ok(())
        } else {
            Err(format!("{result:?}"))
        }
    });
    cluster.start_agent(number);
    until(DEFAULT_TIMEOUT, "all logs are readable again", || {
        let result = cluster.run(&["logs", "both"]);
        if (result.code, result.stderr.as_str()) == (0, "") { Ok(()) } else { Err(format!("{result:?}")) }
    });
}

/// Allocations removed by a scale-down are shown only on request, and `logs` notes the omission.
#[test]
fn logs_omit_allocations_removed_by_scale_down() {
    let cluster = Cluster::start(1);
    cluster.serve("less", 2, "echo hello from $MINIJOB_ALLOC_INDEX; exec sleep 100000");
    until(DEFAULT_TIMEOUT, "both have printed", || {
        let result = cluster.run(&["logs", "less"]);
        if result.stdout.lines().count() == 2 { Ok(()) } else { Err(format!("{result:?}")) }
    });
    assert_eq!(cluster.run(&["scale", "less", "1"]).code, 0);
    let result = until(DEFAULT_TIMEOUT, "the second allocation is no longer shown", || {
        let result = cluster.run(&["logs", "less"]);
        if result.stdout.contains("from 1") { Err(format!("{result:?}")) } else { Ok(result) }
    });
    assert_eq!((result.code, result.stdout.contains("from 0")), (0, true), "{result:?}");
    assert_eq!(result.stderr.matches("omitted: use `--all`").count(), 1, "{result:?}");
    let all = cluster.run(&["logs", "less", "--all"]);
    assert!(all.stdout.contains("from 1") && all.stderr.is_empty(), "{all:?}");
    assert_eq!(cluster.run(&["logs", "less.1"]).stdout, "hello from 1\n");
}
