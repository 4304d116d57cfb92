use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use support::cluster::{Cluster, live, pids};
use support::command::{CommandOutput, clean_command};
use support::job;

/// Returns the directory of the Ansible example.
fn example_dir() -> PathBuf {
    PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/three-servers/ansible"))
}

/// Returns an `ansible-playbook` command that uses `home` as its home directory.
///
/// # Panics
/// If Ansible is not installed.
fn playbook(home: &Path) -> Command {
    let mut command = Command::new("ansible-playbook");
    let version = Command::new("ansible-playbook").arg("--version").output();
    assert!(
        version.is_ok_and(|output| output.status.success()),
        "ansible-playbook not found: install it with `apt-get install --no-install-recommends ansible-core`, or use `tests/run`"
    );
    // Ignore the Ansible and minijob settings of the user who runs the tests.
    for name in ["ANSIBLE_CONFIG", "MINIJOB_ADDR", "MINIJOB_TOKEN", "MINIJOB_CONTEXT", "MINIJOB_NAMESPACE"] {
        command.env_remove(name);
    }
    command
        .env("HOME", home)
        .env("ANSIBLE_LIBRARY", example_dir().join("library"))
        .env("ANSIBLE_ROLES_PATH", example_dir().join("roles"));
    command.env("ANSIBLE_NOCOLOR", "1").env("ANSIBLE_LOCALHOST_WARNING", "false");
    command.args([
        "-i",
        "localhost,",
        "-e",
        "ansible_connection=local ansible_python_interpreter=/usr/bin/python3",
    ]);
    command
}

/// Runs the Ansible module `minijob_job` against a cluster.
struct ModuleRunner<'a>(&'a Cluster);

impl ModuleRunner<'_> {
    /// Runs one task with these options and returns its result. Asserts that the token does not leak, even
    /// into verbose output.
    fn play(&self, options: Value, flags: &[&str]) -> Value {
        let cluster = self.0;
        let mut options = options;
        options["addr"] = json!([cluster.addr()]);
        options["token"] = json!(cluster.token());
        options["executable"] = json!(support::command::program());
        if options["timeout"].is_null() {
            options["timeout"] = json!(60);
        }
        let result = cluster.dir().join("result.json");
        let save_result = json!({"content": "{{ result | to_json }}", "dest": result});
        let play = json!([{"hosts": "all", "gather_facts": false, "tasks": [
            {"minijob_job": options, "register": "result", "ignore_errors": true},
            {"ansible.builtin.copy": save_result, "check_mode": false, "diff": false},
        ]}]);
        let file = cluster.dir().join("play.yml");
        std::fs::write(&file, play.to_string()).expect("written");
        std::fs::remove_file(&result).ok();
        let output =
            playbook(cluster.dir()).arg("-vvv").args(flags).arg(&file).output().expect("the command runs");
        let logs = [output.stdout, output.stderr].concat();
        let logs = String::from_utf8_lossy(&logs);
        assert!(!logs.contains(&cluster.token()), "the token is shown: {logs}");
        let result = std::fs::read_to_string(&result).unwrap_or_else(|error| panic!("{error}: {logs}"));
        assert!(!result.contains(&cluster.token()), "the token is in the result: {result}");
        serde_json::from_str(&result).expect("JSON")
    }

    /// Runs a task that must succeed and returns whether it reported a change.
    fn changed(&self, options: Value, flags: &[&str]) -> bool {
        let result = self.play(options, flags);
        assert_eq!(result["failed"], false, "{result}\n{}", self.0.logs());
        result["changed"].as_bool().expect("the result has `changed`")
    }
}

/// For each state (`present`, `disabled`, `enabled`, `absent`), the module waits until the job reaches it and
/// reports `changed` accurately. Check mode predicts the change without making it.
#[test]
#[ignore = "needs Ansible: tests/run --long peers"]
fn ansible_module_applies_states_idempotently() {
    let cluster = Cluster::start(1);
    let runner = ModuleRunner(&cluster);
    let file = cluster.dir().join("web.yml");
    std::fs::write(&file, job::shell("web", 1, "exec sleep 1000")).expect("written");
    let present = || json!({"name": "web", "src": file});
    let (check, diff) = (["--check"], ["--check", "--diff"]);

    assert!(runner.changed(present(), &check), "the job would be created");
    assert_eq!(cluster.run(&["status", "web"]).code, 3, "check mode submits nothing");
    assert!(runner.changed(present(), &[]), "the job is created");
    let first = cluster.status("web").expect("exists");
    assert_eq!(first["health"], "healthy", "the play waits until the job is healthy: {first}");
    assert!(!runner.changed(present(), &[]), "the job matches the file");
    assert!(!runner.changed(present(), &check), "nothing would change");

    std::fs::write(&file, job::shell("web", 1, "exec sleep 2000")).expect("written");
    let preview = runner.play(present(), &diff);
    assert_eq!((&preview["changed"], &preview["version"]), (&json!(true), &json!(2)), "{preview}");
    let plan = preview["diff"]["prepared"].as_str().expect("the plan");
    assert!(plan.contains("web: version 1 -> 2") && plan.contains("sleep 2000"), "{preview}");
    let still = cluster.status("web").expect("exists");
    assert_eq!((&still["version"], pids(&still)), (&json!(1), pids(&first)), "check mode changes nothing");
    let second = runner.play(present(), &[]);
    assert_eq!((&second["changed"], &second["version"]), (&json!(true), &json!(2)), "{second}");

    let state = |state: &str| json!({"name": "web", "state": state});
    assert!(runner.changed(state("disabled"), &check), "the job would be stopped");
    assert_eq!(cluster.status("web").expect("exists")["health"], "healthy", "the job keeps running");
    assert!(runner.changed(state("disabled"), &[]), "the job is stopped");
    let stopped = cluster.status("web").expect("the job still exists");
    assert_eq!((&stopped["health"], live(&stopped).count()), (&json!("stopped"), 0), "{stopped}");
    assert!(!runner.changed(state("disabled"), &[]), "the job is already stopped");

    assert!(runner.changed(state("enabled"), &check), "the job would be started");
    assert!(runner.changed(state("enabled"), &[]), "the job is started");
    let again = cluster.status("web").expect("exists");
    assert_eq!(
        (&again["health"], &again["version"]),
        (&json!("healthy"), &json!(2)),
        "the version is unchanged: {again}"
    );
    assert!(!runner.changed(state("enabled"), &[]), "the job is already started");

    assert!(runner.changed(state("absent"), &check), "the job would be purged");
    assert_eq!(cluster.status("web").expect("exists")["health"], "healthy", "the job keeps running");
    assert!(runner.changed(state("absent"), &[]), "the job is purged");
    assert_eq!(cluster.run(&["status", "web"]).code, 3, "the play waits until the job is purged");
    assert!(!runner.changed(state("absent"), &[]), "the job is already purged");
    assert!(!runner.changed(state("absent"), &check), "there is nothing to purge");
}

