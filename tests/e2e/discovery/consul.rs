//! Service registration in a real Consul, including failures of Consul, agents and tasks.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::consul::Consul;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Starts a one-node cluster that registers services in `consul`.
fn cluster_with_consul(consul: &Consul) -> Cluster {
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    cluster
}

/// Returns a job file for a shell service whose health check always passes.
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
    until(DEFAULT_TIMEOUT, "the service is passing", || {
        let mut found = consul.passing(service)?;
        if found.len() == 1 { Ok(found.remove(0)) } else { Err(format!("{found:?}")) }
    })
}

/// A service is registered when its task starts and is critical until its check passes. It is deregistered
/// before the task receives the stop signal.
#[test]
fn service_follows_health_and_is_deregistered_before_stop() {
    let consul = Consul::start();
    let cluster = cluster_with_consul(&consul);
    let dir = cluster.dir().join("flags");
    std::fs::create_dir(&dir).expect("create the directory");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777))
        .expect("set permissions");
    let (healthy_flag, seen) = (dir.join("well"), dir.join("seen"));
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
        well = healthy_flag.display(),
    );
    cluster.submit(&file);
    let found = until(DEFAULT_TIMEOUT, "the service is registered", || {
        let found = consul.get("/v1/health/service/web")?;
        if found[0].is_null() { Err("service not found".to_owned()) } else { Ok(found[0].clone()) }
    });
    assert_eq!(consul.passing("web"), Ok(vec![]), "the check must not pass yet: {found}");
    let status = cluster.status("web").expect("job status");
    let service = &found["Service"];
    assert_eq!(service["Port"], status["allocs"][0]["ports"]["http"], "{status}");
    assert_eq!(service["Tags"], json!(["v2", "traefik.http.routers.web.rule=Host(`web.example`)"]));
    assert_eq!((&service["Meta"]["team"], &service["Meta"]["minijob_job"]), (&"a".into(), &"web".into()));

    std::fs::write(&healthy_flag, "").expect("write the file");
    wait_passing(&consul, "web");
    std::fs::remove_file(&healthy_flag).expect("remove the file");
    until(DEFAULT_TIMEOUT, "the service is critical but still registered", || {
        let (all, passing) = (consul.get("/v1/health/service/web")?, consul.passing("web")?);
        if passing.is_empty() && !all[0].is_null() { Ok(()) } else { Err(all.to_string()) }
    });

    let start = Instant::now();
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "web");
    assert!(start.elapsed() >= Duration::from_millis(500), "the stop must wait for `shutdown_delay`");
    let seen = std::fs::read_to_string(&seen).expect("the task received SIGTERM");
    assert!(seen.contains("minijob-agent") && !seen.contains("\"web\""), "{seen}");
}

