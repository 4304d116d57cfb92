//! Images travel from the user's Docker to the nodes, and between the nodes. Each of them has its own daemon.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use support::cluster::{Cluster, live};
use support::command::CommandOutput;
use support::docker::{DockerDaemon, Registry};
use support::wait::until;

const BASE: &str = "e2e/box:1";
const TIMEOUT: Duration = Duration::from_secs(100);
const SETTINGS: &str = "resources: {cpu: 1m}\nupdate: {min_healthy_time: 200ms}\n";

struct World {
    cluster: Cluster,
    nodes: Vec<DockerDaemon>,
}

impl World {
    /// The second node has the containerd image store.
    fn start(nodes: usize) -> Self {
        let start = |number| {
            if number == 1 { DockerDaemon::start_with_containerd_store() } else { DockerDaemon::start(&[]) }
        };
        let nodes: Vec<DockerDaemon> = (0..nodes).map(start).collect();
        let mut cluster = Cluster::start(0);
        for docker in &nodes {
            cluster.add_agent_with(&["--docker-socket", socket(docker)]);
        }
        cluster.wait_for_nodes(nodes.len());

        fs::create_dir(cluster.dir().join("app")).expect("writable");
        let world = Self { cluster, nodes };
        world.write("Dockerfile", &format!("FROM {BASE}\nCOPY page /\nCMD exec sleep 1000\n"));
        world.write("web.yml", &format!("name: web\nbuild: .\n{SETTINGS}"));
        world.write("page", "first");
        world
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.cluster.dir().join("app").join(name), text).expect("writable");
    }

    #[track_caller]
    fn run(&self, line: &str, code: i32) -> CommandOutput {
        let output = self.cluster.run(&Vec::from_iter(line.split(' ')));
        assert_eq!(output.code, code, "{line}: {output:?}");
        output
    }

    fn page(&self) -> String {
        self.run("exec web.web -- cat /page", 0).stdout
    }

    /// Returns the number of images in a node's store.
    fn copies(&self, node: usize) -> usize {
        let files =
            fs::read_dir(self.cluster.agent_dir(node).join("images/default")).into_iter().flatten().flatten();
        files.filter(|file| file.path().extension().is_some_and(|it| it == "json")).count()
    }

    fn wait_for_copies(&self, nodes: &[usize], total: usize) {
        until(TIMEOUT, "the nodes have their copies", || {
            let copies: Vec<usize> = nodes.iter().map(|node| self.copies(*node)).collect();
            if copies.iter().sum::<usize>() >= total { Ok(()) } else { Err(format!("{copies:?}")) }
        });
    }

    fn wait_for_remedy(&self, job: &str) {
        until(TIMEOUT, "`why` names the remedy", || {
            let why = self.cluster.run(&["why", job]).stdout;
            if why.contains("to build and upload it again") { Ok(()) } else { Err(why) }
        });
    }

    /// Starts `web` again after the only node has lost its image.
    fn lose_the_image(&self) {
        self.run("stop --wait web", 0);
        let loaded = self.nodes[0].call("GET /images/json", &Value::Null).expect("Docker responds");
        let remove = format!("DELETE /images/{}", loaded[0]["RepoTags"][0].as_str().expect("a tag"));
        until(TIMEOUT, "Docker has removed the image", || self.nodes[0].call(&remove, &Value::Null));
        fs::remove_dir_all(self.cluster.agent_dir(0).join("images")).expect("writable");

        self.run("start --detach web", 0);
        self.wait_for_remedy("web");
    }

    fn wait_healthy_on(&self, node: &str) {
        let is_there = |status: &Value| {
            status["healthy"] == 1 && live(status).any(|it| it["node_name"] == node && it["healthy"] == true)
        };
        self.cluster.wait_job_within(TIMEOUT, "web", "it has moved", is_there);
    }
}

fn socket(docker: &DockerDaemon) -> &str {
    docker.socket().to_str().expect("valid UTF-8")
}

