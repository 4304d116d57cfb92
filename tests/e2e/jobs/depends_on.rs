use std::path::Path;

use support::cluster::Cluster;
use support::job;

fn wait_message<'s>(status: &'s serde_json::Value, group: &str) -> &'s str {
    status["groups"][group]["waiting"]["message"].as_str().unwrap_or_default()
}

/// Returns a shell command that appends the current time, in nanoseconds, to a file.
fn record_time(dir: &Path, name: &str) -> String {
    format!("date +%s%N >> {}/{name}", dir.display())
}

/// Returns the times written by `record_time`.
fn recorded_times(dir: &Path, name: &str) -> Vec<u128> {
    let text = std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Creates a directory that tasks can write to as any user.
fn writable_dir(cluster: &Cluster) -> std::path::PathBuf {
    let dir = cluster.dir().join("noted");
    std::fs::create_dir(&dir).expect("create the directory");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
    dir
}

fn resources() -> &'static str {
    "resources: {cpu: 1m, memory: 1MiB, memory_limit: none}"
}

/// A group is placed only once its dependency is met, and reports the dependency while it waits. Allocations
/// that were already placed no longer depend on it.
#[test]
fn group_waits_for_healthy_dependency_only_when_first_placed() {
    let cluster = Cluster::start(1);
    let dir = writable_dir(&cluster);
    let (gate, db, web) = (dir.join("gate"), record_time(&dir, "db"), record_time(&dir, "web"));
    // A prestart task delays `db` until the gate file exists.
    let text = format!(
        "name: shop
groups:
  db:
    tasks:
      prepare:
        command: /bin/sh
        args: [-c, 'while ! test -e {gate}; do sleep 0.05; done']
        lifecycle: {{hook: prestart}}
        {limits}
      db: {{command: /bin/sh, args: [-c, '{db}; exec sleep 1000'], {limits}}}
  web:
    count: 2
    depends_on: [{{group: db, condition: healthy}}]
    tasks:
      web: {{command: /bin/sh, args: [-c, '{web}; exec sleep 1000'], {limits}}}
",
        gate = gate.display(),
        limits = resources(),
    );
    let planned = cluster.dir().join("shop.yml");
    std::fs::write(&planned, &text).expect("write the file");
    let plan = cluster.run(&["plan", &planned.to_string_lossy()]);
    assert!(plan.stdout.contains("waiting for group `db` to be healthy: 0 of 1 ready"), "{plan:?}");

    cluster.submit(&text);
    let wait_text = "waiting for group `db` to be healthy: 0 of 1 ready";
    let status =
        cluster.wait_job("shop", "web waits for db", |status| wait_message(status, "web") == wait_text);
    assert_eq!(status["groups"]["web"]["waiting"]["count"], 2, "{status}");
    for command in ["status", "why"] {
        let shown = cluster.run(&[command, "shop"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(shown.contains(wait_text), "{command}: {shown}");
    }
    assert!(recorded_times(&dir, "web").is_empty());

    std::fs::write(&gate, "").expect("write the file");
    cluster.wait_job("shop", "all allocations are healthy", |status| status["health"] == "healthy");
    let (db_at, web_at) = (recorded_times(&dir, "db"), recorded_times(&dir, "web"));
    assert_eq!((db_at.len(), web_at.len()), (1, 2));
    assert!(web_at.iter().all(|at| *at > db_at[0]), "{db_at:?} {web_at:?}");

    assert_eq!(cluster.run(&["scale", "shop/db", "0"]).code, 0);
    cluster.wait_job("shop", "db is stopped and web keeps running", |status| status["running"] == 2);
    assert_eq!(cluster.run(&["restart", "shop.web.0"]).code, 0);
    cluster.wait_job("shop", "web.0 was replaced without db", |status| {
        status["groups"]["web"]["healthy"] == 2 && recorded_times(&dir, "web").len() == 3
    });
    assert_eq!(cluster.run(&["scale", "shop/web", "3"]).code, 0);
    cluster.wait_job("shop", "a dependency that is scaled to 0 does not block", |status| {
        status["groups"]["web"]["healthy"] == 3
    });
}

/// A job can depend on the completion of another job, even one that is submitted later. During an update, the
/// old version runs until the dependency is met again.
#[test]
fn job_waits_for_dependency_to_complete() {
    let cluster = Cluster::start(1);
    let dir = writable_dir(&cluster);
    let gate = dir.join("gate");
    let web = |release: u32| {
        let extra = "depends_on: {job: migrate, condition: completed}\nupdate: {min_healthy_time: 500ms}";
        job::with(
            "web",
            "service",
            1,
            &format!("{}; exec sleep 100{release}", record_time(&dir, "web")),
            extra,
        )
    };
    cluster.submit(&web(1));
    let status =
        cluster.wait_job("web", "the job is waiting", |status| !wait_message(status, "web").is_empty());
    assert_eq!(wait_message(&status, "web"), "waiting for job `migrate`, which does not exist");

    let script =
        format!("while ! test -e {}; do sleep 0.05; done; {}", gate.display(), record_time(&dir, "migrate"));
    cluster.submit(&job::batch("migrate", &script));
    let wait_text = "waiting for job `migrate` to be completed: 0 of 1 ready";
    cluster.wait_job("web", "web waits for the migration", |status| wait_message(status, "web") == wait_text);
    std::fs::write(&gate, "").expect("write the file");
    let status = cluster.wait_job("web", "the job is running", |status| status["healthy"] == 1);
    assert!(recorded_times(&dir, "web")[0] > recorded_times(&dir, "migrate")[0]);

    // Update both jobs. The old `web` keeps running until the new migration completes.
    std::fs::remove_file(&gate).expect("remove the file");
    cluster.submit(&job::batch("migrate", &format!("{script}; echo again")));
    cluster.submit(&web(2));
    let later = cluster
        .wait_job("web", "the new version is waiting", |status| wait_message(status, "web") == wait_text);
    assert_eq!(
        (&later["running"], &later["allocs"][0]["id"]),
        (&1.into(), &status["allocs"][0]["id"]),
        "{later}"
    );
    std::fs::write(&gate, "").expect("write the file");
    cluster.wait_job("web", "the new version is healthy", |status| {
        status["health"] == "healthy" && status["deployment"]["status"] == "successful"
    });
    assert_eq!((recorded_times(&dir, "web").len(), recorded_times(&dir, "migrate").len()), (2, 2));
}
