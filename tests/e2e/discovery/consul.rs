//! What Consul shows of services is true: a real Consul, and what happens to it, to agents and to tasks.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::consul::Consul;
use support::wait::{SOON, until};

/// A cluster of one node that announces.
fn announcing(consul: &Consul) -> Cluster {
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    cluster
}

/// A service of shell that is well as long as it runs.
fn service(name: &str, script: &str) -> String {
    format!(
        "name: {name}
command: /bin/sh
args: [-c, '{script}']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
restart: {{attempts: -1, delay: 2s, backoff: constant, jitter: 0%}}
services: [{{checks: [{{script: [\"true\"], interval: 1s}}]}}]
"
    )
}

fn wait_passing(consul: &Consul, service: &str) -> Value {
    until(SOON, "it passes", || {
        let mut found = consul.passing(service)?;
        if found.len() == 1 { Ok(found.remove(0)) } else { Err(format!("{found:?}")) }
    })
}

/// Promise: a service is in Consul when it has started, critical until its check passes; and nobody is sent there any more when it is told to end.
#[test]
fn a_service_is_found_while_it_is_well_and_not_any_more_when_it_is_told_to_end() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let dir = cluster.dir().join("flags");
    std::fs::create_dir(&dir).expect("ours");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    let (well, seen) = (dir.join("well"), dir.join("seen"));
    let url = format!("http://{}/v1/agent/services", consul.addr());
    let file = format!(
        "name: web
command: /bin/sh
args: [-c, 'trap \"curl -s {url} > {seen}; exit 0\" TERM; while :; do sleep 0.1; done']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
shutdown_delay: 500ms
services:
  - tags: [v2, 'traefik.http.routers.web.rule=Host(`web.example`)']
    meta: {{team: a}}
    checks: [{{script: [test, -e, {well}], interval: 1s}}]
",
        seen = seen.display(),
        well = well.display(),
    );
    cluster.submit(&file);
    let found = until(SOON, "it is in Consul", || {
        let found = consul.get("/v1/health/service/web")?;
        if found[0].is_null() { Err("it is not there".to_owned()) } else { Ok(found[0].clone()) }
    });
    assert_eq!(consul.passing("web"), Ok(vec![]), "its check has not passed: {found}");
    let status = cluster.status("web").expect("it runs");
    let service = &found["Service"];
    assert_eq!(service["Port"], status["allocs"][0]["ports"]["http"], "{status}");
    assert_eq!(service["Tags"], json!(["v2", "traefik.http.routers.web.rule=Host(`web.example`)"]));
    assert_eq!((&service["Meta"]["team"], &service["Meta"]["minijob_job"]), (&"a".into(), &"web".into()));

    std::fs::write(&well, "").expect("ours");
    wait_passing(&consul, "web");
    std::fs::remove_file(&well).expect("it is there");
    until(SOON, "it is critical, and still there", || {
        let (all, passing) = (consul.get("/v1/health/service/web")?, consul.passing("web")?);
        if passing.is_empty() && !all[0].is_null() { Ok(()) } else { Err(all.to_string()) }
    });

    let begun = Instant::now();
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(SOON, "web");
    assert!(
        begun.elapsed() >= Duration::from_millis(500),
        "those who come with an old answer have their time"
    );
    let seen = std::fs::read_to_string(&seen).expect("it was told to end");
    assert!(seen.contains("minijob-agent") && !seen.contains("\"web\""), "{seen}");
}

/// Promise: between two tries of a crash loop nobody finds the service, and in the end nothing is left of it.
#[test]
fn in_a_crash_loop_a_service_is_found_only_while_it_runs() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    cluster.submit(&service("web", "sleep 2; exit 1"));
    let (mut turns, mut was_there) = (0, false);
    let until = Instant::now() + Duration::from_secs(11);
    while Instant::now() < until {
        let before = cluster.status("web").expect("it is there");
        let names = consul.names().expect("it answers");
        let after = cluster.status("web").expect("it is there");
        let phase = |status: &Value| status["allocs"][0]["tasks"][0]["phase"].clone();
        let is_there = names.iter().any(|name| name == "web");
        turns += u32::from(is_there != was_there);
        was_there = is_there;
        let waits = |status: &Value| phase(status).to_string().contains("backoff");
        // Both are told of an end at once, and either may be the first to know.
        if is_there && waits(&before) && waits(&after) {
            std::thread::sleep(Duration::from_millis(200));
            let names = consul.names().expect("it answers");
            let now = cluster.status("web").expect("it is there");
            assert!(!waits(&now) || !names.contains(&"web".to_owned()), "{now}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(turns >= 4, "it came and went: {turns}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(SOON, "web");
    assert_eq!(consul.names(), Ok(vec!["minijob-agent".to_owned()]));
}

/// Promise: a service may stay in Consul as critical while its task is down between two tries, and choose where it is shown at all.
#[test]
fn who_wants_stays_in_consul_as_critical_between_two_tries() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let with = |name: &str, more: &str| {
        service(name, "exit 1").replace("services: [{", &format!("services: [{{{more}, "))
    };
    cluster.submit(&with("down", "on_down: critical"));
    cluster.submit(&with("elsewhere", "on_down: critical, announce_in: [etcd]"));
    until(SOON, "it is there as critical", || {
        let found = consul.get("/v1/health/service/down")?;
        let is_there = found[0]["Service"]["Service"] == "down";
        if is_there && consul.passing("down")?.is_empty() { Ok(()) } else { Err(found.to_string()) }
    });
    assert!(!consul.names().expect("it answers").contains(&"elsewhere".to_owned()));
}

/// Promise: a restart of the agent, however it ended, changes nothing for those who look for a service.
#[test]
fn nobody_notices_a_restart_of_the_agent() {
    let consul = Consul::start();
    let mut cluster = announcing(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_agent(0);
    std::thread::sleep(Duration::from_secs(2));
    cluster.start_agent_with(0, &["--consul", &consul.addr()]);
    let until = Instant::now() + Duration::from_secs(14);
    while Instant::now() < until {
        assert_eq!(consul.passing("web").map(|found| found.len()), Ok(1));
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Promise: when a machine's agent and tasks die together, nobody is sent there 15 s later.
#[test]
fn who_dies_with_its_agent_is_not_passing_15_seconds_later() {
    let consul = Consul::start();
    let mut cluster = announcing(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_node(0);
    until(Duration::from_secs(15), "nobody is sent there", || match consul.passing("web")?.len() {
        0 => Ok(()),
        _ => Err("it still passes".to_owned()),
    });
}

/// Promise: 3 minutes later it is not even there, whoever is left.
#[test]
#[ignore = "takes three minutes: tests/run --long peers"]
fn who_dies_with_its_agent_is_gone_3_minutes_later() {
    let consul = Consul::start();
    let mut cluster = announcing(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_node(0);
    until(Duration::from_secs(180), "nothing of the node is left", || match consul.names()? {
        names if names.is_empty() => Ok(()),
        names => Err(format!("{names:?}")),
    });
}

/// Promise: what a machine has left that died with its Consul agent is taken out by others, 3 minutes later at the latest.
#[test]
#[ignore = "takes two minutes: tests/run --long peers"]
fn what_a_dead_machine_has_left_is_taken_out_by_others() {
    let consul = Consul::start();
    let mut there = Consul::start_beside(&consul);
    let mut cluster = announcing(&consul);
    cluster.add_agent_with(&["--consul", &there.addr()]);
    cluster.wait_for_nodes(2);
    for (name, node) in [("stays", "n0"), ("goes", "n1")] {
        cluster.submit(&format!("{}node: {node}\n", service(name, "exec sleep 1000")));
        wait_passing(&consul, name);
    }
    there.kill();
    cluster.kill_node(1);
    until(Duration::from_secs(180), "nothing of the machine is left", || {
        let left = consul.get("/v1/catalog/service/goes")?;
        if left == json!([]) { Ok(()) } else { Err(left.to_string()) }
    });
    assert_eq!(consul.passing("stays").expect("it answers").len(), 1);
}

/// Promise: while Consul is away work goes on and the node says so; 10 s after it is back it shows the truth, and what others have there is as
/// it was.
#[test]
fn a_consul_that_comes_back_shows_what_has_become_of_the_work_meanwhile() {
    let mut consul = Consul::start();
    let foreign = json!({"ID": "_minijob-web", "Name": "foreign", "Port": 80, "Tags": ["theirs"],
        "Check": {"CheckID": "theirs", "Name": "theirs", "TTL": "1h", "Status": "warning"}});
    consul.put("/v1/agent/service/register", &foreign).expect("it takes it");
    let cluster = announcing(&consul);
    for name in ["stays", "goes"] {
        cluster.submit(&service(name, "exec sleep 1000"));
        wait_passing(&consul, name);
    }
    let theirs = |consul: &Consul| {
        let (services, checks) = (consul.get("/v1/agent/services"), consul.get("/v1/agent/checks"));
        let mut check = checks.expect("it answers")["theirs"].clone();
        // Consul itself forgets what such a check said when it ends.
        check["Status"].take();
        (services.expect("it answers")["_minijob-web"].clone(), check)
    };
    let before = theirs(&consul);

    consul.kill();
    let begun = Instant::now();
    assert_eq!(cluster.run(&["stop", "goes"]).code, 0);
    cluster.wait_ended(SOON, "goes");
    assert!(begun.elapsed() < Duration::from_secs(5), "no task waits for long: {:?}", begun.elapsed());
    cluster.submit(&service("comes", "exec sleep 1000"));
    cluster.wait_job("comes", "it is healthy", |status| status["health"] == "healthy");
    let away = |cluster: &Cluster| {
        let nodes = cluster.http("/v1/nodes")?;
        Ok::<_, String>(nodes["items"][0]["attributes"]["consul.away"].clone())
    };
    let why = until(SOON * 2, "the node says that it is away", || match away(&cluster)? {
        Value::String(why) => Ok(why),
        other => Err(other.to_string()),
    });
    assert!(why.contains("connection refused"), "{why}");

    consul.begin();
    until(Duration::from_secs(10), "it shows the truth", || {
        let names = consul.names()?;
        let passes = consul.passing("stays")?.len() == 1 && consul.passing("comes")?.len() == 1;
        let truth = ["comes", "foreign", "minijob-agent", "stays"];
        if passes && names == truth { Ok(()) } else { Err(format!("{names:?}")) }
    });
    assert_eq!(theirs(&consul), before, "what is not ours is never touched");
    until(SOON, "the node says that it is back", || match away(&cluster)? {
        Value::Null => Ok(()),
        why => Err(why.to_string()),
    });
}

/// Promise: what a running task says of its service is in Consul within a second, whether the task says it or a person.
#[test]
fn a_running_task_adds_to_what_consul_shows_of_its_service() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let says = r#"echo "{\"db\": {\"tags\": [\"primary\"], \"meta\": {\"since\": \"now\"}}}" > service.json; exec sleep 1000"#;
    let file = service("db", says).replace("services: [{", "services: [{tags: [sql], ");
    cluster.submit(&file);
    let shown = |what: &str, tags: Value| {
        until(SOON, what, || {
            let found = wait_passing(&consul, "db")["Service"].clone();
            if found["Tags"] == tags { Ok(found) } else { Err(found.to_string()) }
        })
    };
    let found = shown("it shows what the task says", json!(["sql", "primary"]));
    assert_eq!(found["Meta"]["since"], "now");

    let answer = cluster.run(&["service", "set", "db", "--tag", "replica", "--meta", "lag=3s"]);
    assert!(answer.stdout.contains("replica, lag=3s beside what its job file says"), "{answer:?}");
    let found = shown("it shows what a person says", json!(["sql", "replica"]));
    assert_eq!((&found["Meta"]["lag"], &found["Meta"]["since"]), (&"3s".into(), &Value::Null));
    assert_eq!(cluster.run(&["service", "set", "db.db.0", "db"]).code, 0);
    shown("nothing is added any more", json!(["sql"]));

    let wrong = cluster.run(&["service", "set", "db", "dbb", "--tag", "x"]);
    assert!(wrong.code == 3 && wrong.stderr.contains("it has db"), "{wrong:?}");
}
