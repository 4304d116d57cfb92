//! Registries that are trees of keys show what is well, in the formats that Registrator writes, and nothing of a node that is dead.

use std::time::Duration;

use serde_json::Value;
use support::cluster::Cluster;
use support::consul::Consul;
use support::etcd::Etcd;
use support::wait::{SOON, until};
use support::zookeeper::ZooKeeper;

/// A lease is 12 s; Consul gives a session twice its time.
const GONE: Duration = Duration::from_secs(40);

/// What four trees say of services, by what they are called.
struct Trees {
    etcd: Etcd,
    consul: Consul,
}

impl Trees {
    fn file(&self) -> String {
        let (etcd, consul) = (self.etcd.addr(), self.consul.addr());
        format!(
            "registries:
  etcd: {{endpoints: [127.0.0.1:1, {etcd}], prefix: /services}}
  skydns: {{endpoints: [{etcd}], api: v2, domain: cluster.local}}
  consul_kv: {{address: {consul}, prefix: /services}}
"
        )
    }

    /// Returns the values of all keys of a service: of etcd 3, etcd 2, Consul.
    fn of(&self, service: &str) -> Result<[Vec<String>; 3], String> {
        let values = |pairs: Vec<(String, String)>, root: &str| -> Vec<String> {
            let root = format!("{root}/{service}/");
            pairs.into_iter().filter(|(key, _)| key.starts_with(&root)).map(|(_, value)| value).collect()
        };
        let found = self.consul.get(&format!("/v1/kv/services/{service}/?keys")).unwrap_or(Value::Null);
        let keys = found.as_array().cloned().unwrap_or_default();
        let keys = keys.iter().filter_map(|key| key.as_str().map(str::to_owned)).collect();
        Ok([
            values(self.etcd.keys("/services/")?, "/services"),
            values(self.etcd.old_keys()?, "/skydns/local/cluster"),
            keys,
        ])
    }

    fn wait_count(
        &self,
        at_most: Duration,
        what: &str,
        service: &str,
        counts: [usize; 3],
    ) -> [Vec<String>; 3] {
        until(at_most, what, || {
            let found = self.of(service)?;
            if found.each_ref().map(Vec::len) == counts { Ok(found) } else { Err(format!("{found:?}")) }
        })
    }
}

/// Promise: a service is a key while its checks pass, also when the first endpoint is dead; when agent and tasks are gone, the key goes by itself.
#[test]
fn keys_show_what_is_well_and_go_with_their_node() {
    let trees = Trees { etcd: Etcd::start(), consul: Consul::start() };
    let mut cluster = Cluster::start(0);
    let config = cluster.dir().join("agent.yml");
    std::fs::write(&config, trees.file()).expect("ours");
    let flags = ["--config", config.to_str().expect("plain characters")];
    cluster.add_agent_with(&flags);
    cluster.wait_for_nodes(1);
    let dir = cluster.dir().join("flags");
    std::fs::create_dir(&dir).expect("ours");
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o777)).expect("ours");
    let well = dir.join("well");
    std::fs::write(&well, "").expect("ours");
    let file = format!(
        "name: web
command: /bin/sleep
args: ['1000']
ports: {{http: {{}}}}
resources: {{cpu: 1m, memory: 1MiB, memory_limit: none}}
services: [{{checks: [{{script: [test, -e, {}], interval: 1s, failures: 1}}]}}]
",
        well.display()
    );
    cluster.submit(&file);
    let [plain, dns, _] = trees.wait_count(SOON, "it is in all of them", "web", [1, 1, 1]);
    let status = cluster.status("web").expect("it runs");
    let port = &status["allocs"][0]["ports"]["http"];
    assert_eq!(plain, [format!("127.0.0.1:{port}")]);
    assert_eq!(dns, [format!(r#"{{"host":"127.0.0.1","port":{port}}}"#)]);

    std::fs::remove_file(&well).expect("it is there");
    trees.wait_count(SOON, "what is not well is in none", "web", [0, 0, 0]);
    std::fs::write(&well, "").expect("ours");
    trees.wait_count(SOON, "and is again when it is", "web", [1, 1, 1]);

    trees.etcd.set_frozen(true);
    assert_eq!(cluster.run(&["stop", "web"]).code, 0);
    cluster.wait_ended(SOON, "web");
    cluster.submit(&file.replace("name: web", "name: next"));
    trees.etcd.set_frozen(false);
    trees.wait_count(SOON, "what ended while a registry stood still is in none", "web", [0, 0, 0]);
    trees.wait_count(SOON, "and what began meanwhile is in all", "next", [1, 1, 1]);

    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    std::thread::sleep(Duration::from_secs(15));
    trees.wait_count(SOON, "the next agent goes on", "next", [1, 1, 1]);
    cluster.kill_node(0);
    // Keys of etcd's old API live for a minute.
    trees.wait_count(GONE, "nothing of a dead node is left", "next", [0, 1, 0]);
}

/// Promise: ZooKeeper has a node for what is well, as readers of Registrator's know it; the next agent takes it over, and it goes with its machine.
#[test]
#[ignore = "needs ZooKeeper: tests/run --long peers"]
fn zookeeper_shows_what_is_well_and_nothing_of_a_dead_node() {
    let zoo = ZooKeeper::start();
    let mut cluster = Cluster::start(0);
    let config = cluster.dir().join("agent.yml");
    let text = format!(
        "registries: {{zookeeper: {{endpoints: ['127.0.0.1:1', '{}'], prefix: /a/b}}}}\n",
        zoo.addr()
    );
    std::fs::write(&config, text).expect("ours");
    let flags = ["--config", config.to_str().expect("plain characters")];
    cluster.add_agent_with(&flags);
    cluster.wait_for_nodes(1);
    let file = "command: /bin/sleep\nargs: ['1000']\nports: {http: {}}\nresources: {cpu: 1m, memory: 1MiB, memory_limit: none}\n\
                services: [{tags: [v2], checks: none}]\n";
    cluster.submit(&format!("name: web\n{file}"));
    cluster.submit(&format!("name: api\n{file}"));
    let place = |job: &str| {
        let status = cluster.status(job).expect("it runs");
        format!("/a/b/{job}/127.0.0.1:{}", status["allocs"][0]["ports"]["http"])
    };
    let (web, api) = (place("web"), place("api"));
    let wait = |at_most, what: &str, wanted: &[&String]| {
        until(at_most, what, || {
            let found = zoo.ephemeral()?;
            if found.iter().eq(wanted.iter().copied()) { Ok(()) } else { Err(format!("{found:?}")) }
        });
    };
    wait(SOON, "both are there", &[&api, &web]);
    let said: Value = serde_json::from_str(&zoo.read(&web)).expect("a document");
    assert_eq!(
        (&said["Name"], &said["IP"], &said["Tags"][0]),
        (&"web".into(), &"127.0.0.1".into(), &"v2".into())
    );
    assert_eq!(format!("/a/b/web/127.0.0.1:{}", said["PublicPort"]), web);
    assert_eq!(cluster.run(&["stop", "api"]).code, 0);
    wait(SOON, "what was stopped is not", &[&web]);

    cluster.kill_agent(0);
    cluster.start_agent_with(0, &flags);
    std::thread::sleep(Duration::from_secs(15));
    wait(SOON, "the next agent goes on", &[&web]);
    cluster.kill_node(0);
    wait(GONE, "nothing of a dead node is left", &[]);
}
