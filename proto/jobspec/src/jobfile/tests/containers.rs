//! Tests of container tasks.

use std::time::Duration;

use proto::model::{Container, Healthcheck, Job, Network, Port, Protocol, Pull, Rlimit, Task, VolumeSource};

use super::super::{brief, explain, parse};

fn job(text: &str) -> Job {
    parse("job.yml", text).unwrap_or_else(|errors| panic!("{text}\n{errors}")).remove(0)
}

#[test]
fn omitted_settings_default_to_the_image() {
    let job = job("name: web\nimage: nginx:1.25\n");
    let task = &job.groups["web"].tasks["web"];
    assert_eq!(**task, Task::from_container(Container::new("nginx:1.25")));
    assert_eq!((task.stop_signal, task.command()), (Task::STOP_SIGNAL_OF_IMAGE, None));
    assert_eq!(brief(&job), "name: web\nimage: nginx:1.25\n");
    assert_eq!(explain(&job).matches("from the image").count(), 5, "{}", explain(&job));
}

#[test]
fn docker_settings_are_parsed() {
    let job = job("
name: shop
volumes: {data: {docker: shop_data}}
ports: {http: {static: 8080, to: 80, protocol: both, address: '::1'}}
image: registry.local:5000/shop:1.4
entrypoint: [/bin/shop]
args: [--port, '${port.http}']
user: 1000:1000
workdir: /srv
stop_signal: QUIT
mounts: [{volume: data, to: /data}]
files: [{to: /etc/shop.conf, content: x}]
docker:
  network: shared
  pull: always
  cap_add: [CAP_NET_ADMIN]
  shm_size: 1MiB
  init: false
  ulimits: {nofile: {soft: 5, hard: unlimited}}
  healthcheck: {test: curl localhost, interval: 5s}
");
    let (group, task) = (&job.groups["shop"], &job.groups["shop"].tasks["shop"]);
    let port =
        Port { number: Some(8080), to: Some(80), protocol: Protocol::Both, address: "::1".parse().ok() };
    assert_eq!(group.published_by("shop").collect::<Vec<_>>(), [("http", &port)]);
    assert_eq!(group.volumes["data"].source, VolumeSource::Docker("shop_data".into()));
    assert_eq!(
        (task.args.len(), task.user.as_deref(), task.workdir.as_deref()),
        (2, Some("1000:1000"), Some("/srv"))
    );
    let container = task.container().expect("a container task");
    assert_eq!((container.network, container.pull, container.init), (Network::Shared, Pull::Always, false));
    assert_eq!(
        (container.cap_add.as_slice(), container.shm_bytes),
        (&["net_admin".to_owned()][..], Some(1 << 20))
    );
    assert_eq!(container.ulimits["nofile"], Rlimit { soft: Some(5), hard: None });
    let check = Healthcheck {
        test: vec!["CMD-SHELL".into(), "curl localhost".into()],
        interval: Some(Duration::from_secs(5)),
        ..Healthcheck::default()
    };
    assert_eq!(container.healthcheck, Some(check));
}

#[test]
fn port_listener_is_explicit_or_the_only_main_task() {
    let listener = |more: &str| {
        let text = format!("name: a\nports: {{http: {{}}}}\ntasks:\n{more}");
        job(&text).groups["a"].listener("http").map(str::to_owned)
    };
    assert_eq!(listener("  web: {image: a}\n"), Some("web".into()));
    assert_eq!(
        listener("  web: {image: a}\n  init: {image: a, lifecycle: {hook: prestart}}\n"),
        Some("web".into())
    );
    assert_eq!(listener("  web: {image: a}\n  db: {image: a, docker: {ports: [http]}}\n"), Some("db".into()));
    assert_eq!(
        listener("  web: {image: a}\n  db: {command: b}\n"),
        None,
        "no container is assumed to listen next to a process"
    );
    let shared = "docker: {network: shared}";
    assert_eq!(
        listener(&format!("  web: {{image: a, {shared}}}\n  db: {{image: a, {shared}}}\n")),
        Some("db".into()),
        "the containers share one address"
    );
}
