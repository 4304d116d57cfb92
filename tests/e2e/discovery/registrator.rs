//! Registrator mode: the agent registers unmanaged containers in Consul as Registrator does, so it can
//! replace Registrator without disruption.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::command::clean_command;
use support::consul::Consul;
use support::daemon::Daemon;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

const IMAGE: &str = "e2e/unmanaged:1";
/// An unreachable documentation address (RFC 5737).
const ADDRESS: &str = "192.0.2.7";

/// Serializes the tests, because they share a Docker daemon and would see each other's containers.
static SERIAL: Mutex<()> = Mutex::new(());

/// A host with a Docker daemon and a Consul, as Registrator would use them.
struct Host {
    engine: &'static DockerDaemon,
    consul: Consul,
    hostname: String,
    /// The agent's configuration file, inside `dir`.
    file: PathBuf,
    dir: tempfile::TempDir,
}

impl Host {
    fn with_registrator() -> Self {
        let engine = DockerDaemon::shared();
        engine.image(IMAGE, &json!({}));
        let hostname =
            nix::unistd::gethostname().expect("get the hostname").into_string().expect("valid UTF-8");
        let dir = tempfile::tempdir().expect("a directory");
        let (file, consul) = (dir.path().join("agent.yml"), Consul::start());
        let text = format!(
            "registries: {{consul: {{address: {}}}}}\ndocker: {{socket: {}}}\nregistrator: {{containers: true, ip: {ADDRESS}, resync: 5s}}\n",
            consul.addr(),
            engine.socket().display(),
        );
        std::fs::write(&file, text).expect("write the file");
        Self { engine, consul, hostname, file, dir }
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
        self.engine
            .call(&format!("POST /containers/create?name={name}"), &body)
            .expect("create the container");
        self.engine
            .call(&format!("POST /containers/{name}/start"), &Value::Null)
            .expect("start the container");
    }

    fn remove(&self, name: &str) {
        self.engine
            .call(&format!("DELETE /containers/{name}?force=1"), &Value::Null)
            .expect("remove the container");
    }

    /// Registers a service as Registrator does.
    fn register(&self, id: &str, name: &str, port: u16, meta: &Value) {
        let body = json!({
            "ID": id, "Name": name, "Tags": ["b", "a"], "Port": port, "Address": ADDRESS, "Meta": meta,
            "Check": {"TTL": "1h", "Status": "passing"},
        });
        self.consul.put("/v1/agent/service/register", &body).expect("Consul accepts the service");
    }

    fn id(&self, container: &str) -> String {
        format!("{}:{container}:80", self.hostname)
    }

    fn ids(&self) -> Result<Vec<String>, String> {
        let services = self.consul.get("/v1/agent/services")?;
        let ids = services.as_object().into_iter().flat_map(|all| all.keys().cloned());
        Ok(ids.filter(|id| !id.starts_with("_minijob")).collect())
    }

    fn wait_ids(&self, description: &str, expected: &[String]) {
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        until(DEFAULT_TIMEOUT, description, || {
            let mut ids = self.ids()?;
            ids.sort_unstable();
            if ids == expected { Ok(()) } else { Err(format!("{ids:?}, not {expected:?}")) }
        });
    }

    /// Returns the `ModifyIndex` of a service in Consul.
    fn modify_index(&self, service: &str) -> Value {
        let found = self.consul.get(&format!("/v1/health/service/{service}")).expect("Consul responds");
        found[0]["Service"]["ModifyIndex"].clone()
    }
}

