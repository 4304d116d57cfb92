//! Containers that somebody else has started are found in Consul as Registrator would announce them, and who takes its place moves nothing.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::command::bare;
use support::consul::Consul;
use support::daemon::Daemon;
use support::docker::Engine;
use support::wait::{SOON, until};

const IMAGE: &str = "story/adopted:1";
/// Of documentation (RFC 5737): nobody is there.
const ADDRESS: &str = "192.0.2.7";

/// All share an engine, and see each other's containers.
static TURN: Mutex<()> = Mutex::new(());

/// What somebody else has running: an engine, a container in it, and a Consul that Registrator has told of it.
struct Machine {
    engine: &'static Engine,
    consul: Consul,
    host: String,
    /// The agent's file, in a directory that lasts as long.
    file: PathBuf,
    dir: tempfile::TempDir,
}

impl Machine {
    fn with_registrator() -> Self {
        let engine = Engine::shared();
        engine.image(IMAGE, &json!({}));
        let host =
            nix::unistd::gethostname().expect("it has a name").into_string().expect("plain characters");
        let dir = tempfile::tempdir().expect("a directory");
        let (file, consul) = (dir.path().join("agent.yml"), Consul::start());
        let text = format!(
            "registries: {{consul: {{address: {}}}}}\ndocker: {{socket: {}}}\nadopt: {{containers: true, ip: {ADDRESS}, resync: 5s}}\n",
            consul.addr(),
            engine.socket().display(),
        );
        std::fs::write(&file, text).expect("ours");
        Self { engine, consul, host, file, dir }
    }

    /// Starts a container that publishes port 80.
    fn run(&self, name: &str, port: u16, env: &[&str]) {
        let body = json!({
            "Image": IMAGE,
            "Cmd": ["sleep", "1000"],
            "Env": env,
            "Labels": {"SERVICE_TAGS": "a,b"},
            "ExposedPorts": {"80/tcp": {}},
            "HostConfig": {"PortBindings": {"80/tcp": [{"HostPort": port.to_string()}]}},
        });
        self.engine.call(&format!("POST /containers/create?name={name}"), &body).expect("it is made");
        self.engine.call(&format!("POST /containers/{name}/start"), &Value::Null).expect("it starts");
    }

    fn remove(&self, name: &str) {
        self.engine.call(&format!("DELETE /containers/{name}?force=1"), &Value::Null).expect("it was there");
    }

    /// Registers a service as Registrator's code does.
    fn register(&self, id: &str, name: &str, port: u16, meta: &Value) {
        let body = json!({
            "ID": id, "Name": name, "Tags": ["b", "a"], "Port": port, "Address": ADDRESS, "Meta": meta,
            "Check": {"TTL": "1h", "Status": "passing"},
        });
        self.consul.put("/v1/agent/service/register", &body).expect("it is taken");
    }

    fn id(&self, container: &str) -> String {
        format!("{}:{container}:80", self.host)
    }

    fn ids(&self) -> Result<Vec<String>, String> {
        let services = self.consul.get("/v1/agent/services")?;
        let ids = services.as_object().into_iter().flat_map(|all| all.keys().cloned());
        Ok(ids.filter(|id| !id.starts_with("_minijob")).collect())
    }

    fn wait_ids(&self, what: &str, expected: &[String]) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        until(SOON, what, || {
            let mut ids = self.ids()?;
            ids.sort_unstable();
            if ids == expected { Ok(()) } else { Err(format!("{ids:?}, not {expected:?}")) }
        });
    }

    /// Returns when Consul's entry of a service was last changed.
    fn changed(&self, service: &str) -> Value {
        let found = self.consul.get(&format!("/v1/health/service/{service}")).expect("it answers");
        found[0]["Service"]["ModifyIndex"].clone()
    }
}

