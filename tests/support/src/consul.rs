//! A real Consul agent that keeps its data across restarts and ends with its test.

use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use crate::daemon::Daemon;
use crate::docker::http;
use crate::wait::until;

/// Until it has elected itself and answers, on a machine that has much to do.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// One server of Consul, which is the agent of this machine as well.
pub struct Consul {
    dir: tempfile::TempDir,
    /// For HTTP, other servers, gossip, and HTTP with TLS.
    ports: [u16; 4],
    /// Whether nothing is allowed without a token, and TLS is spoken.
    is_secured: bool,
    /// Among which others it is.
    place: Place,
    daemon: Option<Daemon>,
}

/// What an agent of Consul is to others.
#[derive(Clone)]
enum Place {
    /// The only server.
    Alone,
    /// The agent of another machine, which belongs to the server with this gossip port.
    Beside(u16),
    /// This one of several servers, by their gossip ports.
    Among(usize, Vec<u16>),
}

/// May do everything, where anything asks for a token.
const MASTER: &str = "7f9c2ba4-e88f-4a1d-9c8a-1d7b6c3e5a10";
/// The same, as a request says it.
const TOKEN: &str = "X-Consul-Token: 7f9c2ba4-e88f-4a1d-9c8a-1d7b6c3e5a10";

impl Consul {
    /// Starts one and waits until it answers.
    ///
    /// # Panics
    /// When there is none: says how to get it.
    #[must_use]
    pub fn start() -> Self {
        Self::start_as(false, Place::Alone)
    }

    /// Starts the agent of another machine, which belongs to a server.
    ///
    /// # Panics
    /// As [`Consul::start`].
    #[must_use]
    pub fn start_beside(server: &Self) -> Self {
        Self::start_as(false, Place::Beside(server.ports[2]))
    }

    /// Starts one that speaks TLS, with a certificate in `cert.pem` of its directory, and allows nothing without a token.
    ///
    /// # Panics
    /// As [`Consul::start`].
    #[must_use]
    pub fn start_secured() -> Self {
        Self::start_as(true, Place::Alone)
    }

    /// Starts three servers of one data centre, secured as [`Consul::start_secured`] has it.
    ///
    /// # Panics
    /// As [`Consul::start`].
    #[must_use]
    pub fn start_three_secured() -> [Self; 3] {
        let mut all = [0, 1, 2].map(|number| Self::prepare(true, Place::Among(number, Vec::new())));
        let gossip: Vec<u16> = all.iter().map(|one| one.ports[2]).collect();
        for (number, one) in all.iter_mut().enumerate() {
            one.place = Place::Among(number, gossip.clone());
            one.spawn();
        }
        all.iter().for_each(Self::wait);
        all
    }

    fn start_as(is_secured: bool, place: Place) -> Self {
        let mut consul = Self::prepare(is_secured, place);
        consul.begin();
        consul
    }

