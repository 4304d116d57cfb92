//! A deployment is replicated, so the next leader continues it.

use serde_json::Value;
use support::cluster::{live, pids};
use support::markers::Markers;
use support::wait::until;

use super::fixtures::*;
use crate::cluster::three_servers::ThreeServers;

const ALL: [usize; 3] = [0, 1, 2];

#[test]
fn deployment_continues_after_the_leader_is_killed() {
    let mut cluster = ThreeServers::start();
    let markers = Markers::new(cluster.path("").as_ref());
    let submit = |job: Value| {
        let output = cluster.run_at(&ALL, &["run", "-", "--detach"], &job.to_string());
        assert_eq!(output.code, 0, "{output:?}");
    };
    let wait = |cluster: &ThreeServers, description: &str, condition: &dyn Fn(&Value) -> bool| {
        until(TIMEOUT, description, || match cluster.status(&ALL, "web")? {
            status if condition(&status) => Ok(status),
            status => Err(status.to_string()),
        })
    };
    submit(web("one", 3));
    wait(&cluster, "the first version is stable", &|status| status["deployment"]["status"] == "successful");
    // The first new allocation serves at once, and the others wait for the gate.
    let (starts, first) = (markers.path("starts"), markers.path("first"));
    let gated = format!("echo $$ >> {starts}; mkdir {first} || {}", wait_for_file(&markers.path("gate")));
    submit(web_after(&gated, "two", 3));
    wait(&cluster, "the second replacement has started", &|_| markers.numbers("starts").len() == 2);

    cluster.kill(cluster.leader());
    markers.write("gate");
    let done = wait(&cluster, "the deployment succeeds", &|status| {
        let serving = live(status).filter(|alloc| alloc["healthy"] == true && alloc["desired"] == "run");
        assert!(serving.count() >= 3, "{status}");
        status["deployment"]["status"] == "successful" && live(status).count() == 3
    });
    let mut started: Vec<u32> = markers.numbers("starts").into_iter().map(|pid| pid as u32).collect();
    started.sort_unstable();
    assert_eq!((&done["version"], pids(&done)), (&2.into(), started), "each slot is replaced once");
}