/// Promise: an agent in Registrator's place leaves right entries alone, mends wrong ones, removes what dangles, and touches nobody else's.
#[test]
fn who_takes_registrators_place_moves_nothing_that_is_right() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let _inside = Engine::shared().enter();
    let machine = Machine::with_registrator();
    let ids = ["adopted-web", "adopted-new", "adopted-gone"].map(|name| machine.id(name));
    let [web, new, gone] = &ids;
    machine.run("adopted-web", 18180, &["SERVICE_NAME=web", "SERVICE_REGION=us2"]);
    machine.run(
        "adopted-new",
        18181,
        &["SERVICE_NAME=new", "SERVICE_CHECK_TCP=true", "SERVICE_CHECK_INTERVAL=1s"],
    );
    machine.run("adopted-own", 18082, &["SERVICE_NAME=own", "SERVICE_ID=mine"]);
    machine.register(web, "web", 18180, &json!({"region": "us2"}));
    machine.register(gone, "web", 18079, &json!({}));
    machine.register("mine", "own", 18082, &json!({}));
    for foreign in ["theirs", "elsewhere:web:80"] {
        machine.register(foreign, "web", 1, &json!({}));
    }

    let config = machine.file.to_str().expect("plain characters");
    let answer = bare(&["adopt", "--dry-run", "--json", "--config", config]).output().expect("it runs");
    let document: Value = serde_json::from_slice(&answer.stdout).unwrap_or_else(|_| panic!("{answer:?}"));
    let items = document["items"].as_array().expect("a list");
    let told: Vec<_> = items.iter().map(|item| (item["id"].as_str(), item["change"].as_str())).collect();
    let expected = [(new.as_str(), "new"), (gone, "dangling"), ("mine", "same"), (web, "same")];
    assert_eq!(told, expected.map(|(id, change)| (Some(id), Some(change))));

    let before = machine.changed("own");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--config", config]);
    let foreign = ["theirs", "elsewhere:web:80"].map(str::to_owned);
    let all = |own: &[&str]| [foreign.to_vec(), own.iter().map(|id| (*id).to_owned()).collect()].concat();
    machine.wait_ids("the truth is shown", &all(&[web, new, "mine"]));
    assert_eq!(machine.changed("own"), before, "what was right was not touched");
    // Consul's agent knows it at once, its catalog a moment later.
    let found = until(SOON, "the catalog has it", || {
        let found = machine.consul.get("/v1/health/service/new")?;
        if found[0].is_null() { Err("it is not there".to_owned()) } else { Ok(found) }
    });
    let service = &found[0]["Service"];
    assert_eq!((&service["Address"], &service["Port"]), (&ADDRESS.into(), &18181.into()), "{found}");
    assert_eq!(service["Tags"], json!(["b", "a"]), "in Registrator's order");
    assert_eq!(
        found[0]["Checks"].as_array().map(Vec::len),
        Some(2),
        "the node's own, and one that Consul makes"
    );

    machine.engine.call("POST /containers/adopted-web/kill", &Value::Null).expect("it ran");
    machine.remove("adopted-own");
    machine.wait_ids("who is dead is not found any more", &all(&[new]));
    machine.engine.call("POST /containers/adopted-web/start", &Value::Null).expect("it starts again");
    machine.wait_ids("and is again when it runs", &all(&[web, new]));
    cluster.kill_agent(0);
    machine.wait_ids("containers do without the agent, and so do their entries", &all(&[web, new]));
    machine.remove("adopted-web");
    machine.remove("adopted-new");
}

/// Promise: the same without servers, in the place of Registrator alone.
#[test]
fn an_agent_announces_containers_without_servers() {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let _inside = Engine::shared().enter();
    let machine = Machine::with_registrator();
    machine.run("alone-web", 18090, &["SERVICE_NAME=web"]);
    let (data, config) = (machine.dir.path().join("data"), machine.file.to_str().expect("plain characters"));
    let data = data.to_str().expect("plain characters");
    let agent = Daemon::spawn(bare(&["agent", "--standalone", "--config", config, "--data-dir", data]));
    machine.wait_ids("it is announced", &[machine.id("alone-web")]);
    machine.remove("alone-web");
    machine.wait_ids("and taken out", &[]);
    agent.kill(Signal::SIGTERM);
}
