//! Rollouts that keep the specification: `restart JOB` and template changes.

use serde_json::json;
use support::cluster::pids;
use support::consul::Consul;
use support::markers::Markers;

use super::fixtures::*;

#[test]
fn restart_halts_on_failure_and_can_be_repeated() {
    let cluster = &one_node(&[]);
    let markers = Markers::new(cluster.dir());
    let before =
        deploy(cluster, &web_after(&format!("test ! -e {} || exit 1", markers.path("broken")), "one", 3));
    markers.write("broken");
    let output = cluster.run(&["restart", "web"]);
    assert_eq!(output.code, 1, "{output:?}");
    std::thread::sleep(QUIET_TIME);
    assert_untouched(cluster, &before);
    let halted = status(cluster);
    assert_eq!((&halted["version"], &halted["deployment"]["status"]), (&json!(2), &json!("failed")));

    std::fs::remove_file(markers.path("broken")).expect("remove the file");
    succeed(cluster, &["restart", "web"]);
    let after = wait_stable(cluster);
    assert!(after.len() == 3 && after.iter().all(|pid| !before.contains(pid)), "{before:?} {after:?}");
}

/// A marker stands for the database at an address. A task reads the address once, when it starts.
#[test]
fn unhealthy_allocations_restart_at_once_when_their_template_changes() {
    let consul = Consul::start();
    let cluster = &one_node(&["--consul", &consul.addr()]);
    let markers = Markers::new(cluster.dir());
    let dir = markers.path("");
    let connect = format!("db=$(cat db); ln -sf {dir}$db health; echo 1 >> {dir}started-with-$db");
    let template = json!({"templates": [{"to": "db", "content": "{{ key('db') }}", "debounce": "100ms"}]});
    markers.write("old");
    consul.put_key("db", "old");
    let before = deploy(cluster, &web_after(&connect, "one", 2).with(template));

    std::fs::remove_file(markers.path("old")).expect("remove the file");
    wait(cluster, "both allocations are unhealthy", |status| status["healthy"] == 0);
    consul.put_key("db", "new");
    // Neither replacement can become healthy yet, so the second one starts only if it does not wait.
    wait(cluster, "both replacements have started", |_| markers.numbers("started-with-new").len() == 2);
    markers.write("new");
    wait(cluster, "only the replacements run", |status| {
        let now = pids(status);
        status["healthy"] == 2 && now.len() == 2 && now.iter().all(|pid| !before.contains(pid))
    });
}

#[test]
fn task_that_modifies_its_rendered_file_is_not_restarted() {
    let consul = Consul::start();
    let flags = ["--consul", &consul.addr()];
    let mut cluster = one_node(&flags);
    // A change of `noise` renders the template again, with the same result.
    let content = "{{ key('color') }}{% if key('noise', '') == 'never' %}!{% endif %}";
    let template =
        json!({"templates": [{"to": "config", "content": content, "mode": "0666", "debounce": "100ms"}]});
    consul.put_key("color", "red");
    let job = web_after("echo edited >> config || exit 1", "$(head -c 3 config)", 1).with(template);
    let before = deploy(&cluster, &job);

    consul.put_key("noise", "loud");
    std::thread::sleep(QUIET_TIME);
    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    std::thread::sleep(QUIET_TIME);
    assert_untouched(&cluster, &before);
    assert_eq!(status(&cluster)["allocs"].as_array().map(Vec::len), Some(1), "no replacement was placed");

    consul.put_key("color", "tan");
    wait_serving(&cluster, &["tan"]);
}
