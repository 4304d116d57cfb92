//! `minijob logs --grep` on two nodes.

use std::time::Duration;

use support::cluster::Cluster;
use support::job;

#[test]
fn search_covers_ended_allocations_in_time_order_and_names_a_lost_node() {
    let mut cluster = Cluster::start_with_long_timeout(2);
    let mut times = Vec::new();
    for (number, (name, node)) in [("a", "n0"), ("b", "n1"), ("a", "n1"), ("b", "n0")].into_iter().enumerate()
    {
        times.push(proto::time::now().to_string());
        let script = format!("sleep 1; echo Needle {number}; seq 30000");
        cluster.submit(&job::with(
            name,
            "batch",
            1,
            &script,
            &format!("node: {node}\nlogs: {{max_file_size: 64KiB}}"),
        ));
        cluster.wait_job(name, "it has completed", |status| status["health"] == "complete");
        std::thread::sleep(Duration::from_secs(1));
    }
    let found = |args: &[&str]| {
        let output = cluster.run(&[&["logs", "-i", "--grep", r"^needle \d$"], args].concat());
        assert_eq!(output.code, 0, "{output:?}");
        String::from_iter(output.stdout.lines().filter_map(|line| line.chars().last()))
    };
    assert_eq!(
        [found(&[]), found(&["a"]), found(&["-n", "3"]), found(&["--node", "n0"])],
        ["0123", "02", "123", "03"]
    );
    assert_eq!(found(&["--since", &times[1], "--until", &times[3]]), "12");
    assert_eq!([found(&["--stderr"]), found(&["--namespace", "other"])], ["", ""]);
    let token = cluster.run(&["token", "create", "ci", "--role", "viewer", "--scope", "default/b"]).stdout;
    assert_eq!(found(&["--token", token.trim()]), "13");
    assert_eq!(cluster.run(&["logs", "b", "--grep", "7$"]).stdout.lines().count(), 6000);
    for (pattern, message) in [("a(", "unclosed group"), ("(a{999}){999}", "too complex")] {
        assert!(cluster.run(&["logs", "--grep", pattern]).stderr.contains(message), "{pattern}");
    }

    cluster.kill_agent(1);
    let output = cluster.run(&["logs", "--grep", "Needle"]);
    assert_eq!((output.code, output.stdout.as_str()), (1, "a.0/a | Needle 0\nb.0/b | Needle 3\n"));
    assert!(output.stderr.contains("matches from node n1 may be missing"), "{output:?}");
}