#[test]
fn crash_looping_service_is_registered_only_while_running() {
    let consul = Consul::start();
    let cluster = cluster_with_consul(&consul);
    cluster.submit(&service("web", "sleep 2; exit 1"));
    let (mut transitions, mut was_registered) = (0, false);
    let deadline = Instant::now() + Duration::from_secs(11);
    while Instant::now() < deadline {
        let before = cluster.status("web").expect("job status");
        let names = consul.names().expect("Consul responds");
        let after = cluster.status("web").expect("job status");
        let phase = |status: &Value| status["allocs"][0]["tasks"][0]["phase"].clone();
        let is_registered = names.iter().any(|name| name == "web");
        transitions += u32::from(is_registered != was_registered);
        was_registered = is_registered;
        let is_in_backoff = |status: &Value| phase(status).to_string().contains("backoff");
        // Consul and the server learn of an exit independently, so allow Consul a moment to catch up.
        if is_registered && is_in_backoff(&before) && is_in_backoff(&after) {
            std::thread::sleep(Duration::from_millis(200));
            let names = consul.names().expect("Consul responds");
            let now = cluster.status("web").expect("job status");
            assert!(!is_in_backoff(&now) || !names.contains(&"web".to_owned()), "{now}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    assert!(transitions >= 4, "too few registration changes: {transitions}");
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "web");
    assert_eq!(consul.names(), Ok(vec!["minijob-agent".to_owned()]));
}

/// `on_down: critical` keeps a service registered between attempts, and `register_in` selects the registries.
#[test]
fn on_down_critical_keeps_service_registered_between_attempts() {
    let consul = Consul::start();
    let cluster = cluster_with_consul(&consul);
    let with = |name: &str, extra: &str| {
        service(name, "exit 1").replace("services: [{", &format!("services: [{{{extra}, "))
    };
    cluster.submit(&with("down", "on_down: critical"));
    cluster.submit(&with("elsewhere", "on_down: critical, register_in: [etcd]"));
    until(DEFAULT_TIMEOUT, "the service is registered as critical", || {
        let found = consul.get("/v1/health/service/down")?;
        let is_registered = found[0]["Service"]["Service"] == "down";
        if is_registered && consul.passing("down")?.is_empty() { Ok(()) } else { Err(found.to_string()) }
    });
    assert!(!consul.names().expect("Consul responds").contains(&"elsewhere".to_owned()));
}

#[test]
fn service_stays_passing_across_agent_restart() {
    let consul = Consul::start();
    let mut cluster = cluster_with_consul(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_agent(0);
    std::thread::sleep(Duration::from_secs(2));
    cluster.start_agent_with(0, &["--consul", &consul.addr()]);
    let deadline = Instant::now() + Duration::from_secs(14);
    while Instant::now() < deadline {
        assert_eq!(consul.passing("web").map(|found| found.len()), Ok(1));
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn dead_node_services_stop_passing_within_15_seconds() {
    let consul = Consul::start();
    let mut cluster = cluster_with_consul(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_node(0);
    until(Duration::from_secs(15), "no instance is passing", || match consul.passing("web")?.len() {
        0 => Ok(()),
        _ => Err("still passing".to_owned()),
    });
}

#[test]
#[ignore = "takes three minutes: tests/run --long peers"]
fn dead_node_services_are_deregistered_within_3_minutes() {
    let consul = Consul::start();
    let mut cluster = cluster_with_consul(&consul);
    cluster.submit(&service("web", "exec sleep 1000"));
    wait_passing(&consul, "web");
    cluster.kill_node(0);
    until(Duration::from_secs(180), "the node's services are deregistered", || match consul.names()? {
        names if names.is_empty() => Ok(()),
        names => Err(format!("{names:?}")),
    });
}

/// When a node dies together with its Consul agent, other nodes remove its services from the catalog within 3
/// minutes.
#[test]
#[ignore = "takes two minutes: tests/run --long peers"]
fn other_nodes_deregister_services_of_dead_host() {
    let consul = Consul::start();
    let mut remote = Consul::start_client(&consul);
    let mut cluster = cluster_with_consul(&consul);
    cluster.add_agent_with(&["--consul", &remote.addr()]);
    cluster.wait_for_nodes(2);
    for (name, node) in [("stays", "n0"), ("goes", "n1")] {
        cluster.submit(&format!("{}node: {node}\n", service(name, "exec sleep 1000")));
        wait_passing(&consul, name);
    }
    remote.kill();
    cluster.kill_node(1);
    until(Duration::from_secs(180), "the dead node's service is deregistered", || {
        let left = consul.get("/v1/catalog/service/goes")?;
        if left == json!([]) { Ok(()) } else { Err(left.to_string()) }
    });
    assert_eq!(consul.passing("stays").expect("Consul responds").len(), 1);
}

/// During a Consul outage, jobs still start and stop, and the node reports the outage. Within 10s of
/// recovery, Consul is up to date and third-party services are unchanged.
#[test]
fn consul_is_resynced_after_outage() {
    let mut consul = Consul::start();
    let foreign = json!({"ID": "_minijob-web", "Name": "foreign", "Port": 80, "Tags": ["theirs"],
        "Check": {"CheckID": "theirs", "Name": "theirs", "TTL": "1h", "Status": "warning"}});
    consul.put("/v1/agent/service/register", &foreign).expect("Consul accepts the service");
    let cluster = cluster_with_consul(&consul);
    for name in ["stays", "goes"] {
        cluster.submit(&service(name, "exec sleep 1000"));
        wait_passing(&consul, name);
    }
    let foreign_entries = |consul: &Consul| {
        let (services, checks) = (consul.get("/v1/agent/services"), consul.get("/v1/agent/checks"));
        let mut check = checks.expect("Consul responds")["theirs"].clone();
        // Consul resets the status of a TTL check when it restarts.
        check["Status"].take();
        (services.expect("Consul responds")["_minijob-web"].clone(), check)
    };
    let before = foreign_entries(&consul);

    consul.kill();
    let start = Instant::now();
    assert_eq!(cluster.run(&["stop", "goes"]).code, 0);
    cluster.wait_ended(DEFAULT_TIMEOUT, "goes");
    assert!(
        start.elapsed() < Duration::from_secs(5),
        "Consul must not delay the stop: {:?}",
        start.elapsed()
    );
    cluster.submit(&service("comes", "exec sleep 1000"));
    cluster.wait_job("comes", "the job is running", |status| status["running"] == 1);
    let outage_reason = |cluster: &Cluster| Ok::<_, String>(cluster.status("stays")?["warnings"][0].clone());
    let reason =
        until(DEFAULT_TIMEOUT * 2, "the node reports Consul as unreachable", || {
            match outage_reason(&cluster)? {
                Value::String(reason) => Ok(reason),
                other => Err(other.to_string()),
            }
        });
    assert!(reason.contains("connection refused"), "{reason}");

    consul.launch();
    until(Duration::from_secs(10), "Consul is up to date", || {
        let names = consul.names()?;
        let passes = consul.passing("stays")?.len() == 1 && consul.passing("comes")?.len() == 1;
        let expected = ["comes", "foreign", "minijob-agent", "stays"];
        if passes && names == expected { Ok(()) } else { Err(format!("{names:?}")) }
    });
    assert_eq!(foreign_entries(&consul), before, "third-party services must not change");
    until(DEFAULT_TIMEOUT, "the node reports Consul as reachable", || match outage_reason(&cluster)? {
        Value::Null => Ok(()),
        reason => Err(reason.to_string()),
    });
}

/// Extra tags and metadata reach Consul, whether they come from the task's `service.json` or from `minijob
/// service set`.
#[test]
fn tags_and_metadata_can_be_added_at_run_time() {
    let consul = Consul::start();
    let cluster = cluster_with_consul(&consul);
    let script = r#"echo "{\"db\": {\"tags\": [\"primary\"], \"meta\": {\"since\": \"now\"}}}" > service.json; exec sleep 1000"#;
    let file = service("db", script).replace("services: [{", "services: [{tags: [sql], ");
    cluster.submit(&file);
    let wait_for_tags = |description: &str, tags: Value| {
        until(DEFAULT_TIMEOUT, description, || {
            let found = wait_passing(&consul, "db")["Service"].clone();
            if found["Tags"] == tags { Ok(found) } else { Err(found.to_string()) }
        })
    };
    let found = wait_for_tags("Consul shows the task's tags", json!(["sql", "primary"]));
    assert_eq!(found["Meta"]["since"], "now");

    let result = cluster.run(&["service", "set", "db", "--tag", "replica", "--meta", "lag=3s"]);
    assert!(result.stdout.contains(": added replica, lag=3s"), "{result:?}");
    let found = wait_for_tags("Consul shows the operator's tags", json!(["sql", "replica"]));
    assert_eq!((&found["Meta"]["lag"], &found["Meta"]["since"]), (&"3s".into(), &Value::Null));
    assert_eq!(cluster.run(&["service", "set", "db.0", "db"]).code, 0);
    wait_for_tags("the extra tags are cleared", json!(["sql"]));

    let wrong = cluster.run(&["service", "set", "db", "dbb", "--tag", "x"]);
    assert!(wrong.code == 3 && wrong.stderr.contains("available services: db"), "{wrong:?}");
}