    fn prepare(is_secured: bool, place: Place) -> Self {
        let dir = tempfile::Builder::new().prefix("minijob-consul-").tempdir().expect("a directory");
        let free = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let ports = free.map(|listener| listener.local_addr().expect("it is bound").port());
        if is_secured {
            let own =
                rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).expect("a certificate");
            std::fs::write(dir.path().join("cert.pem"), own.cert.pem()).expect("ours");
            std::fs::write(dir.path().join("key.pem"), own.signing_key.serialize_pem()).expect("ours");
        }
        Self { dir, ports, is_secured, place, daemon: None }
    }

    /// Starts it on the data that it had, and waits until it answers.
    ///
    /// # Panics
    /// When it does not; with what it said.
    pub fn begin(&mut self) {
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
        let role = match &self.place {
            Place::Alone => "server = true\nbootstrap_expect = 1".to_owned(),
            Place::Beside(port) => join(&[*port]),
            Place::Among(_, all) => format!("server = true\nbootstrap_expect = {}\n{}", all.len(), join(all)),
        };
        let name = self.name();
        let config = format!(
            "{role}\nperformance {{ raft_multiplier = 1 }}\n\
             ports {{ http = {http}, https = {https}, server = {server}, serf_lan = {gossip}, serf_wan = -1, dns = -1, grpc = -1 }}{secured}"
        );
        // It dies with this thread, however that ends.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).arg(program).arg("agent").arg("-data-dir").arg(self.dir.path());
        command.args(["-bind", "127.0.0.1", "-client", "127.0.0.1", "-node", &name, "-disable-host-node-id"]);
        command.args(["-log-level", "warn", "-hcl", &config]);
        self.daemon = Some(Daemon::spawn(command));
    }

    fn name(&self) -> String {
        match &self.place {
            Place::Alone => "here".to_owned(),
            Place::Beside(_) => "there".to_owned(),
            Place::Among(number, _) => format!("server-{number}"),
        }
    }

    fn wait(&self) {
        let name = self.name();
        until(ANSWERS_WITHIN, "Consul answers", || {
            let said = || self.daemon.as_ref().map(Daemon::said).unwrap_or_default();
            let leader = self.get("/v1/status/leader").map_err(|error| format!("{error}; {}", said()))?;
            let nodes = self.get("/v1/catalog/nodes")?;
            let is_there =
                nodes.as_array().is_some_and(|all| all.iter().any(|node| node["Node"] == name.as_str()));
            if leader != "" && is_there { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    /// Kills it.
    pub fn kill(&mut self) {
        if let Some(daemon) = self.daemon.take() {
            daemon.kill(Signal::SIGKILL);
        }
    }

    /// Returns where it listens, as `host:port`.
    #[must_use]
    pub fn addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Returns where it speaks TLS, as `host:port`.
    #[must_use]
    pub fn secured_addr(&self) -> String {
        format!("127.0.0.1:{}", self.ports[3])
    }

    /// Returns the port at which other servers reach it.
    #[must_use]
    pub const fn server_port(&self) -> u16 {
        self.ports[1]
    }

    /// Returns its certificate, which is its own CA.
    #[must_use]
    pub fn certificate(&self) -> std::path::PathBuf {
        self.dir.path().join("cert.pem")
    }

    /// Makes a token that may do what some rules say.
    ///
    /// # Panics
    /// When it does not answer.
    #[must_use]
    pub fn token(&self, rules: &str) -> String {
        let policy = serde_json::json!({"Name": "minijob", "Rules": rules});
        // Several servers agree on their ACLs a moment after they have elected one.
        until(ANSWERS_WITHIN, "it takes a policy", || self.put("/v1/acl/policy", &policy));
        let token = serde_json::json!({"Policies": [{"Name": "minijob"}]});
        let made = self.call("PUT /v1/acl/token", &token).expect("it is made");
        let made: Value = serde_json::from_slice(&made).expect("a document");
        made["SecretID"].as_str().expect("it has one").to_owned()
    }

    /// Reads a document, such as `/v1/agent/services`.
    ///
    /// # Errors
    /// What keeps it from being answered.
    pub fn get(&self, path: &str) -> Result<Value, String> {
        let answer = self.call(&format!("GET {path}"), &Value::Null)?;
        serde_json::from_slice(&answer).map_err(|error| error.to_string())
    }

    /// Changes something.
    ///
    /// # Errors
    /// What keeps it from being done.
    pub fn put(&self, path: &str, body: &Value) -> Result<(), String> {
        self.call(&format!("PUT {path}"), body).map(drop)
    }

    /// Gives a key a text.
    ///
    /// # Panics
    /// When it does not answer.
    pub fn put_key(&self, key: &str, text: &str) {
        let stream = TcpStream::connect(self.addr()).expect("it listens");
        http::call(stream, &format!("PUT /v1/kv/{key}"), &[TOKEN], text.as_bytes()).expect("it is written");
    }

    fn call(&self, request: &str, body: &Value) -> Result<Vec<u8>, String> {
        let stream = TcpStream::connect(self.addr()).map_err(|error| error.to_string())?;
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::call(stream, request, &[TOKEN], body.as_bytes())
    }

    /// Returns what others find who ask for a service: all that passes its checks.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn passing(&self, service: &str) -> Result<Vec<Value>, String> {
        let found = self.get(&format!("/v1/health/service/{service}?passing"))?;
        Ok(found.as_array().cloned().unwrap_or_default())
    }

    /// Returns the names of all services, whether they pass or not, each as often as it is there.
    ///
    /// # Errors
    /// When it does not answer.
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
