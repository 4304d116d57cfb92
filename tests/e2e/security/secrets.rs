use nix::sys::signal::Signal;
use support::cluster::Cluster;
use support::command::{CommandOutput, run_with_stdin};
use support::job;
use support::receivers::webhook::Webhook;

fn set(cluster: &Cluster, name: &str, value: &str) -> CommandOutput {
    run_with_stdin(cluster.command(&["secret", "set", name]), value)
}

#[track_caller]
fn expect(output: &CommandOutput, code: i32, text: &str) {
    assert!(
        output.code == code && format!("{}{}", output.stdout, output.stderr).contains(text),
        "{output:?}"
    );
}

#[test]
fn changed_secret_is_deployed_and_a_bad_value_is_rolled_back() {
    let cluster = Cluster::start_with_long_timeout(1);
    let web = job::quick_updates(&job::shell("web", 1, "printenv DB | grep -q good && exec sleep 1000"))
        + "secrets: [{name: db, env: DB}]\n";
    let both = format!("{}---\n{web}", job::shell("first", 1, "exec sleep 1000"));
    expect(&cluster.submit_with(&both, &[]), 1, "minijob secret set db");
    assert_eq!(cluster.run(&["status", "first"]).code, 3, "no job of the file was submitted");
    let other = job::shell("other", 1, "exec sleep 1000") + "secrets: [{name: smtp, env: SMTP}]\n";
    let two_missing = format!("{other}---\n{web}");
    let refused = cluster.submit_with(&two_missing, &[]);
    for name in ["`default`: db", "`default`: smtp"] {
        expect(&refused, 1, name);
    }

    expect(&set(&cluster, "db", "good-1\n"), 0, "ends with a newline");
    expect(&cluster.submit_with(&web, &[]), 0, "healthy");
    expect(&set(&cluster, "db", "good-2"), 0, "web: healthy");
    expect(&set(&cluster, "db", "good-2"), 0, "nothing changed, version 2");
    expect(&set(&cluster, "db", "wrong"), 1, "rolled back");
    assert_eq!(cluster.run(&["secret", "list", "--json"]).json()["items"][0]["behind"][0], "web");
    expect(&cluster.run(&["history", "web", "--json"]), 0, "secret db: version 2 -> 3");
    std::fs::write(cluster.dir().join("web.yml"), &web).expect("writable");
    assert!(cluster.run(&["plan", "web.yml"]).stdout.contains("secret db: version 2 -> 3"));
    assert_eq!(cluster.run(&["secret", "get", "db", "--version", "1"]).stdout, "good-1\n");
    expect(&cluster.run(&["audit"]), 0, "secret get");
    expect(&cluster.run(&["secret", "rm", "db"]), 1, "in use by job `web`");
}

#[test]
fn secrets_that_work_only_together_are_set_in_one_step_or_one_after_the_other() {
    let cluster = Cluster::start_with_long_timeout(1);
    let set_both = |value: &str| {
        std::fs::write(cluster.dir().join("value"), value).expect("writable");
        cluster.run(&["secret", "set", "crt=@value", "key=@value"])
    };
    expect(&set_both("first"), 0, "secret key: version 1");
    let script = "test $(printenv CRT) = $(printenv KEY) && exec sleep 1000";
    let web = job::quick_updates(&job::shell("web", 1, script))
        + "secrets: [{name: crt, env: CRT}, {name: key, env: KEY}]\n";
    expect(&cluster.submit_with(&web, &[]), 0, "healthy");
    expect(&set_both("second"), 0, "v2 is stable");
    expect(&set(&cluster, "crt", "third"), 1, "rolled back");
    expect(&set(&cluster, "key", "third"), 0, "web: healthy");

    std::fs::write(cluster.dir().join("empty"), "").expect("writable");
    expect(&cluster.run(&["secret", "set", "crt=@value", "key=@empty"]), 2, "is empty");
    expect(&cluster.run(&["secret", "set", "crt=hunter2"]), 2, "cannot be an argument");
    assert_eq!(cluster.run(&["secret", "get", "crt"]).stdout, "third");
}

#[test]
fn set_fails_while_a_system_job_keeps_the_old_value_on_a_cordoned_node() {
    let cluster = Cluster::start_with_long_timeout(2);
    expect(&set(&cluster, "db", "first"), 0, "version 1");
    let job = "name: web\ntype: system\ncommand: /bin/sleep\nargs: ['1000']\n\
               secrets: [{name: db, env: DB}]\nupdate: {min_healthy_time: 100ms}\n";
    expect(&cluster.submit_with(job, &[]), 0, "healthy");
    assert_eq!(cluster.run(&["node", "cordon", "n1"]).code, 0);
    expect(&set(&cluster, "db", "second"), 1, "older version while node n1 is cordoned");
}

#[test]
fn set_fails_while_canaries_wait_for_a_promotion() {
    let cluster = Cluster::start_with_long_timeout(1);
    expect(&set(&cluster, "db", "first"), 0, "version 1");
    let keys = "secrets: [{name: db, env: DB}]\nupdate: {canary: 1, min_healthy_time: 100ms}\n";
    expect(&cluster.submit_with(&(job::shell("web", 2, "exec sleep 1000") + keys), &[]), 0, "healthy");
    for _ in 0..2 {
        expect(&set(&cluster, "db", "second"), 1, "`minijob deployment promote web` to replace");
    }
}

/// The secret is the URL of an alert channel, which must work on the restored server.
#[test]
fn restore_on_another_server_needs_the_key_of_the_snapshot() {
    let (mut cluster, hook) = (Cluster::start(0), Webhook::start());
    std::fs::write(cluster.dir().join("alerts.yml"), "channels: {chat: {slack: {url_secret: url}}}")
        .expect("writable");
    expect(&cluster.run(&["alert", "apply", "alerts.yml"]), 2, "minijob secret set url");
    expect(&set(&cluster, "url", &hook.url("/first")), 0, "version 1");
    expect(&cluster.run(&["alert", "apply", "alerts.yml"]), 0, "1 channel");
    expect(&set(&cluster, "url", "example.com"), 2, "secret `url` is not a URL");
    expect(&cluster.run(&["secret", "rm", "url"]), 1, "the alert configuration");
    expect(&cluster.run(&["operator", "snapshot", "save", "kept"]), 0, "secrets need the key");

    cluster.kill_server(Signal::SIGKILL);
    std::fs::rename(cluster.server_dir(), cluster.dir().join("lost")).expect("writable");
    cluster.start_server();
    let restore = |flags: &[&str]| {
        cluster.run(&[&["operator", "snapshot", "restore", "--yes", "kept"], flags].concat())
    };
    expect(&restore(&[]), 1, "--key-file");
    expect(&restore(&["--discard-secrets"]), 0, "no values");
    expect(&cluster.run(&["secret", "get", "url"]), 3, "is not stored");
    expect(&cluster.run(&["alert", "test", "chat"]), 1, "minijob secret set url");
    expect(&set(&cluster, "url", &hook.url("/second")), 0, "version 2");
    expect(&restore(&["--key-file", "lost/secrets.key"]), 0, "restored");

    cluster.kill_server(Signal::SIGKILL);
    cluster.start_server();
    expect(&cluster.run(&["alert", "test", "chat"]), 0, "");
    hook.wait_for("the test notification", |request| request.path == "/first");
}
