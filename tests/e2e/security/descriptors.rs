//! A process must not pass a directory descriptor to a container, whose root user could open any file through it. Only the
//! namespace `infra` has `allow_root`.

use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::docker::DockerDaemon;

const IMAGE: &str = "e2e/descriptors:1";
const NO_SOCKET: &str = "socket: Address family not supported";
/// What `descriptors probe` prints in a task without Unix sockets.
const RESTRICTED: &str = "tcp stream-pair end\n";

struct Node {
    cluster: Cluster,
    flags: Vec<String>,
    /// The directory that all namespaces may mount.
    srv: PathBuf,
    /// The program of `descriptors.c`. Containers mount it at the same path.
    tool: String,
}

impl Node {
    fn start(docker: &DockerDaemon) -> Self {
        docker.image(IMAGE, &json!({}));
        let mut cluster = Cluster::start_with_long_timeout(0);
        let (srv, tool) =
            (cluster.dir().join("srv"), cluster.dir().join("descriptors").display().to_string());
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/security/descriptors.c");
        assert!(
            Command::new("cc").args(["-static", source, "-o", &tool]).status().expect("cc runs").success()
        );
        std::fs::create_dir(&srv).expect("writable");
        let flags = vec![
            format!("--docker-socket={}", docker.socket().display()),
            format!("--allow-path={}", srv.display()),
            format!("--volume=tool={tool}"),
            format!("--allow-path={}-missing", srv.display()),
            "--allow-root=infra".to_owned(),
        ];
        cluster.add_agent_with(&Vec::from_iter(flags.iter().map(String::as_str)));
        cluster.wait_for_nodes(1);
        Self { cluster, flags, srv, tool }
    }

    /// Returns the keys of a process that runs a script, in which `$TOOL` is the program of `descriptors.c`.
    fn process(&self, script: &str) -> Value {
        json!({
            "command": "/bin/sh", "args": ["-ec", script], "env": {"TOOL": self.tool}, "resources": {"cpu": "1m"},
        })
    }

    fn container(&self, script: &str) -> Value {
        json!({
            "image": IMAGE, "args": ["sh", "-ec", script], "env": {"TOOL": self.tool}, "resources": {"cpu": "1m"},
            "mounts": [{"volume": "tool", "to": self.tool, "read_only": true}], "docker": {"init": true},
        })
    }

    /// Makes a task mount a directory of `srv` at `/mnt`.
    fn mounting(&self, mut task: Value, dir: &str, read_only: bool) -> Value {
        task["volumes"] = json!({"v": {"path": self.srv.join(dir), "create": true, "shared": true}});
        let mount = json!({"volume": "v", "to": "/mnt", "read_only": read_only});
        // A process with mounts has a private `/tmp`, which would hide the program.
        task["mounts"] = json!([mount, {"volume": "tool", "to": self.tool, "read_only": true}]);
        task
    }

    fn job(name: &str, mut keys: Value) -> Value {
        let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
        (keys["namespace"], keys["name"]) = (json!(namespace), json!(name));
        keys["volumes"]["tool"] = json!({"host": "tool", "shared": true});
        keys
    }

    /// Starts a service, and waits until it is healthy.
    fn serve(&self, name: &str, keys: Value) {
        let output = self.cluster.submit_with(&Self::job(name, keys).to_string(), &[]);
        assert_eq!(output.code, 0, "{output:?}");
    }

    /// Runs a batch job, and returns the output of `run` if it fails.
    fn run(&self, name: &str, keys: Value) -> Result<(), String> {
        let mut job = Self::job(name, keys);
        job["type"] = json!("batch");
        (job["restart"], job["reschedule"]) = (json!({"attempts": 0}), json!({"attempts": 0}));
        let output = self.cluster.submit_with(&job.to_string(), &["--wait"]);
        if output.code == 0 { Ok(()) } else { Err(output.stdout + &output.stderr) }
    }

    #[track_caller]
    fn assert_fails(&self, name: &str, keys: Value, expected: &[&str]) {
        let error = self.run(name, keys).expect_err(name);
        assert!(expected.iter().all(|text| error.contains(text)), "{name}: {error}");
    }

    fn restart_agent(&mut self) {
        self.cluster.kill_agent(0);
        self.cluster.start_agent_with(0, &Vec::from_iter(self.flags.iter().map(String::as_str)));
    }

    fn probe(&self, target: &[&str]) -> String {
        self.cluster.run(&[&["exec"], target, &["--", &self.tool, "probe"]].concat()).stdout
    }
}

#[test]
fn process_beside_a_container_has_no_unix_sockets() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let node = Node::start(docker);
    let group = |script: &str| {
        let mut sidecar = node.container("cd $MINIJOB_ALLOC_DIR; echo hello > file; exec $TOOL receive s");
        sidecar["lifecycle"] = json!({"hook": "prestart", "sidecar": true});
        let main =
            node.process(&format!("cd $MINIJOB_ALLOC_DIR; until test -S s; do sleep 0.1; done; {script}"));
        json!({"tasks": {"box": sidecar, "main": main}})
    };
    let attack = "test $($TOOL send s) = opened";
    assert_eq!(node.run("infra/allowed", group(attack)), Ok(()));
    node.assert_fails("denied", group(attack), &[NO_SOCKET, "its group also has a container"]);

    let mut service = group("grep hello file; exec sleep 1000");
    let check = format!("{} probe | grep -x '{}'", node.tool, RESTRICTED.trim());
    service["services"] =
        json!([{"task": "main", "checks": [{"script": ["sh", "-c", check], "interval": "1s"}]}]);
    node.serve("mixed", service);
    assert_eq!(node.probe(&["mixed", "main"]), RESTRICTED);
    assert!(node.probe(&["mixed", "box"]).contains(" unix "));
}

