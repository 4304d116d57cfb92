//! A real Consul agent that keeps its data across restarts and ends with its test.

use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::docker::http;
use crate::wait::until;

/// Time allowed for Consul to elect a leader and respond on a loaded host.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A Consul process. By default it is a single server that also acts as the local agent.
pub struct Consul {
    dir: tempfile::TempDir,
    /// The HTTP, server RPC, gossip and HTTPS ports.
    ports: [u16; 4],
    /// Whether TLS and default-deny ACLs are enabled.
    is_secured: bool,
    topology: Topology,
    /// The address on which the HTTP API listens.
    listen: &'static str,
    daemon: Option<Daemon>,
}

/// The role of a Consul agent in its cluster.
#[derive(Clone)]
enum Topology {
    /// The only server.
    SingleServer,
    /// A client agent that joins the server with this gossip port.
    Client(u16),
    /// One of three servers: its index, and the gossip ports of the earlier ones.
    ClusterMember(usize, Vec<u16>),
}

/// The ACL management token, which has all permissions.
const MASTER: &str = "7f9c2ba4-e88f-4a1d-9c8a-1d7b6c3e5a10";
/// The management token as an HTTP header.
const TOKEN: &str = "X-Consul-Token: 7f9c2ba4-e88f-4a1d-9c8a-1d7b6c3e5a10";

impl Consul {
    /// Starts a single server and waits until it responds.
    ///
    /// # Panics
    /// If Consul is not installed. The message explains how to fetch it.
    #[must_use]
    pub fn start() -> Self {
        Self::start_as(false, Topology::SingleServer)
    }

    /// Prepares a single server that containers can reach, for [`Consul::launch`]. It listens on all addresses,
    /// so it must be launched in the network namespace of a test's Docker daemon.
    #[must_use]
    pub fn for_containers() -> Self {
        let mut consul = Self::prepare(false, Topology::SingleServer);
        consul.listen = "0.0.0.0";
        consul
    }

    /// Starts a client agent that joins `server`, as if on another host.
    ///
    /// # Panics
    /// See [`Consul::start`].
    #[must_use]
    pub fn start_client(server: &Self) -> Self {
        Self::start_as(false, Topology::Client(server.ports[2]))
    }

    /// Starts a server with TLS and default-deny ACLs. The certificate is `cert.pem` in its data directory.
    ///
    /// # Panics
    /// See [`Consul::start`].
    #[must_use]
    pub fn start_secured() -> Self {
        Self::start_as(true, Topology::SingleServer)
    }

    /// Starts three servers in one datacenter, each secured as in [`Consul::start_secured`].
    ///
    /// # Panics
    /// See [`Consul::start`].
    #[must_use]
    pub fn start_three_secured() -> [Self; 3] {
        let mut gossip = Vec::new();
        let all = [0, 1, 2].map(|number| {
            let mut server = Self::prepare(true, Topology::ClusterMember(number, gossip.clone()));
            gossip.push(server.ports[2]);
            server.spawn();

            // The next server must be able to join this one, and must not choose its ports.
            until(STARTUP_TIMEOUT, "Consul listens", || server.get("/v1/status/leader"));
            server
        });
        all.iter().for_each(Self::wait);
        all
    }

    fn start_as(is_secured: bool, topology: Topology) -> Self {
        let mut consul = Self::prepare(is_secured, topology);
        consul.launch();
        consul
    }