#[test]
fn built_image_fails_over_and_rolls_back_without_its_builder() {
    let laptop = DockerDaemon::start(&[]);
    laptop.image(BASE, &json!({}));
    let mut world = World::start(3);
    let deploy = format!("run --docker-socket {} app/web.yml", socket(&laptop));
    world.run("node cordon n1", 0);
    world.run("node cordon n2", 0);

    assert!(!world.run(&deploy, 0).stdout.contains("(0.1 MB sent)"));
    assert!((0..3).map(|node| world.copies(node)).sum::<usize>() >= 2);
    assert!(world.run(&deploy, 0).stdout.contains("the cluster already has"));
    world.run(&deploy.replacen("run", "plan --exit-code", 1), 0);

    world.write("page", "second");
    assert!(world.run(&deploy, 0).stdout.contains("(0.1 MB sent)"), "only the new layer is sent");
    world.write("Dockerfile", &format!("FROM {BASE}\nRUN echo no compiler; exit 3\n"));
    assert!(world.run(&deploy, 1).stderr.contains("no compiler"));

    // Docker labels this image with the requested platform.
    let mut program = fs::read("/bin/true").expect("readable");
    program[18] = if cfg!(target_arch = "x86_64") { 183 } else { 62 };
    let path = world.cluster.dir().join("app/foreign");
    proto::fs::write_atomic(&path, &program, 0o755).expect("writable");
    let foreign_command = format!("FROM {BASE}\nWORKDIR /app\nCOPY foreign .\nCMD [\"./foreign\"]");
    let foreign_base = format!("FROM scratch\nCOPY foreign /\nCOPY --from={BASE} /bin/busybox /helper");
    let foreign_link = format!("{foreign_command}\nRUN ln -s ../app/foreign link\nCMD A=1 exec ./link");
    for dockerfile in [foreign_command, foreign_link, foreign_base] {
        world.write("Dockerfile", &dockerfile);
        assert!(world.run(&deploy, 1).stderr.contains("but the nodes need linux/"));
    }
    assert_eq!(world.cluster.status("web").expect("a job")["version"], 2);

    laptop.stop();
    world.run("node uncordon n1", 0);
    world.cluster.kill_node(0);
    world.wait_healthy_on("n1");
    assert_eq!(world.page(), "second");

    world.wait_for_copies(&[1, 2], 4);
    world.run("revert web", 0);
    assert_eq!(world.page(), "first");
}

#[test]
fn pulled_image_fails_over_without_its_registry() {
    let mut world = World::start(3);
    let registry = Registry::start(&world.nodes[0], false);
    world.nodes[0].image(BASE, &json!({"Cmd": ["sleep", "1000"]}));
    let (image, _) = registry.push(&world.nodes[0], BASE, "web:1");
    world.write("web.yml", &format!("name: web\nimage: {image}\ndocker: {{pull: always}}\n{SETTINGS}"));
    world.run("node cordon n1", 0);
    world.run("node cordon n2", 0);
    world.run("run app/web.yml", 0);
    world.wait_for_copies(&[0, 1, 2], 2);

    drop(registry);
    let without_copy = if world.copies(1) == 0 { "n1" } else { "n2" };
    world.run(&format!("node uncordon {without_copy}"), 0);
    world.cluster.kill_node(0);
    world.wait_healthy_on(without_copy);
}

/// Creates `localhost/web:1` on a node, with this text in `/page`.
fn build_on(node: &DockerDaemon, page: &str) {
    let config = json!({"Cmd": ["sh", "-c", format!("echo -n {page} >/page; exec sleep 1000")]});
    node.image(&format!("{page}:1"), &config);

    // These images have no date. Like a build, `docker tag` records one.
    let tag = format!("POST /images/{page}:1/tag?repo=localhost/web&tag=1");
    node.call(&tag, &Value::Null).expect("Docker responds");
}

#[test]
fn image_of_one_node_starts_on_the_others_and_outlives_that_node() {
    const IMAGE: &str = "localhost/web:1";
    let mut world = World::start(3);
    let build = |node: usize, page: &str| build_on(&world.nodes[node], page);
    world.write("web.yml", &format!("name: web\nimage: {IMAGE}\nstop_timeout: 1s\n{SETTINGS}"));
    world.run("node cordon n0", 0);
    world.run("node cordon n2", 0);

    build(1, "stale");
    build(0, "first");
    world.run("run app/web.yml", 0);
    assert_eq!(world.page(), "first");

    build(1, "own");
    world.run("run --pull app/web.yml", 0);
    assert_eq!(world.page(), "own");
    world.run("revert web", 0);
    assert_eq!(world.page(), "first");

    build(0, "second");
    assert!(world.run("run app/web.yml", 0).stdout.contains("the tag has moved on node n0"));
    world.run("run --pull app/web.yml", 0);
    assert_eq!(world.page(), "second");

    world.cluster.kill_node(0);
    world.wait_for_copies(&[2], 2);
    world.run("node uncordon n2", 0);
    world.cluster.kill_node(1);
    world.wait_healthy_on("n2");
    assert_eq!(world.page(), "second");

    // This node's tag names an older build.
    world.cluster.start_agent_with(1, &["--docker-socket", socket(&world.nodes[1])]);
    world.cluster.wait_for_nodes(2);
    world.write("later.yml", &format!("name: later\nimage: {IMAGE}\nstop_timeout: 1s\n{SETTINGS}"));
    world.run("run app/later.yml", 0);
    assert_eq!(world.run("exec later -- cat /page", 0).stdout, "second");

    // The second job gets a new build too, although the first one already runs it.
    build(1, "third");
    world.run("node cordon n2", 0);
    world.run("restart web --pull", 0);
    world.run("restart later --pull", 0);
    assert_eq!(world.run("exec later -- cat /page", 0).stdout, "third");
}