/// An agent that replaces Registrator keeps correct entries, adds missing ones, removes dangling ones and
/// ignores third-party entries.
#[test]
fn replacing_registrator_keeps_correct_entries() {
    let _guard = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let _netns = DockerDaemon::shared().enter();
    let host = Host::with_registrator();
    let ids = ["adopted-web", "adopted-new", "adopted-gone"].map(|name| host.id(name));
    let [web, new, gone] = &ids;
    host.run("adopted-web", 18180, &["SERVICE_NAME=web", "SERVICE_REGION=us2"]);
    host.run(
        "adopted-new",
        18181,
        &["SERVICE_NAME=new", "SERVICE_CHECK_TCP=true", "SERVICE_CHECK_INTERVAL=1s"],
    );
    host.run("adopted-own", 18082, &["SERVICE_NAME=own", "SERVICE_ID=mine"]);
    host.register(web, "web", 18180, &json!({"region": "us2"}));
    host.register(gone, "web", 18079, &json!({}));
    host.register("mine", "own", 18082, &json!({}));
    for foreign in ["theirs", "elsewhere:web:80"] {
        host.register(foreign, "web", 1, &json!({}));
    }

    let config = host.file.to_str().expect("valid UTF-8");
    let result = clean_command(&["registrator", "--dry-run", "--json", "--config", config])
        .output()
        .expect("run the command");
    let document: Value = serde_json::from_slice(&result.stdout).unwrap_or_else(|_| panic!("{result:?}"));
    let items = document["items"].as_array().expect("a list");
    let changes: Vec<_> = items.iter().map(|item| (item["id"].as_str(), item["change"].as_str())).collect();
    let expected = [(new.as_str(), "new"), (gone, "dangling"), ("mine", "same"), (web, "same")];
    assert_eq!(changes, expected.map(|(id, change)| (Some(id), Some(change))));

    let before = host.modify_index("own");
    let mut cluster = Cluster::start(0);
    cluster.add_agent_with(&["--config", config]);
    let foreign = ["theirs", "elsewhere:web:80"].map(str::to_owned);
    let all = |own: &[&str]| [foreign.to_vec(), own.iter().map(|id| (*id).to_owned()).collect()].concat();
    host.wait_ids("Consul matches the running containers", &all(&[web, new, "mine"]));
    assert_eq!(host.modify_index("own"), before, "a correct entry must not be rewritten");
    // The Consul agent has the service immediately, but the catalog lags briefly.
    let found = until(DEFAULT_TIMEOUT, "the catalog has the service", || {
        let found = host.consul.get("/v1/health/service/new")?;
        if found[0].is_null() { Err("service not found".to_owned()) } else { Ok(found) }
    });
    let service = &found[0]["Service"];
    assert_eq!((&service["Address"], &service["Port"]), (&ADDRESS.into(), &18181.into()), "{found}");
    assert_eq!(service["Tags"], json!(["b", "a"]), "in Registrator's order");
    assert_eq!(
        found[0]["Checks"].as_array().map(Vec::len),
        Some(2),
        "expected the node check and the TCP check"
    );

    host.engine.call("POST /containers/adopted-web/kill", &Value::Null).expect("kill the container");
    host.remove("adopted-own");
    host.wait_ids("dead containers are deregistered", &all(&[new]));
    host.engine.call("POST /containers/adopted-web/start", &Value::Null).expect("restart the container");
    host.wait_ids("the restarted container is registered", &all(&[web, new]));
    cluster.kill_agent(0);
    host.wait_ids("registrations outlive the agent", &all(&[web, new]));
    host.remove("adopted-web");
    host.remove("adopted-new");
}

#[test]
fn standalone_agent_registers_containers() {
    let _guard = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let _netns = DockerDaemon::shared().enter();
    let host = Host::with_registrator();
    host.run("alone-web", 18090, &["SERVICE_NAME=web"]);
    let (data, config) = (host.dir.path().join("data"), host.file.to_str().expect("valid UTF-8"));
    let data = data.to_str().expect("valid UTF-8");
    let agent =
        Daemon::spawn(clean_command(&["agent", "--standalone", "--config", config, "--data-dir", data]));
    host.wait_ids("the container is registered", &[host.id("alone-web")]);
    host.remove("alone-web");
    host.wait_ids("the container is deregistered", &[]);
    agent.kill(Signal::SIGTERM);
}
