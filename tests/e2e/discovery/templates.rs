//! Files that are made on the node say what is true, and whoever reads them is told: against a real Consul, and with a real nginx.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use support::cluster::{Cluster, live};
use support::consul::Consul;
use support::wait::{SOON, until};

/// A cluster of one node that announces, and whose templates may ask.
fn announcing(consul: &Consul) -> Cluster {
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--consul", &consul.addr()]);
    cluster.wait_for_nodes(1);
    cluster
}

/// A folder that tasks may write to.
fn open_folder(cluster: &Cluster) -> std::path::PathBuf {
    let dir = cluster.dir().join("seen");
    std::fs::create_dir(&dir).expect("ours");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    dir
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The ports of what runs of a job, in order.
fn ports(cluster: &Cluster, job: &str) -> Result<Vec<String>, String> {
    let status = cluster.status(job)?;
    let mut ports: Vec<String> = live(&status).map(|alloc| alloc["ports"]["http"].to_string()).collect();
    ports.sort_unstable();
    Ok(ports)
}

const WEB: &str = "name: web
count: 2
command: /bin/sleep
args: ['1000']
ports: {http: {}}
resources: {cpu: 1m, memory: 1MiB, memory_limit: none}
services: [{checks: [{script: ['true'], interval: 1s}]}]
";

/// Promise: a file names every place of a service before its task starts, changes with them, and the task is told by its signal.
#[test]
fn a_file_follows_a_service_and_its_task_is_told() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let seen = open_folder(&cluster).join("upstreams");
    cluster.submit(WEB);
    until(SOON, "both are found", || match consul.passing("web")?.len() {
        2 => Ok(()),
        count => Err(format!("{count} of 2")),
    });
    cluster.submit(&format!(
        "name: proxy
command: /bin/sh
args: [-c, 'trap \"cp upstreams {seen}\" HUP; cp upstreams {seen}; while :; do sleep 0.1; done']
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
templates:
  - to: upstreams
    content: |
      {{% for one in service(\"web\") %}}
      {{{{ one.port }}}}
      {{% endfor %}}
      on {{{{ node.address }}}}
    on_change: {{signal: SIGHUP}}
    quiet: 100ms
",
        seen = seen.display()
    ));
    let says = |what: &str, count: usize| {
        until(SOON, what, || {
            let (mut ports, text) = (ports(&cluster, "web")?, read(&seen));
            let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
            let last = lines.pop().unwrap_or_default();
            lines.sort_unstable();
            ports.sort_unstable();
            match lines == ports && ports.len() == count && last == "on 127.0.0.1" {
                true => Ok(()),
                false => Err(format!("{ports:?}, and the task read {text:?}")),
            }
        });
    };
    says("it began with both", 2);
    let before = cluster.status("proxy").expect("it runs");
    assert_eq!(cluster.run(&["scale", "web", "4"]).code, 0);
    says("it is told of two more", 4);
    assert_eq!(cluster.run(&["scale", "web", "1"]).code, 0);
    says("and of those that went", 1);
    let after = cluster.status("proxy").expect("it runs");
    let pid = |status: &Value| status["allocs"][0]["tasks"][0]["pid"].clone();
    assert_eq!(pid(&before), pid(&after), "it runs on");
}

/// Promise: what is only read at the start is replaced one by one, each when the other is well; and a missing key is said.
#[test]
fn what_reads_its_file_only_once_is_replaced_one_after_another() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let dir = open_folder(&cluster);
    let file = format!(
        "name: shop
count: 2
command: /bin/sh
args: [-c, 'cat color > {dir}/$MINIJOB_ALLOC_INDEX; sleep 1000']
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
restart: {{attempts: -1, delay: 500ms, backoff: constant}}
templates: [{{to: color, content: '{{{{ key(\"shop/color\") }}}}', quiet: 100ms}}]
",
        dir = dir.display()
    );
    cluster.submit(&file);
    until(SOON, "it says what it lacks", || {
        let why = cluster.run(&["why", "shop"]).stdout;
        if why.contains("there is no key `shop/color`") { Ok(()) } else { Err(why) }
    });
    consul.put_key("shop/color", "red");
    let colors = || [read(&dir.join("0")), read(&dir.join("1"))];
    let is = |color: &str| if colors() == [color, color] { Ok(()) } else { Err(format!("{:?}", colors())) };
    until(SOON, "both have begun with it", || is("red"));
    cluster.wait_job("shop", "both are healthy", |job| {
        live(job).filter(|one| one["healthy"] == true).count() == 2
    });

    consul.put_key("shop/color", "blue");
    let begun = Instant::now();
    let mut fewest = 2;
    while is("blue").is_err() {
        assert!(begun.elapsed() < SOON, "{:?}; {}", colors(), cluster.run(&["status", "shop"]).stdout);
        let status = cluster.status("shop").expect("it runs");
        fewest = fewest.min(live(&status).filter(|alloc| alloc["healthy"] == true).count());
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(fewest, 1, "one at a time");
    let events = cluster.run(&["events", "shop"]).stdout;
    assert!(events.contains("what its templates say has changed"), "{events}");
}

/// Promise: an nginx whose upstreams are a template loses no request while all that is behind it is replaced.
#[test]
fn an_nginx_loses_no_request_while_what_is_behind_it_is_replaced() {
    let consul = Consul::start();
    let cluster = announcing(&consul);
    let example = support::paths::repository().join("examples/nginx.yml");
    let answer = cluster.run(&["run", example.to_str().expect("plain characters")]);
    assert_eq!(answer.code, 0, "{answer:?}");
    let port = cluster.status("proxy").expect("it runs")["allocs"][0]["ports"]["http"].clone();
    let url = format!("http://127.0.0.1:{port}/");
    let get = || {
        let asked = Command::new("curl").args(["-s", "-m", "10", "-w", "%{http_code}", &url]).output();
        String::from_utf8_lossy(&asked.expect("there is curl").stdout).into_owned()
    };
    until(SOON, "it answers", || match get() {
        text if text.ends_with("200") => Ok(()),
        text => Err(text),
    });
    let before = ports(&cluster, "hello").expect("they run");
    assert_eq!(cluster.run(&["restart", "hello"]).code, 0);
    let (begun, mut asked) = (Instant::now(), 0);
    let is_replaced = || {
        let status = cluster.status("hello").expect("they run");
        let now = ports(&cluster, "hello").expect("they run");
        now.len() == 2
            && before.iter().all(|port| !now.contains(port))
            && live(&status).all(|one| one["healthy"] == true)
    };
    while !is_replaced() {
        assert!(begun.elapsed() < 2 * SOON, "{}", cluster.run(&["status", "hello"]).stdout);
        for _ in 0..10 {
            let text = get();
            assert!(text.ends_with("200"), "request {asked}: {text}");
            asked += 1;
        }
    }
    assert!(asked > 50, "{asked} requests");
}
