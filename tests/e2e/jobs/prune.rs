use std::path::Path;

use support::cluster::Cluster;
use support::command::CommandOutput;
use support::job;

fn write(cluster: &Cluster, name: &str, text: &str) {
    let path = cluster.dir().join(name);
    std::fs::create_dir_all(path.parent().unwrap_or(Path::new("."))).expect("a directory");
    std::fs::write(path, text).expect("written");
}

/// Creates a clone of the repository at `url` whose directory `jobs` defines these jobs.
fn checkout(cluster: &Cluster, dir: &str, url: &str, jobs: &[&str]) {
    write(cluster, &format!("{dir}/.git/config"), &format!("[remote \"origin\"]\n\turl = {url}\n"));
    for name in jobs {
        write(cluster, &format!("{dir}/jobs/{name}.yml"), &job::shell(name, 1, "exec sleep 1000"));
    }
}

#[track_caller]
fn run(cluster: &Cluster, command: &str, code: i32) -> CommandOutput {
    let output = cluster.run(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.code, code, "{command}: {output:?}");
    output
}

/// Returns the jobs of all namespaces that are stopped.
fn stopped(cluster: &Cluster) -> Vec<String> {
    let list = cluster.http("/v1/jobs").expect("the job list");
    let jobs = list["items"].as_array().into_iter().flatten().filter(|job| job["health"] == "stopped");
    jobs.map(|job| format!("{}/{}", job["namespace"], job["name"]).replace('"', "")).collect()
}

/// `run --prune DIR` stops and reports jobs whose files were removed from the directory, from any checkout. Other
/// namespaces, other repositories and other jobs are unaffected.
#[test]
fn prune_stops_jobs_removed_from_directory() {
    let cluster = Cluster::start(1);
    checkout(&cluster, "laptop", "git@git.example:acme/shop.git", &["stays", "goes", "moves"]);
    checkout(&cluster, "blog", "git@git.example:acme/blog.git", &["blog"]);
    checkout(&cluster, "ci", "https://ci:token@git.example/acme/shop", &["stays"]);
    cluster.submit(&job::shell("alone", 1, "exec sleep 1000"));
    for command in ["laptop/jobs", "laptop/jobs --namespace staging", "blog/jobs"] {
        run(&cluster, &format!("run --prune --detach {command}"), 0);
    }
    checkout(&cluster, "blog", "git@git.example:acme/blog.git", &["moves"]);
    let moved = run(&cluster, "run --detach blog/jobs/moves.yml", 0);
    assert!(moved.stdout.contains("belonged to the job set `git.example/acme/shop//jobs`"), "{moved:?}");
    // An edit over HTTP keeps the job in its set.
    let edit = serde_json::json!({ "job_file": job::shell("goes", 2, "exec sleep 1000") }).to_string();
    let (url, token) = (format!("{}/v1/jobs", cluster.addr()), cluster.token());
    let curl = std::process::Command::new("curl")
        .args(["-fs", "--oauth2-bearer", &token, "--json", &edit, &url])
        .output();
    assert!(curl.expect("run curl").status.success());

    run(&cluster, "plan --exit-code ci/jobs", 0);
    let plan = run(&cluster, "plan --exit-code --prune ci/jobs", 10);
    assert!(
        plan.stdout.ends_with("version 1\ngoes: would stop, no longer defined in the directory\n"),
        "{plan:?}"
    );
    assert!(stopped(&cluster).is_empty());

    let pruned = run(&cluster, "run --prune --detach ci/jobs", 0);
    assert!(pruned.stdout.contains("goes: stopping, no longer defined in the directory"), "{pruned:?}");
    assert_eq!(stopped(&cluster), ["default/goes"]);
    for name in ["stays", "alone", "moves", "blog"] {
        cluster.wait_job(name, "the task keeps running", |status| status["healthy"] == 1);
    }
    run(&cluster, "plan --exit-code --prune ci/jobs", 0);
}

