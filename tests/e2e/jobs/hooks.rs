use serde_json::Value;
use support::cluster::Cluster;
use support::markers::Markers;
use support::process;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Prestart hooks finish before the main task starts, sidecars run alongside it, and poststart hooks run
/// after it starts. Poststop hooks run last, also after a failure.
#[test]
fn lifecycle_hooks_run_in_order() {
    let cluster = Cluster::start(1);
    for (name, script, final_state) in
        [("fails", "exit 7", "failed"), ("stays", "exec sleep 100000", "stopped")]
    {
        let dir = cluster.dir().join(name);
        std::fs::create_dir(&dir).expect("writable");
        let notes = Markers::new(&dir);
        cluster.submit(&job_with_hooks(name, &notes, script));
        if final_state == "stopped" {
            cluster.wait_job(name, "the job is healthy", |status| status["healthy"] == 1);
            until(DEFAULT_TIMEOUT, "the poststart hook has run", || {
                if lines(&notes).contains(&"post-start".into()) {
                    Ok(())
                } else {
                    Err(format!("{:?}", lines(&notes)))
                }
            });
            assert_eq!(cluster.run(&["stop", name]).code, 0);
        }
        let status = cluster.wait_job(name, "the allocation is terminal", |status| {
            status["allocs"][0]["state"] == final_state
        });
        let order = lines(&notes);
        let position = |word: &str| {
            order.iter().position(|line| line == word).unwrap_or_else(|| panic!("no {word}: {order:?}"))
        };
        assert!(
            position("prestart begins") < position("prestart ends")
                && position("prestart ends") < position("main"),
            "{name}: {order:?}"
        );
        assert_eq!(order.last().map(String::as_str), Some("poststop"), "{name}: {status}");
        assert_eq!(order.iter().filter(|line| *line == "poststop").count(), 1, "{name}: {order:?}");
        if final_state == "failed" {
            let end = &task(&status, "main")["last_exit"];
            assert_eq!(end["reason"]["exit"], 7, "poststop must not change the result: {status}");
        } else {
            let exit_time =
                |name: &str| task(&status, name)["last_exit"]["at"].as_str().unwrap_or_default().to_owned();
            assert!(
                exit_time("before") <= exit_time("after") && exit_time("after") <= exit_time("main"),
                "{status}"
            );
            assert!(
                exit_time("main") <= exit_time("beside") && exit_time("beside") <= exit_time("sweep"),
                "{status}"
            );
        }
        assert_eq!(process::mentioning(&dir), [0u32; 0], "{name}: no process may remain");
    }
}

/// When a critical task exhausts its restart attempts, the other tasks of the allocation are stopped.
#[test]
fn critical_task_failure_stops_sibling_tasks() {
    let cluster = Cluster::start(1);
    let notes = Markers::new(cluster.dir());
    let text = format!(
        "name: pair\ngroups:\n  pair:\n    restart: {{attempts: 1, delay: 100ms, on_exhausted: fail}}\n    tasks:\n      heart: {{command: /bin/sh, args: [-c, 'while ! test -e {}; do sleep 0.05; done; exit 3'], critical: true}}\n      other: {{command: /bin/sleep, args: ['100000']}}\n",
        notes.path("gate")
    );
    cluster.submit(&text);
    let status = cluster.wait_job("pair", "both run", |status| status["healthy"] == 1);
    let before = support::cluster::pids(&status);
    assert_eq!(before.len(), 2, "{status}");
    notes.write("gate");
    let status = cluster
        .wait_job("pair", "the allocation has failed", |status| status["allocs"][0]["state"] == "failed");
    assert!(before.iter().all(|pid| !process::is_alive(*pid)));
    assert_eq!(
        (&task(&status, "heart")["last_exit"]["reason"]["exit"], &task(&status, "heart")["attempt"]),
        (&3.into(), &2.into()),
        "{status}"
    );
    assert_eq!(task(&status, "other")["attempt"], 1, "{status}");
}

fn task<'a>(status: &'a Value, name: &str) -> &'a Value {
    let tasks = status["allocs"][0]["tasks"].as_array().expect("tasks");
    tasks.iter().find(|task| task["name"] == name).expect("task exists")
}

fn job_with_hooks(name: &str, notes: &Markers, main: &str) -> String {
    let note = |words: &str| format!("echo {words} >> {}", notes.path("order"));
    let script = |script: String| {
        format!(
            "command: /bin/sh, args: [-c, {}]",
            serde_json::to_string(&script).expect("encode the script as JSON")
        )
    };
    [
        format!("name: {name}\nrestart: {{attempts: 0, on_exhausted: fail}}\ntasks:\n"),
        format!(
            "  main: {{{}}}\n",
            script(format!(
                "while ! grep -q sidecar {}; do sleep 0.05; done; {}; {main}",
                notes.path("order"),
                note("main")
            ))
        ),
        format!(
            "  before: {{{}, lifecycle: {{hook: prestart}}}}\n",
            script(format!("{}; sleep 0.5; {}", note("prestart begins"), note("prestart ends")))
        ),
        format!(
            "  beside: {{{}, lifecycle: {{hook: prestart, sidecar: true}}}}\n",
            script(format!("{}; exec sleep 100000", note("sidecar")))
        ),
        format!("  after: {{{}, lifecycle: {{hook: poststart}}}}\n", script(note("post-start"))),
        format!("  sweep: {{{}, lifecycle: {{hook: poststop}}}}\n", script(note("poststop"))),
    ]
    .concat()
}

fn lines(notes: &Markers) -> Vec<String> {
    let text = std::fs::read_to_string(notes.path("order")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}