#[test]
fn build_of_a_node_has_a_second_copy_when_run_returns() {
    let mut world = World::start(2);
    world.nodes[0].image("localhost/web:1", &json!({"Cmd": ["sleep", "1000"]}));
    world.write("web.yml", &format!("name: web\nimage: localhost/web:1\nstop_timeout: 1s\n{SETTINGS}"));
    world.run("node cordon n1", 0);

    let output = world.run("run app/web.yml", 0).stdout;
    world.cluster.kill_node(0);
    assert!(output.contains("from node n0") && !output.contains("not pinned"), "{output}");

    world.run("node uncordon n1", 0);
    world.wait_healthy_on("n1");
    assert!(world.run("run --pull app/web.yml", 1).stderr.contains("build it again"));
}

#[test]
fn single_copy_is_reported_and_its_return_replaces_another_build() {
    let mut world = World::start(2);
    let build = |node: usize, page: &str| build_on(&world.nodes[node], page);
    build(1, "other");
    build(0, "first");
    world.write("web.yml", &format!("name: web\nimage: localhost/web:1\nstop_timeout: 1s\n{SETTINGS}"));
    world.run("node cordon n1", 0);
    world.cluster.kill_node(1);

    let warnings = world.run("run app/web.yml", 0).stderr;
    assert!(warnings.contains("no other node with Docker answers"), "{warnings}");

    world.cluster.kill_node(0);
    world.cluster.start_agent_with(1, &["--docker-socket", socket(&world.nodes[1])]);
    world.run("node uncordon n1", 0);
    world.wait_healthy_on("n1");
    assert_eq!(world.page(), "other");

    world.cluster.start_agent_with(0, &["--docker-socket", socket(&world.nodes[0])]);
    world.wait_for_copies(&[0, 1], 2);
    world.run("restart web --pull", 0);
    assert_eq!(world.page(), "first");
}

#[test]
fn lost_build_of_a_node_is_reported_and_a_purge_forgets_it() {
    let mut world = World::start(1);
    let build = |page: &str| {
        let config = json!({"Cmd": ["sh", "-c", format!("echo -n {page} >/page; exec sleep 1000")]});
        world.nodes[0].image("localhost/web:1", &config);
    };
    world.write("web.yml", &format!("name: web\nimage: localhost/web:1\nstop_timeout: 1s\n{SETTINGS}"));
    build("first");
    world.run("run app/web.yml", 0);

    build("second");
    world.run("stop --purge web", 0);
    world.run("run app/web.yml", 0);
    assert_eq!(world.page(), "second");

    world.write("short.yml", "name: short\nimage: localhost/web:1\nargs: ['true']\nparameters: {}");
    world.run("run app/short.yml", 0);
    world.run("stop --wait web", 0);
    until(TIMEOUT, "the image is gone", || {
        world.nodes[0].call("DELETE /images/localhost/web:1", &Value::Null)
    });
    build("third");
    world.run("start web", 0);
    world.cluster.kill_agent(0);
    world.cluster.start_agent_with(0, &["--docker-socket", socket(&world.nodes[0])]);
    until(TIMEOUT, "the agent has reconnected", || {
        let output = world.cluster.run(&["exec", "web", "--", "true"]);
        if output.code == 0 { Ok(()) } else { Err(output.stderr) }
    });
    until(TIMEOUT, "`why` names the remedy", || {
        let why = world.cluster.run(&["why", "web"]).stdout;
        if why.contains("--pull` deploys the newest build") { Ok(()) } else { Err(why) }
    });
    let report = world.cluster.run(&["doctor"]).stdout;
    assert!(report.lines().any(|line| line.starts_with("warning") && line.contains("docker")), "{report}");

    assert!(world.run("restart web --pull", 0).stdout.contains("updating to"));
    assert_eq!(world.page(), "third");
    until(TIMEOUT, "the warning has ended", || {
        let report = world.cluster.run(&["doctor"]).stdout;
        if report.contains("--pull") { Err(report) } else { Ok(()) }
    });

    world.run("trigger short --wait", 0);
    until(TIMEOUT, "the warning outlasts a short run", || {
        let report = world.cluster.run(&["doctor"]).stdout;
        if report.contains("--pull") { Ok(()) } else { Err(report) }
    });
}