#[test]
fn prune_stops_nothing_after_a_mistake() {
    let cluster = Cluster::start(0);
    let checkout = |dir, jobs| checkout(&cluster, dir, "git@git.example:acme/shop", jobs);
    checkout("all", &["web", "db"]);
    run(&cluster, "run --prune --detach all/jobs --namespace prod", 0);
    let prune =
        |dir: &str, code| run(&cluster, &format!("run --prune --detach {dir} --namespace prod"), code);

    write(&cluster, "all/empty/README", "");
    prune("all/empty", 2);
    prune("all/jbos", 2);
    checkout("broken", &["web"]);
    write(&cluster, "broken/jobs/db.yml", "name: [");
    prune("broken/jobs", 2);
    checkout("linked", &["web"]);
    std::os::unix::fs::symlink("../missing", cluster.dir().join("linked/jobs/db.yml")).expect("a link");
    prune("linked/jobs", 2);
    checkout("needy", &[]);
    write(&cluster, "needy/jobs/web.yml", "name: web\ncommand: /x\ndepends_on: [{job: db}]\n");
    assert!(prune("needy/jobs", 1).stderr.contains("depends on it"));
    checkout("renamed", &["other"]);
    assert!(prune("renamed/jobs", 1).stderr.contains("would stop every job"));

    write(&cluster, "all/jobs/mon.yml", "name: mon\nnamespace: prod\ncommand: /x\n");
    prune("all/jobs", 0);
    // Unlike the flag, the variable allows a file to name another namespace.
    let mut staging = cluster.command(&["run", "--prune", "--detach", "all/jobs"]);
    let staging: CommandOutput =
        staging.env("MINIJOB_NAMESPACE", "staging").output().expect("it runs").into();
    assert!(staging.code == 0 && staging.stderr.contains("prod/web: not pruned"), "{staging:?}");
    assert!(stopped(&cluster).is_empty());

    run(&cluster, "run --prune --detach --replace renamed/jobs --namespace prod", 0);
    assert_eq!(stopped(&cluster).len(), 3);
}

#[test]
fn prune_spares_other_environments_and_jobs_whose_successor_fails() {
    let cluster = Cluster::start(1);
    checkout(&cluster, "shop", "git@git.example:acme/shop", &["proxy"]);
    let sleep = "command: /bin/sleep\nargs: ['1000']\n";
    write(
        &cluster,
        "shop/jobs/web.yml",
        &format!("name: web-${{var.env}}\nvariables: {{env: {{default: prod}}}}\n{sleep}"),
    );
    let api = |name: &str, keys: &str| write(&cluster, "shop/jobs/api.yml", &format!("name: {name}\n{keys}"));
    api("api", sleep);
    run(&cluster, "run --prune shop/jobs", 0);
    assert!(
        run(&cluster, "run --prune shop/jobs --var env=staging", 0).stderr.contains("web-prod: not pruned")
    );

    api("api2", "command: /bin/nope\n");
    assert!(run(&cluster, "run --prune shop/jobs", 1).stdout.contains("api: not pruned"));
    assert!(stopped(&cluster).is_empty());

    // A successor that needs the port cannot wait for its own health.
    let port = format!("{sleep}ports: {{http: {{static: 18080}}}}\n");
    for name in ["api3", "api4"] {
        api(name, &port);
        run(&cluster, "run --prune shop/jobs", 0);
    }
    assert_eq!(stopped(&cluster), ["default/api", "default/api2", "default/api3"]);

    let volume =
        format!("{sleep}volumes: {{data: {{host: pg}}}}\nmounts: [{{volume: data, to: /tmp/data}}]\n");
    api("db", &volume);
    run(&cluster, "run --prune --detach shop/jobs", 0);
    api("db2", &volume);
    assert!(run(&cluster, "run --prune shop/jobs", 1).stderr.contains("minijob stop --wait db"));
}

/// Two Compose projects are in directories named `app`.
#[test]
fn another_project_with_the_same_name_is_refused() {
    let cluster = Cluster::start(0);
    let project = |dir: &str, image: &str| {
        write(
            &cluster,
            &format!("{dir}/app/compose.yml"),
            &format!("services: {{web: {{image: '{image}'}}}}\n"),
        );
    };
    project("one", "127.0.0.1:1/shop:1");
    run(&cluster, "run --detach one/app", 0);
    project("two", "127.0.0.1:1/shop:1");
    run(&cluster, "run --detach two/app", 0);
    project("two", "127.0.0.1:1/blog:1");
    write(&cluster, "app.yml", "name: app\ncommand: /x\n");
    for command in ["run --detach two/app", "plan two/app", "run --detach app.yml", "run --name app -- true"]
    {
        let refused = run(&cluster, command, 1).stderr;
        assert!(refused.contains("one/app/compose.yml") && refused.contains("`--replace`"), "{refused}");
    }
    run(&cluster, "run --detach --project-name blog two/app", 0);

    std::fs::rename(cluster.dir().join("one"), cluster.dir().join("moved")).expect("renamed");
    project("moved", "127.0.0.1:1/shop:2");
    assert!(run(&cluster, "run --detach moved/app", 0).stdout.contains("submitted, version 2"));
    run(&cluster, "run --detach --replace app.yml", 0);
    run(&cluster, "run --detach moved/app", 1);
}