#[test]
fn process_cannot_reach_the_socket_of_a_container() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let node = Node::start(docker);
    let listen = "echo data > /mnt/file; exec $TOOL receive /mnt/s";
    node.serve("db", node.mounting(node.container(listen), "db", false));
    let by_path = format!("test $($TOOL send {}/db/s) = opened", node.srv.display());
    assert_eq!(node.run("infra/allowed", node.process(&by_path)), Ok(()));

    node.assert_fails("by-path", node.process(&by_path), &["connect: No such file"]);
    for (name, dir, read_only) in
        [("writer", "db", false), ("reader", "db", true), ("inner", "db/wal", false)]
    {
        let task = node.mounting(node.process("$TOOL send /mnt/s"), dir, read_only);
        node.assert_fails(name, task, &[NO_SOCKET, "a container has mounted"]);
    }
    assert_eq!(node.run("backup", node.mounting(node.process("grep data /mnt/file"), "db", true)), Ok(()));

    let status = node.cluster.wait_job("db", "it runs", |status| status["healthy"] == 1);
    let alloc = live(&status).next().expect("an allocation")["id"].as_str().expect("an ID").to_owned();
    let hidden = format!(
        "test ! -e $MINIJOB_ALLOC_DIR/../../{alloc}; test ! -e /proc/{}; ! ls {}",
        pids(&status)[0],
        node.srv.display()
    );
    assert_eq!(node.run("blind", node.process(&hidden)), Ok(()));
    node.assert_fails("infra/seeing", node.process(&hidden), &["code 1"]);
    let named = json!({"command": "/bin/cat", "args": [node.srv.join("db/file")]});
    node.assert_fails("unmounted", named, &["args: ", "sees it only through a volume"]);
}

#[test]
fn container_cannot_reach_the_socket_of_a_process() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let mut node = Node::start(docker);
    node.serve(
        "db",
        node.mounting(node.process("echo data > /mnt/file; exec $TOOL receive /mnt/s"), "db", false),
    );
    assert_eq!(node.run("peer", node.mounting(node.process("$TOOL send /mnt/s"), "db", true)), Ok(()));
    node.serve("backup", node.mounting(node.container("grep data /mnt/file; exec sleep 1000"), "db", true));
    assert_eq!(node.probe(&["backup"]), RESTRICTED);
    assert_ne!(node.cluster.run(&["exec", "backup", "--", "unshare", "-U", "true"]).code, 0);

    // The claim outlives the job and the agent.
    assert_eq!(node.cluster.run(&["stop", "db"]).code, 0);
    node.restart_agent();
    let connect = || node.container("$TOOL send /mnt/s");
    let options = json!({"type": "none", "o": "bind", "device": node.srv.join("db")});
    let volumes = [
        json!({"path": node.srv.join("db")}),
        json!({"docker": "descriptors-db", "options": options}),
        json!({"docker": "descriptors-db", "external": true}),
    ];
    for (number, volume) in volumes.into_iter().enumerate() {
        let mut task = node.mounting(connect(), "db", true);
        task["volumes"]["v"] = volume;
        node.assert_fails(&format!("j{number}"), task, &[NO_SOCKET, "a process has mounted"]);
    }

    assert_eq!(
        node.run("web", node.mounting(node.container("$TOOL probe | grep unix"), "web", false)),
        Ok(())
    );
    let link = node.mounting(node.container("ln /mnt/db/s /mnt/web/s"), "", false);
    node.assert_fails("link", link, &["mount a smaller directory"]);
}

#[test]
fn nested_missing_and_withdrawn_directories_are_no_way_around() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let mut node = Node::start(docker);
    let disk = node.srv.join("outer/disk");
    std::fs::create_dir_all(&disk).expect("writable");
    assert!(Command::new("mount").args(["-t", "tmpfs", "disk"]).arg(&disk).status().expect("runs").success());
    let first = node.run("first", node.mounting(node.container("true"), "outer", true));
    let second = node.run("second", node.mounting(node.process("$TOOL send /mnt/disk/s"), "outer", true));
    assert!(Command::new("umount").arg("--lazy").arg(&disk).status().expect("runs").success());
    assert!(first.is_ok() && second.as_ref().is_err_and(|it| it.contains(NO_SOCKET)), "{first:?} {second:?}");

    let missing = node.mounting(node.container("true"), &format!("{}-missing/db", node.srv.display()), false);
    node.assert_fails("missing", missing, &["only inside an existing entry"]);

    node.serve("db", node.mounting(node.container("exec $TOOL receive /mnt/s"), "db", false));
    node.flags.retain(|flag| !flag.starts_with("--allow-path"));
    node.restart_agent();
    let by_path = node.process(&format!("$TOOL send {}/db/s", node.srv.display()));
    node.assert_fails("by-path", by_path, &["connect: No such file"]);
}

#[test]
fn container_is_refused_a_directory_that_an_older_process_sees() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    let node = Node::start(docker);
    node.serve("old", node.process("exec sleep 1000"));
    let added = format!("{}-missing", node.srv.display());
    std::fs::create_dir(&added).expect("writable");
    let mounting = |dir: &str| node.mounting(node.container("true"), dir, false);
    node.assert_fails("early", mounting(&added), &["-missing was added", "restart the jobs"]);
    assert_eq!(node.run("unaffected", mounting("db")), Ok(()));

    assert_eq!(node.cluster.run(&["restart", "old"]).code, 0);
    assert_eq!(node.run("late", mounting(&added)), Ok(()));
}