    fn prepare(is_secured: bool, topology: Topology) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-consul-").tempdir().expect("a directory");
        let free = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let ports = free.map(|listener| listener.local_addr().expect("it is bound").port());
        if is_secured {
            let certified =
                rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
            std::fs::write(dir.path().join("cert.pem"), certified.cert.pem()).expect("write the certificate");
            std::fs::write(dir.path().join("key.pem"), certified.signing_key.serialize_pem())
                .expect("write the key");
        }
        Self { dir, ports, is_secured, topology, listen: "127.0.0.1", daemon: None }
    }

    /// Starts Consul on its existing data and waits until it responds.
    ///
    /// # Panics
    /// If Consul does not respond in time. The message includes its log.
    pub fn launch(&mut self) {
        self.spawn();
        self.wait();
    }

    fn spawn(&mut self) {
        let program = crate::paths::peer("consul");
        let [http, server, gossip, https] = self.ports;
        let dir = self.dir.path().display();
        let secured = format!(
            "\ncert_file = \"{dir}/cert.pem\"\nkey_file = \"{dir}/key.pem\"\n\
             acl {{ enabled = true default_policy = \"deny\" tokens {{ master = \"{MASTER}\" agent = \"{MASTER}\" }} }}"
        );
        let (secured, https) =
            if self.is_secured { (secured, i32::from(https)) } else { (String::new(), -1) };
        let join = |ports: &[u16]| {
            let all: Vec<String> = ports.iter().map(|port| format!("\"127.0.0.1:{port}\"")).collect();
            format!("retry_join = [{}]", all.join(", "))
        };
        let role = match &self.topology {
            Topology::SingleServer => "server = true\nbootstrap_expect = 1".to_owned(),
            Topology::Client(port) => join(&[*port]),
            Topology::ClusterMember(_, earlier) => {
                format!("server = true\nbootstrap_expect = 3\n{}", join(earlier))
            }
        };
        let name = self.name();
        let config = format!(
            "{role}\nperformance {{ raft_multiplier = 1 }}\n\
             ports {{ http = {http}, https = {https}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1 }}{secured}"
        );
        // `--pdeathsig` kills the process when this thread exits for any reason.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).arg("agent").arg("-data-dir").arg(self.dir.path());
        command.args(["-bind", "127.0.0.1", "-client", self.listen, "-node", &name, "-disable-host-node-id"]);
        command.args(["-log-level", "warn", "-hcl", &config]);
        self.daemon = Some(Daemon::spawn(command));
    }

    fn name(&self) -> String {
        match &self.topology {
            Topology::SingleServer => "here".to_owned(),
            Topology::Client(_) => format!("client-{}", self.ports[2]),
            Topology::ClusterMember(number, _) => format!("server-{number}"),
        }
    }

    fn wait(&self) {
        let name = self.name();
        until(STARTUP_TIMEOUT, "Consul answers", || {
            let logs = || self.daemon.as_ref().map(Daemon::logs).unwrap_or_default();
            let leader = self.get("/v1/status/leader").map_err(|error| format!("{error}; {}", logs()))?;
            let nodes = self.get("/v1/catalog/nodes")?;
            let is_there =
                nodes.as_array().is_some_and(|all| all.iter().any(|node| node["Node"] == name.as_str()));
            if leader != "" && is_there { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    pub fn kill(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }

    /// Returns the HTTP address as `host:port`.
    #[must_use]
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Returns the HTTPS address as `host:port`.
    #[must_use]
    pub fn secured_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports[3])
    }

    /// Returns the server RPC port.
    #[must_use]
    pub const fn server_port(&self) -> u16 {
        self.ports[1]
    }

    /// Returns the path of the self-signed certificate, which also serves as the CA.
    #[must_use]
    pub fn certificate(&self) -> std::path::PathBuf {
        self.dir.path().join("cert.pem")
    }

    /// Creates an ACL token with the given policy rules.
    ///
    /// # Panics
    /// If Consul does not respond.
    #[must_use]
    pub fn token(&self, rules: &str) -> String {
        let policy = serde_json::json!({"Name": "minijob", "Rules": rules});
        // With several servers, the ACL system becomes ready shortly after the leader election.
        until(STARTUP_TIMEOUT, "Consul accepts the policy", || self.put("/v1/acl/policy", &policy));
        let token = serde_json::json!({"Policies": [{"Name": "minijob"}]});
        let created = self.call("PUT /v1/acl/token", &token).expect("create the token");
        let created: Value = serde_json::from_slice(&created).expect("a document");
        created["SecretID"].as_str().expect("the token has a secret").to_owned()
    }

    /// Reads a JSON document, such as `/v1/agent/services`.
    ///
    /// # Errors
    /// If the request fails or the response is not JSON.
    pub fn get(&self, path: &str) -> Result<Value, String> {
        let response = self.call(&format!("GET {path}"), &Value::Null)?;
        serde_json::from_slice(&response).map_err(|error| error.to_string())
    }

    /// Sends a PUT request and discards the response body.
    ///
    /// # Errors
    /// If the request fails.
    pub fn put(&self, path: &str, body: &Value) -> Result<(), String> {
        self.call(&format!("PUT {path}"), body).map(drop)
    }

    /// Writes a value to the KV store.
    ///
    /// # Panics
    /// If the request fails.
    pub fn put_key(&self, key: &str, text: &str) {
        let stream = TcpStream::connect(self.addr()).expect("connect to Consul");
        http::call(stream, &format!("PUT /v1/kv/{key}"), &[TOKEN], text.as_bytes()).expect("write the key");
    }

    fn call(&self, request: &str, body: &Value) -> Result<Vec<u8>, String> {
        let stream = TcpStream::connect(self.addr()).map_err(|error| error.to_string())?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::call(stream, request, &[TOKEN], body.as_bytes())
    }

    /// Returns the instances of a service that pass their health checks.
    ///
    /// # Errors
    /// If the request fails.
    pub fn passing(&self, service: &str) -> Result<Vec<Value>, String> {
        let found = self.get(&format!("/v1/health/service/{service}?passing"))?;
        Ok(found.as_array().cloned().unwrap_or_default())
    }

    /// Returns the sorted service names of all instances registered with this agent, regardless of health. A
    /// name appears once per instance.
    ///
    /// # Errors
    /// If the request fails.
    pub fn names(&self) -> Result<Vec<String>, String> {
        let services = self.get("/v1/agent/services")?;
        let services = services.as_object().into_iter().flat_map(|services| services.values());
        let mut names: Vec<String> =
            services.filter_map(|service| Some(service["Service"].as_str()?.to_owned())).collect();
        names.sort_unstable();
        Ok(names)
    }
}

impl Drop for Consul {
    fn drop(&mut self) {
        self.kill();
    }
}
