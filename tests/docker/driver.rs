//! The Docker driver passes the driver conformance tests on a real daemon.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use client::drivers::docker::{self, Containers};
use client::drivers::process::Processes;
use client::drivers::testing::conformance::{self, Behaviour, Subject};
use client::drivers::{AttemptId, BoxFuture, Container, Driver, Known, KnownState, Program, StartSpec};
use executor::{Choice, Connector};
use libtest_mimic::{Arguments, Trial};
use proto::ids::AllocId;
use serde_json::{Value, json};
use support::docker::Engine;

const IMAGE: &str = "conformance/box:1";

struct Host {
    keeper: Connector,
    config: docker::Config,
    dir: PathBuf,
}

impl Subject for Host {
    fn driver(&self) -> Arc<dyn Driver> {
        Arc::new(Containers::new(&Processes::new(&self.keeper), &self.config, &self.dir))
    }

    fn shape(&self, spec: &mut StartSpec, behaviour: Behaviour) {
        let mut container = Container::new(IMAGE);
        let script = match behaviour {
            Behaviour::Forever => "exec sleep 1000".to_owned(),
            Behaviour::IgnoresTerm => "trap '' TERM; echo ready; while :; do sleep 1; done".to_owned(),
            Behaviour::Exits(code) => format!("sleep 0.05; exit {code}"),
            Behaviour::Prints(text) => format!("echo '{text}'; exit 1"),
            Behaviour::Missing => {
                container.settings.entrypoint = Some(vec!["no-such-program".into()]);
                String::new()
            }
        };
        spec.args = vec!["sh".into(), "-c".into(), script];
        spec.program = Program::Container(Box::new(container));
    }

