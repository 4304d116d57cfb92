use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::Cluster;
use support::command::Answer;
use support::docker::Engine;
use support::wait::{SOON, until};

const IMAGE: &str = "story/box:1";

/// What the database does: it makes its data once, and whoever has another volume has other data.
const DB: &str = "[ -f /data/index.html ] || cat /proc/sys/kernel/random/uuid > /data/index.html; exec httpd -f -h /data -p 5432";

/// A project that runs as `docker compose up` has started it, and a cluster whose only node is this machine.
struct Moving<'e> {
    engine: &'e Engine,
    cluster: Cluster,
    port: u16,
}

impl<'e> Moving<'e> {
    fn start(engine: &'e Engine, port: u16) -> Self {
        engine.image(IMAGE, &json!({}));
        let mut cluster = Cluster::start(0);
        cluster.add_agent_with(&["--docker-socket", engine.socket().to_str().expect("plain characters")]);
        cluster.wait_for_nodes(1);
        let moving = Self { engine, cluster, port };
        let ports = json!({ "5432/tcp": [{ "HostPort": port.to_string() }] });
        moving.compose(
            "db",
            &["sh", "-c", DB],
            json!({ "Binds": ["shop_data:/data"], "PortBindings": ports }),
        );
        moving.compose("web", &["sleep", "1000"], json!({}));
        moving
    }

    /// Makes a container as docker-compose does.
    fn compose(&self, service: &str, command: &[&str], mut host: Value) {
        host["RestartPolicy"] = json!({ "Name": "always" });
        let labels = json!({
            "com.docker.compose.project": "shop",
            "com.docker.compose.service": service,
            "com.docker.compose.oneoff": "False",
        });
        let body = json!({
            "Image": IMAGE,
            "Cmd": command,
            "Labels": labels,
            "HostConfig": host,
            "ExposedPorts": { "5432/tcp": {} },
            "StopTimeout": 1,
        });
        self.engine.call(&format!("POST /containers/create?name=shop_{service}_1"), &body).expect("made");
        self.engine.call(&format!("POST /containers/shop_{service}_1/start"), &Value::Null).expect("started");
    }

    /// Returns the command that takes over, with a database that runs this.
    fn command(&self, db: &str) -> std::process::Command {
        self.run(db, &["--take-over", "--timeout", "20s"])
    }

    /// Returns the command that runs the project, with a database that runs this.
    fn run(&self, db: &str, options: &[&str]) -> std::process::Command {
        let file = format!(
            "name: shop\nservices:\n  db:\n    image: {IMAGE}\n    command: [sh, -c, {}]\n    volumes: [data:/data]\n    ports: ['{}:5432']\n    restart: always\n  web:\n    image: {IMAGE}\n    command: sleep 1000\n    depends_on: [db]\n    restart: always\nvolumes: {{data: }}\n",
            json!(db),
            self.port
        );
        std::fs::write(self.cluster.dir().join("compose.yml"), file).expect("writable");
        let socket = self.engine.socket().to_str().expect("plain characters");
        self.cluster.command(&[&["run", "--docker-socket", socket, "compose.yml"], options].concat())
    }

    fn take_over(&self, db: &str) -> Answer {
        self.command(db).output().expect("it runs").into()
    }

    /// Starts to take over, and returns the command when it has said something.
    fn until_said(&self, db: &str, what: &str) -> Child {
        let mut child =
            self.command(db).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains(what)), "it never said `{what}`");
        // Somebody must go on reading what it says.
        std::thread::spawn(move || lines.for_each(drop));
        child
    }

    fn data(&self) -> String {
        let url = format!("http://127.0.0.1:{}/", self.port);
        until(SOON, "the database answers", || {
            let page = std::process::Command::new("busybox").args(["wget", "-qO-", &url]).output();
            let page = page.expect("busybox is there");
            let text = String::from_utf8_lossy(&page.stdout).into_owned();
            if page.status.success() { Ok(text) } else { Err(format!("{page:?}")) }
        })
    }

    /// Returns whether both containers of the project run, and the restart policy of both.
    fn containers(&self) -> Vec<(bool, String)> {
        let of = |service: &str| {
            let found = self.engine.call(&format!("GET /containers/shop_{service}_1/json"), &Value::Null);
            let found = found.expect("it is kept");
            let policy = found["HostConfig"]["RestartPolicy"]["Name"].as_str().expect("a policy").to_owned();
            (found["State"]["Running"] == true, policy)
        };
        vec![of("db"), of("web")]
    }

    fn is_as_before(&self) {
        assert_eq!(self.containers(), vec![(true, "always".to_owned()); 2]);
        assert_eq!(self.notes(), 0, "nothing is left to remember");
    }

    fn has_moved(&self) {
        assert_eq!(self.containers(), vec![(false, "unless-stopped".to_owned()); 2]);
        assert_eq!(self.notes(), 0, "nothing is left to remember");
        let status = self.cluster.status("shop").expect("it is there");
        assert_eq!(status["health"], "healthy", "{status}");
    }

    fn notes(&self) -> usize {
        let found =
            self.engine.call("GET /volumes?filters={\"label\":[\"minijob.take-over=shop\"]}", &Value::Null);
        found.expect("an answer")["Volumes"].as_array().map_or(0, Vec::len)
    }
}

