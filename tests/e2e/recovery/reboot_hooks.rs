//! Lifecycle hooks after a reboot.

use support::cluster::{Cluster, change_boot_id};
use support::disk::with_own_mounts;
use support::markers::Markers;
use support::wait::{DEFAULT_TIMEOUT, until};

/// The hooks run again in their order after a reboot, but not after an agent restart.
#[test]
fn prestart_task_recreates_the_directory_that_a_reboot_removed() {
    with_own_mounts(|| {
        let mut cluster = Cluster::start_with_long_timeout(1);
        let notes = Markers::new(cluster.dir());
        let (order, dir, go) = (notes.path("order"), notes.path("run"), notes.path("go"));
        notes.write("go");
        cluster.submit(&format!(
            "name: web
tasks:
  before: {{command: /bin/sh, args: [-c, 'until test -e {go}; do sleep 0.05; done; rm {go}; mkdir {dir}; echo before >> {order}'], lifecycle: {{hook: prestart}}}}
  main: {{command: /bin/sh, args: [-c, 'echo main >> {order}; cd {dir} && exec sleep 1000']}}
  then: {{command: /bin/sh, args: [-c, 'sleep 0.5; echo then >> {order}'], lifecycle: {{hook: poststart}}}}
"
        ));
        let wait_for_boots = |cluster: &Cluster, boots: usize| {
            until(DEFAULT_TIMEOUT, "the tasks have run in order", || {
                let text = std::fs::read_to_string(&order).unwrap_or_default();
                if text == "before\nmain\nthen\n".repeat(boots) { Ok(()) } else { Err(text) }
            });
            cluster.wait_job("web", "the job is healthy and the hook has ended", |status| {
                status["healthy"] == 1 && status["allocs"][0]["tasks"][2]["phase"] == "ended"
            })
        };
        wait_for_boots(&cluster, 1);

        cluster.kill_node(0);
        std::fs::remove_dir(&dir).expect("the hook has created the directory");
        change_boot_id(cluster.dir());
        cluster.start_agent(0);
        cluster.wait_job("web", "the hook runs again", |status| {
            status["allocs"][0]["tasks"][0]["phase"] == "running"
        });
        // An allocation counts as healthy after one second.
        std::thread::sleep(std::time::Duration::from_millis(1500));
        let status = cluster.status("web").expect("job status");
        assert_eq!(status["healthy"], 0, "the main task is still waiting: {status}");
        assert!(cluster.run(&["why", "web"]).stdout.contains("waiting for earlier tasks after a reboot"));
        notes.write("go");
        wait_for_boots(&cluster, 2);

        cluster.kill_agent(0);
        cluster.start_agent(0);
        until(DEFAULT_TIMEOUT, "the agent is back", || {
            let result = cluster.run(&["exec", "web.0", "main", "--", "true"]);
            if result.code == 0 { Ok(()) } else { Err(format!("{result:?}")) }
        });
        let status = wait_for_boots(&cluster, 2);
        assert_eq!(status["allocs"].as_array().map(Vec::len), Some(1), "{status}");
        let tasks = status["allocs"][0]["tasks"].as_array().expect("tasks");
        assert!(tasks.iter().all(|task| task["attempt"] == 2), "{status}");
    });
}
