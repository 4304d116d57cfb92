//! A host with its own Docker daemon, on which either docker-compose or minijob runs Compose projects.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::Cluster;
use support::command::CommandOutput;
use support::docker::DockerDaemon;
use support::wait::until;

/// Includes the backoff of a restart on a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Defines the anchor `*b` for all files. Process 1 ignores SIGTERM, so the grace period is short.
const PREAMBLE: &str = "x-b: &b {image: box:1, pull_policy: never, stop_grace_period: 1s}\n";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tool {
    Compose,
    Minijob,
}

pub struct Host<'d> {
    pub tool: Tool,
    pub docker: &'d DockerDaemon,
    pub dir: PathBuf,
    pub cluster: Cluster,
    /// The ID and start time of each service's first container at the last snapshot.
    instances: BTreeMap<String, (Value, Value)>,
    snapshots: Vec<(String, Value)>,
}

/// Runs a scenario under both tools at the same time. It must pass under both, and record equal snapshots.
pub fn compare(scenario: fn(&mut Host<'_>)) {
    let [expected, actual] = std::thread::scope(|scope| {
        let spawn = |tool: Tool| {
            let thread = std::thread::Builder::new().name(format!("{tool:?}"));
            thread.spawn_scoped(scope, move || run(tool, scenario)).expect("a thread")
        };
        [Tool::Compose, Tool::Minijob].map(spawn).map(|thread| thread.join())
    });
    let (expected, actual) = (expected.expect("docker-compose passes"), actual.expect("minijob passes"));
    for (actual, expected) in actual.iter().zip(&expected) {
        assert_eq!(actual, expected, "minijob (left) differs from docker-compose (right)");
    }
    assert_eq!(actual.len(), expected.len());
}

/// Runs a scenario on a new host, and returns its snapshots.
pub fn run(tool: Tool, scenario: impl FnOnce(&mut Host<'_>)) -> Vec<(String, Value)> {
    let docker = DockerDaemon::start(&[]);
    let _netns = docker.enter();
    docker.image("box:1", &json!({}));
    docker.image("with-volume:1", &json!({ "Volumes": { "/data": {} } }));
    let cluster = Cluster::start_with_long_timeout(0);
    let dir = cluster.dir().join("projects");
    let mut host =
        Host { tool, docker: &docker, dir, cluster, instances: BTreeMap::new(), snapshots: Vec::new() };
    host.cluster.add_agent_with(&host.agent_flags().each_ref().map(String::as_str));
    host.cluster.wait_for_nodes(1);
    scenario(&mut host);
    std::mem::take(&mut host.snapshots)
}

impl Host<'_> {
    fn agent_flags(&self) -> [String; 2] {
        let (socket, traefik) = (self.docker.socket().display(), support::paths::peer("traefik"));
        let allowed = format!("--allow-path={},{socket},{}", self.dir.display(), traefik.display());
        [format!("--docker-socket={socket}"), allowed]
    }

    /// Kills the agent and starts it again.
    pub fn restart_agent(&mut self) {
        self.cluster.kill_agent(0);
        self.cluster.start_agent_with(0, &self.agent_flags().each_ref().map(String::as_str));
    }

    /// Writes a file by replacing it, as editors and certificate tools do.
    pub fn write(&self, path: &str, text: &str) {
        let (path, temporary) = (self.dir.join(path), self.dir.join("new"));
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        std::fs::write(&temporary, text).expect("writable");
        std::fs::rename(temporary, path).expect("writable");
    }

    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.dir.join(path)).unwrap_or_default()
    }

    pub fn define(&self, project: &str, text: &str) {
        self.write(&format!("{project}/compose.yml"), &format!("{PREAMBLE}{text}"));
    }

    /// Runs the host's tool in the project's directory, with the arguments that apply to it.
    pub fn command(&self, project: &str, compose: &[&str], minijob: &[&str]) -> CommandOutput {
        let mut command = match self.tool {
            Tool::Compose => Command::new(support::paths::peer("docker-compose")),
            Tool::Minijob => self.cluster.command(minijob),
        };
        if self.tool == Tool::Compose {
            command.args(compose);
        }
        self.output(command.current_dir(self.dir.join(project)))
    }

    fn output(&self, command: &mut Command) -> CommandOutput {
        let command = command.env("DOCKER_HOST", format!("unix://{}", self.docker.socket().display()));
        command.output().expect("the program runs").into()
    }

    pub fn try_up(&self, project: &str) -> CommandOutput {
        self.command(project, &["up", "-d"], &["run", "compose.yml"])
    }

    pub fn up(&self, project: &str) {
        let output = self.try_up(project);
        assert_eq!(output.code, 0, "{output:#?}\n{}", self.cluster.run(&["status", project]).stdout);
    }

    /// Stops a project and waits until none of its containers runs.
    pub fn down(&self, project: &str) {
        let output = self.command(project, &["down"], &["stop", "--wait", project]);
        assert!(output.code == 0 && self.services(project).is_empty(), "{output:#?}");
    }

    pub fn docker(&self, args: &[&str]) -> CommandOutput {
        self.output(Command::new("docker").args(args))
    }

    /// Returns the inspections of a project's running containers, by service.
    fn services(&self, project: &str) -> BTreeMap<String, Vec<Value>> {
        let get = |path: String| self.docker.call(&format!("GET /containers/{path}"), &Value::Null);
        let list = get(format!("json?filters={{\"label\":[\"com.docker.compose.project={project}\"]}}"));
        let mut services: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for container in list.expect("Docker responds").as_array().into_iter().flatten() {
            let Ok(found) = get(format!("{}/json", text(&container["Id"]))) else { continue };
            let service = text(&found["Config"]["Labels"]["com.docker.compose.service"]);
            services.entry(service.to_owned()).or_default().push(found);
        }
        services.values_mut().for_each(|all| all.sort_by_key(|it| text(&it["Created"]).to_owned()));
        services
    }

    pub fn wait_for_services(&self, project: &str, expected: &[&str]) {
        until(TIMEOUT, &format!("the running services are {expected:?}"), || {
            let names: Vec<String> = self.services(project).into_keys().collect();
            if names == expected { Ok(()) } else { Err(format!("{names:?}")) }
        });
    }

    /// Waits until a shell script prints `expected` in a container of `PROJECT/SERVICE`.
    pub fn expect(&self, service: &str, script: &str, expected: &str) {
        let (project, name) = service.split_once('/').expect("PROJECT/SERVICE");
        until(TIMEOUT, &format!("`{script}` prints `{expected}` in {service}"), || {
            let services = self.services(project);
            let id = text(&services.get(name).ok_or("the service is not running")?[0]["Id"]);
            let output = self.docker(&["exec", id, "sh", "-c", script]);
            if output.stdout.trim() == expected { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }

    /// Waits until an HTTP request from the host gets the expected page or error.
    pub fn expect_page(&self, url: &str, expected: &str) {
        until(TIMEOUT, &format!("{url} answers `{expected}`"), || {
            let output = self.output(Command::new("busybox").args(["wget", "-qO-", url]));
            let answer = format!("{}{}", output.stdout, output.stderr);
            if answer.contains(expected) { Ok(()) } else { Err(answer) }
        });
    }

    /// Records the settings of each running service, and whether its container is the same as at the last
    /// snapshot.
    pub fn snapshot(&mut self, project: &str, step: &str) {
        let services = self.services(project);
        self.snapshots.push((format!("{step}: services"), json!(services.keys().collect::<Vec<_>>())));
        for (service, containers) in services {
            let first = &containers[0];
            let instance = (first["Id"].clone(), first["State"]["StartedAt"].clone());
            let history = match self.instances.insert(format!("{project}/{service}"), instance.clone()) {
                Some(before) if before == instance => "untouched",
                Some((id, _)) if id == instance.0 => "restarted",
                _ => "created",
            };
            let snapshot = json!([history, containers.len(), self.settings(first)]);
            self.snapshots.push((format!("{step}: {service}"), snapshot));
        }
    }

    /// Returns the settings of a container, without the additions that the migration guide lists.
    fn settings(&self, container: &Value) -> Value {
        let (config, host) = (&container["Config"], &container["HostConfig"]);
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let map = |value: &Value| value.as_object().cloned().unwrap_or_default();
        let mut env = list(&config["Env"]);
        env.retain(|it| !text(it).starts_with("MINIJOB_"));
        env.sort_by_key(Value::to_string);
        let mut labels = map(&config["Labels"]);
        labels.retain(|key, _| !key.starts_with("minijob.") && !key.starts_with("com.docker.compose."));
        let mounts = list(&container["Mounts"]).into_iter().map(|it| {
            let source = match it["Name"].as_str() {
                Some(name) if name.len() == 64 || name.starts_with("minijob") => "anonymous".to_owned(),
                Some(name) => name.to_owned(),
                None if it["Source"] == json!(self.docker.socket()) => "docker.sock".to_owned(),
                None => {
                    // Docker may be given a link to the path.
                    let real = std::fs::canonicalize(text(&it["Source"])).expect("the source exists");
                    real.to_string_lossy().replace(&*self.dir.to_string_lossy(), "")
                }
            };
            (text(&it["Destination"]).to_owned(), json!([source, it["RW"]]))
        });
        let mounts: BTreeMap<_, _> = mounts.filter(|(path, _)| !path.starts_with("/minijob/")).collect();
        let networks = map(&container["NetworkSettings"]["Networks"]).into_iter().map(|(name, endpoint)| {
            let network =
                self.docker.call(&format!("GET /networks/{name}"), &Value::Null).expect("it exists");
            (
                name,
                json!([network["Internal"], network["Driver"], text(&endpoint["IPAMConfig"]["IPv4Address"])]),
            )
        });
        json!({
            "command": [container["Path"], container["Args"]],
            "user": [config["User"], config["WorkingDir"]],
            "env": env,
            "labels": labels,
            "mounts": mounts,
            "networks": networks.collect::<BTreeMap<_, _>>(),
            "ports": map(&host["PortBindings"]),
            "exposed": map(&config["ExposedPorts"]),
            "init": host["Init"] == true,
        })
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