/// A running project becomes a job with its data and its ports, and its containers stay what they are: stopped, also when the engine starts anew.
#[test]
fn a_running_project_of_compose_becomes_a_job() {
    let engine = Engine::start(&[]);
    let _inside = engine.enter();
    let moving = Moving::start(&engine, 18090);
    let data = moving.data();
    let moved = moving.take_over(DB);
    assert_eq!(moved.code, 0, "{moved:?}");
    assert!(moved.stdout.contains("docker rm shop_db_1 shop_web_1"), "{moved:?}");
    moving.has_moved();
    assert_eq!(moving.data(), data);

    let again = moving.take_over(DB);
    assert!(again.code == 1 && again.stderr.contains("is a job already"), "{again:?}");
    engine.stop();
    engine.begin();
    assert_eq!(moving.containers(), vec![(false, "unless-stopped".to_owned()); 2]);
    assert_eq!(moving.data(), data, "the job is there again");
}

/// What would be missing afterwards is said before anything is touched; what does not get healthy, and what a person interrupts, is undone.
#[test]
fn a_project_that_cannot_move_runs_on_as_before() {
    let engine = Engine::start(&[]);
    let _inside = engine.enter();
    let moving = Moving::start(&engine, 18091);
    let data = moving.data();
    moving.compose("worker", &["sleep", "1000"], json!({}));
    let incomplete = moving.take_over(DB);
    assert!(incomplete.code == 1 && incomplete.stderr.contains("no service `worker`"), "{incomplete:?}");
    engine.call("DELETE /containers/shop_worker_1?force=1", &Value::Null).expect("it goes");
    moving.is_as_before();

    let broken = moving.take_over("exec no-such-program");
    assert!(broken.code == 1 && broken.stdout.contains("run again as before"), "{broken:?}");
    moving.is_as_before();
    assert_eq!(moving.data(), data);

    let mut child = moving.until_said(DB, "stopping shop_db_1");
    support::process::signal(child.id(), Signal::SIGINT);
    assert_eq!(child.wait().expect("it ends").code(), Some(130));
    moving.is_as_before();
    assert_eq!(moving.data(), data);
    assert_eq!(moving.cluster.status("shop").expect("it is kept")["health"], "stopped");
}

/// Whoever comes after a command that was killed goes on from there, or back to where it began.
#[test]
fn a_move_that_was_killed_is_carried_on_or_undone() {
    let engine = Engine::start(&[]);
    let _inside = engine.enter();
    let moving = Moving::start(&engine, 18092);
    let data = moving.data();
    for line in ["stopping shop_web_1", "stopping shop_db_1", "submitted"] {
        let mut child = moving.until_said(DB, line);
        child.kill().expect("it runs");
        child.wait().expect("it ends");
        let broken = moving.take_over("exec no-such-program");
        assert!(broken.code == 1 && broken.stdout.contains("run again as before"), "{line}: {broken:?}");
        moving.is_as_before();
        assert_eq!(moving.data(), data, "{line}");
    }
    let mut child = moving.until_said(DB, "submitted");
    child.kill().expect("it runs");
    child.wait().expect("it ends");
    let moved = moving.take_over(DB);
    assert_eq!(moved.code, 0, "{moved:?}");
    moving.has_moved();
    assert_eq!(moving.data(), data);
}

/// Promise: two databases never write to the same files, also where docker-compose runs one of them.
#[test]
fn a_project_of_compose_never_runs_beside_itself() {
    let engine = Engine::start(&[]);
    let _inside = engine.enter();
    let moving = Moving::start(&engine, 18093);
    let data = moving.data();
    let beside: Answer = moving.run(DB, &["--detach"]).output().expect("it runs").into();
    assert!(
        beside.code == 1 && beside.stderr.contains("docker-compose runs shop on this machine"),
        "{beside:?}"
    );
    assert!(beside.stderr.contains("--take-over") && moving.cluster.status("shop").is_err(), "{beside:?}");

    // A job file says nothing of a project: the node sees what its volume is used for.
    let file = format!(
        "name: other\nimage: {IMAGE}\nargs: [sh, -c, {}]\nvolumes: {{data: {{docker: shop_data}}}}\nmounts: [{{volume: data, to: /data}}]\nrestart: {{attempts: -1, delay: 1s}}\n",
        json!("cat /data/index.html; exec sleep 1000")
    );
    moving.cluster.submit(&file);
    let waiting = moving.cluster.wait_job("other", "it is told why", |status| {
        status.to_string().contains("shop_db_1 of docker-compose uses the volume shop_data")
    });
    assert_eq!(waiting["healthy"], 0, "{waiting}");
    engine.call("POST /containers/shop_db_1/stop", &Value::Null).expect("it stops");
    moving.cluster.wait_job("other", "it begins", |status| status["healthy"] == 1);
    until(SOON, "it has the data", || {
        let said = moving.cluster.run(&["logs", "other"]).stdout;
        if said.trim() == data.trim() { Ok(()) } else { Err(said) }
    });
}
