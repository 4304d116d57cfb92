//! The alerts, status and metrics of a periodic job.

use nix::sys::signal::Signal;
use serde_json::Value;
use support::cluster::Cluster;
use support::receivers::webhook::Webhook;

fn cluster_with_webhook() -> (Cluster, Webhook) {
    let (cluster, hook) = (Cluster::start_with_long_timeout(1), Webhook::start());
    let added = cluster.run(&["alert", "add", "webhook", &hook.url("/hook")]);
    assert_eq!(added.code, 0, "{added:?}");
    (cluster, hook)
}

/// Waits for a notification with this action whose first alert contains `text`, and returns that alert.
fn notified(hook: &Webhook, action: &str, text: &str) -> Value {
    let parse = |body: &[u8]| serde_json::from_slice::<Value>(body).unwrap_or_default();
    let request = hook.wait_for(&format!("{action} {text}"), |request| {
        let message = parse(&request.body);
        message["action"] == action && message["alerts"][0].to_string().contains(text)
    });
    parse(&request.body)["alerts"][0].clone()
}

#[test]
fn failed_run_is_reported_until_the_next_success() {
    let (cluster, hook) = cluster_with_webhook();
    cluster.submit(
        "name: backup\nschedule: {every: 365d}\nparameters: {code: '0'}\n\
         command: /bin/sh\nargs: [-c, 'echo disk full; exit $MINIJOB_PARAM_CODE']\n",
    );
    let assert_shows = |command: &[&str], texts: &[&str]| {
        let output = cluster.run(command);
        assert!(texts.iter().all(|text| output.stdout.contains(text)), "{texts:?}: {output:?}");
    };
    assert_shows(&["status"], &["healthy", "no result yet; next run in"]);

    assert_ne!(cluster.run(&["dispatch", "backup", "code=3", "--wait"]).code, 0);
    let alert = notified(&hook, "firing", "run_failed");
    assert_eq!((&alert["tail"], &alert["next"]), (&"disk full".into(), &"minijob runs backup".into()));
    assert_shows(&["status", "backup"], &["failing", "exit code 3", "last success: never", "| disk full"]);
    assert_shows(
        &["why", "backup"],
        &["backup is failing: run 1 failed", "disk full", "minijob trigger backup"],
    );

    assert_eq!(cluster.run(&["trigger", "backup", "--wait"]).code, 0);
    notified(&hook, "resolved", "run_failed");
    assert_shows(&["status"], &["healthy", "last run succeeded"]);
    let metrics = cluster.http("/metrics").expect_err("metrics are not JSON");
    let value = |series: &str| {
        let prefix =
            format!("minijob_server_job_{} ", series.replace('{', "{namespace=\"default\",name=\"backup\""));
        let value = metrics.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<f64>().ok());
        value.unwrap_or_else(|| panic!("no {prefix} in {metrics}"))
    };
    assert!(
        (1e9..value("next_run_timestamp_seconds{}")).contains(&value("last_success_timestamp_seconds{}"))
    );
    assert!(value("last_run_duration_seconds{}") >= 0.0 && value("runs_total{,status=\"failed\"}") == 1.0);
}

#[test]
fn missed_runs_are_notified_although_the_next_run_succeeds() {
    let (mut cluster, hook) = cluster_with_webhook();
    cluster.submit(
        "name: tick\nschedule: {every: 1s, overlap: allow}\ncommand: /bin/true\nalerts: {on: [run_missed]}\n",
    );
    cluster.kill_server(Signal::SIGKILL);
    std::thread::sleep(std::time::Duration::from_millis(2500));
    cluster.start_server();
    notified(&hook, "firing", "run_missed");
    notified(&hook, "resolved", "run_missed");
}