    fn settled<'a>(&'a self, spec: &'a StartSpec) -> BoxFuture<'a, ()> {
        let log = self.log_dir().join(format!("{}.stdout.0", spec.id.task));
        Box::pin(async move {
            while !std::fs::read_to_string(&log).unwrap_or_default().contains("ready") {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
    }

    fn log_dir(&self) -> PathBuf {
        self.dir.join("logs")
    }
}

fn main() -> ExitCode {
    // With one test thread the test runs on the main thread, which the fork of the executor requires.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    let test = Trial::test("docker_driver_conforms_and_recovers_from_interrupted_starts", || {
        run();
        Ok(())
    });
    libtest_mimic::run(&arguments, vec![test]).exit_code()
}

fn run() {
    // The executor stops its tasks soon after this process exits.
    let dir = tempfile::tempdir().expect("a scratch folder");
    let keeper = ensure(dir.path());
    let engine = Engine::shared();
    let _inside = engine.enter();
    engine.image(IMAGE, &json!({}));
    // Begun now: the keeper does not wait for a driver that long.
    let forgetful = Engine::start(&["--live-restore"]);
    forgetful.image(IMAGE, &json!({}));
    let config = docker::Config::at(engine.socket());
    let host = Host { keeper, config, dir: dir.path().to_owned() };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(conformance::all(&host));
    runtime.block_on(interrupted_starts(&host, engine));
    let host = Host { config: docker::Config::at(forgetful.socket()), ..host };
    runtime.block_on(forgotten_start(&host, &forgetful));
}

/// An engine that dies in the middle of a start forgets that the container runs, and leaves it running when it removes it. The next attempt never runs
/// beside it.
async fn forgotten_start(host: &Host, engine: &Engine) {
    let spec = |attempt: u32| {
        let id = AttemptId { alloc: 9500, task: "web".into(), attempt };
        let mut spec = StartSpec::new(id, "", host.log_dir());
        host.shape(&mut spec, Behaviour::Forever);
        spec
    };
    let driver = host.driver();
    let first = driver.start(spec(1)).await.expect("an answer").expect("it starts");
    let name = name_of(engine, &host.dir, 9500);
    let known = engine.call(&format!("GET /containers/{name}/json"), &Value::Null).expect("it is there");
    engine.forget_start(known["Id"].as_str().expect("a number"));
    engine.begin();
    assert!(support::process::is_alive(first.pid), "the engine has left it alone");
    driver.start(spec(2)).await.expect("an answer").expect("it starts");
    assert!(!support::process::is_alive(first.pid), "two attempts run at once");
    driver.stop(spec(2).id, libc::SIGKILL, Duration::ZERO).await.expect("an answer").expect("it runs");
}

/// What a start had made when its agent was killed goes, unless the next agent is about to start it. What is not ours stays.
async fn interrupted_starts(host: &Host, engine: &Engine) {
    let id = |alloc: u64| AttemptId { alloc, task: "web".into(), attempt: 1 };
    let spec = |alloc: u64| {
        let mut spec = StartSpec::new(id(alloc), "", host.log_dir());
        host.shape(&mut spec, Behaviour::Forever);
        spec
    };
    let kill = async |driver: &Arc<dyn Driver>, alloc: u64| {
        driver.stop(id(alloc), libc::SIGKILL, Duration::ZERO).await.expect("an answer").expect("it runs");
    };
    let driver = host.driver();
    driver.start(spec(9000)).await.expect("an answer").expect("it starts");
    let ours = name_of(engine, &host.dir, 9000);
    kill(&driver, 9000).await;
    drop(driver);
    let named = |alloc: u64, rest: &str| {
        ours.replace(&AllocId(9000).to_string(), &AllocId(alloc).to_string()).replace("web-1", rest)
    };
    let make = |name: &str, owner: &Path, alloc: u64, attempt: &str| {
        let mut labels = json!({ "minijob.owner": owner, "minijob.alloc": AllocId(alloc).to_string(), "minijob.task": "web" });
        if !attempt.is_empty() {
            labels["minijob.attempt"] = attempt.into();
        }
        let body = json!({ "Image": IMAGE, "Cmd": ["true"], "Labels": labels });
        engine.call(&format!("POST /containers/create?name={name}"), &body).expect("it is made");
        name.to_owned()
    };
    let there = |name: &String| engine.call(&format!("GET /containers/{name}/json"), &Value::Null).is_ok();

    let left = [
        make(&named(9001, "web-3"), &host.dir, 9001, "3"),
        make(&named(9001, "net-0"), &host.dir, 9001, ""),
        make(&named(9002, "net-0"), &host.dir, 9002, ""),
    ];
    let others = [make("others-1", Path::new("/"), 9001, "3"), make("others-2", Path::new("/"), 9003, "")];
    let driver = host.driver();
    let gone = async {
        while left.iter().any(there) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let gone = tokio::time::timeout(Duration::from_secs(20), gone).await;
    gone.expect("the engine has nothing of interrupted starts");
    assert!(others.iter().all(there), "it was not ours");
    for name in &others {
        engine.call(&format!("DELETE /containers/{name}"), &Value::Null).expect("it goes");
    }
    drop(driver);

    for round in 0..20 {
        let alloc = 9100 + round;
        make(&named(alloc, "web-1"), &host.dir, alloc, "1");
        // It begins to look for them now.
        let driver = host.driver();
        tokio::time::sleep(Duration::from_millis(3 * round)).await;
        driver.start(spec(alloc)).await.expect("an answer").expect("it starts");
        let listed = driver.list().await.expect("an answer");
        let runs = |one: &Known| one.id == id(alloc) && matches!(one.state, KnownState::Running { .. });
        assert!(listed.iter().any(runs), "round {round}: what was started runs: {listed:?}");
        kill(&driver, alloc).await;
    }
}

/// Returns the name of an allocation's only container.
fn name_of(engine: &Engine, owner: &Path, alloc: u64) -> String {
    let labels = [format!("minijob.owner={}", owner.display()), format!("minijob.alloc={}", AllocId(alloc))];
    let filters = json!({ "label": labels }).to_string();
    let found = engine.call(&format!("GET /containers/json?filters={filters}"), &Value::Null);
    let found = found.expect("an answer");
    found[0]["Names"][0].as_str().expect("it is there").trim_start_matches('/').to_owned()
}

fn ensure(dir: &Path) -> Connector {
    let end_with_agent = Some(Duration::from_millis(500));
    let config =
        executor::Config { end_with_agent, cgroups: Choice::Auto, ..executor::Config::new(dir.to_owned()) };
    executor::ensure(&config).expect("a keeper starts")
}
