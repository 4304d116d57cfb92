use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::docker::Engine;
use support::notes::Notes;
use support::wait::until;

const IMAGE: &str = "story/box:1";

/// An engine needs a third of a second for a start, on a machine of two cores that others use as well.
const MANY: Duration = Duration::from_secs(240);

fn cluster(engine: &Engine) -> Cluster {
    engine.image(IMAGE, &json!({}));
    let mut cluster = Cluster::start_patient(0);
    let socket = engine.socket().to_str().expect("plain characters");
    let dir = cluster.dir().display().to_string();
    cluster.add_agent_with(&[
        "--docker-socket",
        socket,
        "--capacity",
        "cpu=8,memory=16GiB",
        "--allow-path",
        &dir,
    ]);
    cluster.wait_for_nodes(1);
    cluster
}

/// A hundred containers are asked for at once: all run, each once, and all go.
#[test]
fn a_hundred_containers_start_at_once() {
    let engine = Engine::start(&[]);
    let _inside = engine.enter();
    let cluster = cluster(&engine);
    cluster.submit(&format!(
        "name: crowd\ncount: 100\nimage: {IMAGE}\nargs: [sleep, '1000']\nresources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n"
    ));
    let status = cluster.wait_job_within(MANY, "crowd", "all of it runs", |status| status["running"] == 100);
    assert_eq!(pids(&status).iter().collect::<BTreeSet<_>>().len(), 100, "{status}");
    let is_first = |alloc: &Value| alloc["tasks"][0]["attempt"] == 1;
    assert!(live(&status).all(is_first), "each at the first try: {status}");
    let running = engine.call("GET /containers/json", &Value::Null).expect("an answer");
    assert_eq!(running.as_array().map(Vec::len), Some(100));
    assert_eq!(cluster.run(&["stop", "crowd"]).code, 0);
    cluster.wait_ended(MANY, "crowd");
    until(MANY, "the engine has none any more", || {
        let left = engine.call("GET /containers/json?all=1", &Value::Null)?;
        if left.as_array().is_some_and(Vec::is_empty) { Ok(()) } else { Err(left.to_string()) }
    });
}

/// The engine is killed again and again while containers start, run and end: what runs runs on, nothing runs twice, and in the end all is there that was
/// asked for. Each container listens at a port of its slot; a second one of a slot would find it taken, and say so.
#[test]
fn an_engine_that_is_killed_under_load_loses_and_doubles_nothing() {
    let engine = Engine::start(&["--live-restore"]);
    let _inside = engine.enter();
    let cluster = cluster(&engine);
    let notes = Notes::new(cluster.dir());
    let folder = notes.path("twice");
    let folder = std::path::Path::new(&folder).parent().expect("a directory").display().to_string();
    let job = |name: &str, count: u32, kind: &str, port: u16, after: &str| {
        let script = format!(
            "httpd -h / -p $(({port} + MINIJOB_ALLOC_INDEX)) || echo $MINIJOB_ALLOC_ID >> /notes/twice; {after}"
        );
        format!(
            "name: {name}\ntype: {kind}\ncount: {count}\nimage: {IMAGE}\nargs: [sh, -c, {}]\nresources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}\n\
             volumes: {{notes: {{path: {folder}}}}}\nmounts: [{{volume: notes, to: /notes}}]\ndocker: {{network: host}}\nrestart: {{attempts: -1, delay: 200ms}}\n",
            json!(script)
        )
    };
    cluster.submit(&job("steady", 5, "service", 21000, "exec sleep 1000"));
    let before =
        pids(&cluster.wait_job_within(MANY, "steady", "all of it runs", |status| status["running"] == 5));
    cluster.submit(&job("new", 10, "service", 21100, "exec sleep 1000"));
    cluster.submit(&job("short", 10, "batch", 21200, "sleep 1; echo $MINIJOB_ALLOC_INDEX >> /notes/done"));
    for pause in [300, 1500, 3000] {
        std::thread::sleep(Duration::from_millis(pause));
        engine.kill();
        std::thread::sleep(Duration::from_millis(500));
        engine.begin();
    }
    let status = cluster.wait_job_within(MANY, "new", "all of it runs", |status| status["running"] == 10);
    assert_eq!(pids(&status).len(), 10, "{status}");
    cluster.wait_job_within(MANY, "short", "all of it is done", |status| status["health"] == "complete");
    assert_eq!(pids(&cluster.status("steady").expect("it is there")), before, "what ran has not noticed");
    let twice = std::fs::read_to_string(notes.path("twice")).unwrap_or_default();
    assert_eq!(twice, "", "nothing ran twice at the same time");
    let done: BTreeSet<u64> = notes.numbers("done").into_iter().collect();
    assert_eq!(done.len(), 10, "every one has done its work: {done:?}");
    let expected = 15;
    until(MANY, "the engine runs what should run and no more", || {
        let running = engine.call("GET /containers/json", &Value::Null)?;
        if running.as_array().is_some_and(|all| all.len() == expected) {
            Ok(())
        } else {
            Err(running.to_string())
        }
    });
}
