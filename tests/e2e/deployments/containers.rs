//! Deployments of containers. Everything runs in the Docker daemon's network namespace.

use serde_json::{Value, json};
use support::docker::{DockerDaemon, Registry};
use support::traefik::Traefik;

use super::fixtures::*;

const IMAGE: &str = "e2e/box:1";

fn start_site(docker: &DockerDaemon) -> Site {
    docker.image(IMAGE, &json!({}));
    let socket = docker.socket().to_str().expect("valid UTF-8");
    Site::start_with(&[Traefik::WATCH, Traefik::NO_THROTTLE], &["--docker-socket", socket])
}

/// Runs the script of `job` in a container.
fn container(job: Value, image: &str, port: Value) -> Value {
    // A container cannot bind the address of its node.
    let script = job["args"][1].as_str().expect("a script").replace("$MINIJOB_NODE_ADDRESS:", "");
    let args = json!(["sh", "-c", script]);
    let keys =
        json!({"command": null, "image": image, "args": args, "workdir": "/tmp", "ports": {"http": port}});
    job.routed().with(keys)
}

#[test]
fn container_is_replaced_and_rolled_back_without_a_failed_request() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let Site { cluster, traefik, .. } = &start_site(docker);
    let version = |job| container(job, IMAGE, json!({"to": 80}));
    deploy(cluster, &version(web("one", 1)));
    let load = traefik.load(HOST, "one");
    let updated = deploy(cluster, &version(web("two", 1)));
    assert_rolled_back(cluster, &version(crashing(1)));
    assert_untouched(cluster, &updated);
    assert_no_failures(load, &["one", "two"]);
    succeed(cluster, &["stop", "web"]);
}

/// The static port makes the deployment stop first.
#[test]
fn container_that_cannot_start_stops_nothing() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let Site { cluster, .. } = &start_site(docker);
    let version = |release| container(web(release, 1), IMAGE, json!({"static": 18082, "to": 80}));
    let before = deploy(cluster, &version("one"));
    for mistake in [json!({"args": ["ghost"]}), json!({"args": ["/bin/ghost"]}), json!({"user": "ghost"})] {
        let failed = assert_rolled_back(cluster, &version("two").with(mistake));
        assert!(failed["failure"]["message"].to_string().contains("ghost"), "{failed}");
        assert_untouched(cluster, &before);
    }
    // The start mounts this program.
    let mut mounted = version("three");
    let script = format!("#!/bin/sh\n{}", mounted["args"][2].as_str().expect("a script"));
    mounted["files"] = json!([{"to": "/bin/serve", "content": script, "mode": "0755"}]);
    deploy(cluster, &mounted.with(json!({"args": ["serve"]})));
    deploy(cluster, &version("four").with(json!({"user": "nobody:nogroup"})));
    succeed(cluster, &["stop", "web"]);
}

/// The static port makes the deployment stop first.
#[test]
fn image_that_cannot_be_pulled_stops_nothing() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let Site { cluster, traefik, .. } = &start_site(docker);
    let registry = Registry::start(docker, false);
    let version =
        |release, image: &str| container(web(release, 1), image, json!({"static": 18081, "to": 80}));
    let before = deploy(cluster, &version("one", IMAGE));
    let load = traefik.load(HOST, "one");

    let failed = assert_rolled_back(cluster, &version("two", &format!("{}/none:1", registry.addr())));
    assert!(failed["failure"]["message"].to_string().contains("/none:1"), "{failed}");
    assert_untouched(cluster, &before);

    let (image, _) = registry.push(docker, IMAGE, "web:2");
    drop(registry);
    assert_rolled_back(cluster, &version("two", &image).with_short_deadlines());
    assert_untouched(cluster, &before);
    assert_no_failures(load, &["one"]);
    succeed(cluster, &["stop", "web"]);
}

/// The static port makes the deployment stop first.
#[test]
fn setting_that_the_node_cannot_provide_stops_nothing() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image(IMAGE, &json!({}));
    let socket = docker.socket().to_str().expect("valid UTF-8");
    let flags = ["--docker-socket", socket, "--allow-root", "--allow-path", "/"];
    let Site { cluster, .. } = &Site::start_with(&[], &flags);
    let version = |release| container(web(release, 1), IMAGE, json!({"static": 18083, "to": 80}));
    let before = deploy(cluster, &version("one"));
    for mistake in [
        json!({"docker": {"devices": ["/dev/ghost:/dev/a"]}}),
        json!({"docker": {"runtime": "ghost"}}),
        json!({"docker": {"logging": {"driver": "ghost"}}}),
    ] {
        let failed = assert_rolled_back(cluster, &version("two").with(mistake));
        assert!(failed["failure"]["message"].to_string().contains("ghost"), "{failed}");
        assert_untouched(cluster, &before);
    }
    let info = docker.call("GET /info", &Value::Null).expect("Docker responds");
    let in_root = format!("{}/volumes/ghost", info["DockerRootDir"].as_str().expect("a path"));
    let job = format!(
        "name: bind\nimage: {IMAGE}\nargs: [sleep, '1000']\nrestart: {{attempts: 0}}\nreschedule: {{attempts: 0}}\n\
         volumes: {{new: {{path: '{in_root}', create: true}}}}\nmounts: [{{volume: new, to: /new}}]\n"
    );
    let refused = cluster.submit_with(&job, &[]);
    assert!(refused.code == 1 && refused.stderr.contains("creates no directory"), "{refused:?}");
    succeed(cluster, &["stop", "web"]);
}

#[test]
fn stacks_with_the_same_service_name_stay_apart_behind_traefik() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let Site { cluster, traefik, .. } = &start_site(docker);

    for site in ["store", "blog"] {
        let router = format!("traefik.http.routers.{site}");
        let labels = [
            "traefik.enable=true".to_owned(),
            "traefik.http.middlewares.zip.compress=true".to_owned(),
            format!("traefik.http.services.{site}.loadbalancer.server.port=80"),
            format!("{router}.rule=Host(`{site}.example`)"),
            format!("{router}-named.rule=Host(`named.{site}.example`)"),
            format!("{router}-named.service={site}"),
            format!("{router}-named.middlewares=zip@swarm"),
        ];
        let script = format!("echo {site} >/tmp/index.html; exec busybox httpd -f -h /tmp");
        let web = json!({"image": IMAGE, "command": ["sh", "-c", script], "stop_grace_period": "100ms", "deploy": {"labels": labels}});

        std::fs::write(cluster.dir().join("stack.yml"), json!({"services": {"web": web}}).to_string())
            .expect("writable");
        succeed(cluster, &["run", "--wait", "--stack", site, "--traefik-consul", "stack.yml"]);
    }

    for site in ["blog", "store"] {
        for host in [format!("{site}.example"), format!("named.{site}.example")] {
            let load = traefik.load(&host, site);
            std::thread::sleep(QUIET_TIME / 3);
            assert_no_failures(load, &[site]);
        }
    }
    for site in ["store", "blog"] {
        succeed(cluster, &["stop", site]);
    }
}
