use support::cluster::Cluster;

/// All errors are reported together, with line and column, and the exit code is 2.
#[test]
fn invalid_file_reports_all_errors_and_submits_nothing() {
    let cluster = Cluster::start(0);
    let text = "name: web\ncommand: /bin/true\ncuont: 3\nrestart: {delay: 5}\nstop_signal: SIGNOPE\n---\nname: fine\ncommand: /bin/true\n";
    let result = cluster.submit_with(text, &[]);
    assert_eq!(result.code, 2, "{result:?}");
    for part in [":3:1", "did you mean `count`?", ":4:", "`5s`", ":5:", "SIGNOPE"] {
        assert!(result.stderr.contains(part), "{part:?} is missing:\n{}", result.stderr);
    }
    assert_eq!(cluster.run(&["status", "fine"]).code, 3, "nothing was submitted");
}