/// The containerd store cannot save a pulled layer that it already had from a loaded image. It also keeps an image that
/// it could not unpack.
#[test]
fn containerd_store_yields_complete_copies_and_keeps_no_damaged_image() {
    let mut world = World::start(2);
    world.cluster.kill_node(0);
    let netns = world.nodes[1].enter();
    let network = fs::canonicalize("/proc/thread-self").expect("procfs").join("ns/net");
    let laptop = DockerDaemon::start_on_host(&network, "/etc".as_ref());
    let registry = Registry::start(&world.nodes[1], false);
    drop(netns);

    laptop.image(BASE, &json!({"Cmd": ["sleep", "1000"]}));
    let (image, _) = registry.push(&laptop, BASE, "web:1");
    let placement = format!("node: n1\ndocker: {{network: none}}\n{SETTINGS}");
    world.write("built.yml", &format!("name: built\nnamespace: other\nbuild: .\n{placement}"));
    let deploy = format!("run --docker-socket {} app/built.yml", socket(&laptop));
    world.run(&deploy, 0);

    world.run("stop --purge --wait other/built", 0);
    let images = || world.nodes[1].call("GET /images/json", &Value::Null).expect("Docker responds");
    let remove = format!("DELETE /images/{}", images()[0]["RepoTags"][0].as_str().expect("a tag"));
    until(TIMEOUT, "Docker has removed the image", || world.nodes[1].call(&remove, &Value::Null));
    let blobs = fs::read_dir(world.cluster.agent_dir(1).join("images/other")).expect("readable").flatten();
    let largest = blobs.max_by_key(|blob| blob.metadata().expect("a file").len()).expect("a layer").path();
    let mut damaged = fs::read(&largest).expect("readable");
    damaged[100_000..101_000].fill(0);
    fs::write(largest, damaged).expect("writable");

    world.run(&format!("{deploy} --detach"), 0);
    world.wait_for_remedy("other/built");
    assert_eq!(images(), json!([]));
    world.run(&deploy, 0);

    world.cluster.start_agent_with(0, &["--docker-socket", socket(&world.nodes[0])]);
    world.write("web.yml", &format!("name: web\nimage: {image}\n{placement}"));
    world.run("run app/web.yml", 0);
    world.wait_for_copies(&[0, 1], 2);
}

#[test]
fn built_image_belongs_to_its_namespace_and_a_lost_one_is_explained() {
    let laptop = DockerDaemon::start_with_containerd_store();
    laptop.image(BASE, &json!({}));
    let world = World::start(1);
    world.write("compose.yml", "name: web\nservices: {web: {build: ., init: true, restart: always}, worker: {image: 'web-web:latest', init: true}}");
    let deploy = format!("run --docker-socket {} app/compose.yml", socket(&laptop));
    world.run(&deploy, 0);
    assert_eq!(world.page(), "first");

    let exported = world.run("export web", 0).stdout;
    let name =
        exported.split([' ', '"', '\n']).find(|word| word.starts_with("minijob.internal/")).expect(&exported);
    let loaded = world.nodes[0].call("GET /images/json", &Value::Null).expect("Docker responds");
    let (tag, id) = (&loaded[0]["RepoTags"][0], &loaded[0]["Id"]);
    for (number, (image, code)) in [(&json!(name), 1), (tag, 2), (id, 1)].into_iter().enumerate() {
        let job = format!(
            "name: thief\nimage: {image}\ndocker: {{pull: never}}\nrestart: {{attempts: 0}}\n{SETTINGS}"
        );
        world.write("thief.yml", &job);
        world.run(&format!("run -n other{number} app/thief.yml"), code);
    }

    world.lose_the_image();
    world.run(&deploy, 0);
    assert_eq!(world.page(), "first");
}

#[test]
fn upload_of_a_lost_image_ends_the_reschedule_delay() {
    let laptop = DockerDaemon::start(&[]);
    laptop.image(BASE, &json!({}));
    let world = World::start(1);
    let policy = "restart: {attempts: 0}\nreschedule: {delay: 10m}";
    world.write("web.yml", &format!("name: web\nbuild: .\n{policy}\n{SETTINGS}"));
    let deploy = format!("run --docker-socket {} app/web.yml", socket(&laptop));
    world.run(&deploy, 0);

    world.lose_the_image();
    world.cluster.wait_job("web", "its allocation has failed", |status| live(status).count() == 0);

    assert!(world.run(&deploy, 0).stdout.contains("nothing changed"));
    assert_eq!(world.page(), "first");
}