/// A failed task reports the error message of minijob, including the file position and the hint.
#[test]
#[ignore = "needs Ansible: tests/run --long peers"]
fn ansible_module_reports_minijob_errors() {
    let cluster = Cluster::start(1);
    let runner = ModuleRunner(&cluster);
    let assert_fails = |options: Value, words: &[&str]| {
        let result = runner.play(options, &[]);
        assert_eq!((&result["failed"], &result["changed"]), (&json!(true), &json!(false)), "{result}");
        let message = result["msg"].as_str().expect("a message");
        for word in words {
            assert!(message.contains(word), "`{word}` is not in: {message}");
        }
    };
    let file = cluster.dir().join("faulty.yml");
    std::fs::write(&file, "name: web\ncomand: /bin/true\n").expect("written");
    assert_fails(json!({"src": file}), &["faulty.yml:2:1: unknown key `comand`", "did you mean `command`?"]);
    assert_fails(
        json!({"state": "enabled", "name": "web"}),
        &["job `web` not found", "`minijob status` lists all jobs"],
    );
    let content = job::shell("shop", 1, "exec sleep 1000");
    assert_fails(json!({"name": "web", "content": content}), &["the file describes shop, not web"]);
    assert_eq!(cluster.run(&["status", "shop"]).code, 3, "nothing was submitted");

    // A job that is submitted but never becomes healthy fails the task and still counts as a change.
    let lost = "name: lost\ncommand: /bin/sleep\nargs: [\"1000\"]\nnode: elsewhere\n";
    let result = runner.play(json!({"content": lost, "timeout": 2}), &[]);
    assert_eq!((&result["failed"], &result["changed"]), (&json!(true), &json!(true)), "{result}");
    assert!(
        result["msg"]
            .as_str()
            .is_some_and(|text| text.contains("lost: timed out waiting for the job to become healthy")),
        "{result}"
    );
}

/// The example playbooks pass the syntax check, and in check mode the role reports its changes without
/// writing files. Tasks that need systemd are skipped, because the test environment has none.
#[test]
#[ignore = "needs Ansible: tests/run --long peers"]
fn ansible_example_passes_syntax_check_and_check_mode() {
    let dir = tempfile::tempdir().expect("a directory");
    let play = |args: &[&str]| {
        let output =
            playbook(dir.path()).current_dir(example_dir()).args(args).output().expect("the command runs");
        let result = CommandOutput::from(output);
        assert_eq!(result.code, 0, "{result:?}");
        result.stdout
    };
    play(&["-i", "inventory.example", "--syntax-check", "site.yml", "jobs.yml"]);

    let (key, host_dir) = (dir.path().join("key"), dir.path().join("machine"));
    let generated: CommandOutput = clean_command(&["operator", "key", &key.to_string_lossy()])
        .output()
        .expect("the command runs")
        .into();
    assert_eq!(generated.code, 0, "{generated:?}");
    std::fs::create_dir(&host_dir).expect("a directory");
    let vars = json!({
        "ansible_become": false,
        "minijob_binary": support::command::program(),
        "minijob_key_file": key,
        "minijob_program": host_dir.join("minijob"),
        "minijob_etc": host_dir.join("etc"),
    });
    let flags = ["--check", "--diff", "--tags", "minijob_files", "-e", &vars.to_string()];
    let logs = play(&[&["-i", "inventory.example", "site.yml"], &flags[..]].concat());
    let hosts =
        |changed| logs.lines().filter(|line| line.contains("failed=0") && line.contains(changed)).count();
    assert_eq!((hosts("changed=3"), hosts("changed=1")), (3, 1), "only the servers get the key: {logs}");
    let file_count = std::fs::read_dir(&host_dir).expect("exists").count();
    assert_eq!(file_count, 0, "check mode writes nothing");
    let secret = std::fs::read_to_string(&key).expect("a key");
    let secret = secret.lines().last().expect("the key file is not empty");
    assert!(!logs.contains(secret), "the key is shown: {logs}");
}
