//! Daemon configuration, contexts, `up` and man pages.

use crate::sandbox::{Outcome, Sandbox};
use crate::server::{Script, Server, TOKEN};
use crate::views::summary;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use proto::view::Health;

/// Returns stdout with the temporary home directory replaced by `HOME`.
fn stdout(output: &Outcome, sandbox: &Sandbox) -> String {
    output.stdout.replace(&sandbox.home().display().to_string(), "HOME")
}

/// Runs a command with additional environment variables.
fn run_with_env(sandbox: &Sandbox, env: &[(&str, &str)], args: &[&str]) -> Outcome {
    let mut command = sandbox.command(args);
    command.envs(env.iter().copied());
    crate::sandbox::wait_for_outcome(command.spawn().expect("the program starts"))
}

#[test]
fn agent_print_config_shows_values_and_sources() {
    let sandbox = Sandbox::new();
    let file = sandbox.file(
        "agent.yml",
        "name: vm7\ndata_dir: /data/agent\nservers: [10.0.0.1:4650, 10.0.0.2]\nmeta: {rack: r1, note: 'a: b'}\n\
         reserve: {cpu: 500m, memory: 512MiB}\nvolumes:\n  pgdata: /srv/pg\nallow_root: true\ndefault_user: web\n",
    );
    let env = [("MINIJOB_ALLOW_PATHS", "/srv,/opt"), ("MINIJOB_NAME", "other"), ("MINIJOB_TOKEN", "s3cret")];
    let args =
        ["agent", "--config", &file, "--name", "vm8", "--http-addr", "127.0.0.1:4651", "--print-config"];
    let output = run_with_env(&sandbox, &env, &args);
    let expected = "\
name: vm8                                # --name
data_dir: /data/agent                    # agent.yml:2
servers: [10.0.0.1:4650, 10.0.0.2:4650]  # agent.yml:3
# token_file: not set                    # default
# join_token_file: not set               # default
# advertise: not set                     # default
# networks: not set                      # default
names: true                              # default
names_port: 4652                         # default
ingress_http: \"[::]:80\"                  # default
ingress_https: \"[::]:443\"                # default
http: 127.0.0.1:4651                     # --http-addr
meta: {note: \"a: b\", rack: r1}           # agent.yml:4
# failure_domain: not set                # default
# capacity: not set                      # default
reserve: {cpu: 500m, memory: 512MiB}     # agent.yml:5
volumes: {pgdata: /srv/pg}               # agent.yml:6
allow_paths: [/srv, /opt]                # MINIJOB_ALLOW_PATHS
allow_root: true                         # agent.yml:8
allow_users: []                          # default
default_user: web                        # agent.yml:9
# drain_on_shutdown: not set             # default
artifacts: {max_download: 2GiB, max_unpacked: 8GiB, max_entries: 200000, cache_size: 10GiB}  # default
docker: {socket: /var/run/docker.sock, keep_images: 7d}  # default
# registries: not set                    # default
# registrator: not set                   # default
# watch: not set                         # default
log_level: \"info,openraft=off\"           # default
log_json: false                          # default
# token: (not shown)                     # MINIJOB_TOKEN
";
    output.expect(0, expected, "");
}

#[test]
fn server_print_config_shows_values_and_sources() {
    let sandbox = Sandbox::new();
    let file = sandbox.file("server.yml", "name: s1\ndata_dir: /data/server\nraft: {heartbeat: 100ms}\n");
    let env = [("MINIJOB_CONFIG", file.as_str()), ("MINIJOB_ADVERTISE", "s1")];
    let output = run_with_env(&sandbox, &env, &["server", "--print-config", "--listen", "10.0.0.1:4650"]);
    let expected = "\
name: s1                          # server.yml:1
data_dir: /data/server            # server.yml:2
listen: 10.0.0.1:4650             # --listen
advertise: s1                     # MINIJOB_ADVERTISE
raft:
  heartbeat: 100ms                # server.yml:3
  election_timeout: 600ms..900ms  # default
# join: not set                   # default
# bootstrap_expect: not set       # default
# key_file: not set               # default
# tls_cert: not set               # default
# tls_key: not set                # default
snapshots:
  # to: not set                   # default
  every: 1h                       # default
  keep: 48                        # default
log_level: \"info,openraft=off\"    # default
log_json: false                   # default
";
    output.expect(0, expected, "");
    let json = run_with_env(&sandbox, &env, &["server", "--print-config", "--json"]).json();
    assert_eq!(json["items"][0], serde_json::json!({"key": "name", "value": "s1", "origin": "server.yml:1"}));
}

#[test]
fn printed_config_uses_absolute_paths() {
    let sandbox = Sandbox::new();
    std::fs::create_dir(sandbox.path("keys")).expect("a directory");
    for daemon in ["server", "agent"] {
        let printed = sandbox.run(&[daemon, "--name", "x", "--data-dir", "data", "--print-config"]);
        assert!(stdout(&printed, &sandbox).contains("\ndata_dir: HOME/data"), "{printed:?}");
        let file = sandbox.file("printed.yml", &printed.stdout);
        let again = sandbox.run(&[daemon, "--config", &file, "--print-config"]);
        assert!(stdout(&again, &sandbox).contains("\ndata_dir: HOME/data"), "{again:?}");
        let with_dot_dot = sandbox.run(&[daemon, "--data-dir", "keys/..", "--print-config"]);
        let stdout = stdout(&with_dot_dot, &sandbox);
        assert!(
            stdout.contains("\ndata_dir: HOME "),
            "`..` is not allowed in a configuration file: {with_dot_dot:?}"
        );
    }
}

#[test]
fn invalid_config_file_exits_with_2_before_startup() {
    let sandbox = Sandbox::new();
    let file = sandbox.file("agent.yml", "name: vm7\nservres: [10.0.0.1]\nreserve: {memory: 512}\n");
    let output = sandbox.run(&["agent", "--config", &file, "--data-dir", "data"]);
    let expected = "\
error: agent.yml: 2 errors
  agent.yml:2:1: unknown key `servres`
    | servres: [10.0.0.1]
    | ^
    did you mean `servers`?
  agent.yml:3:19: `memory` is `512` without a unit
    | reserve: {memory: 512}
    |                   ^
    did you mean `512MiB`?
";
    output.expect(2, "", expected);
    assert!(!sandbox.path("data").exists(), "no data directory was created");
    let output = sandbox.run(&["server", "--config", "none.yml"]);
    let hint = "hint: create the file, or pass an existing one with --config\n";
    output.expect(2, "", &format!("error: cannot read none.yml: no such file or directory\n{hint}"));
}

#[test]
fn context_selects_servers_token_and_namespace() {
    let jobs = vec![summary("shop", Health::Healthy)];
    let server = Server::start(Script { jobs, ..Script::default() });
    let sandbox = Sandbox::new();
    std::fs::create_dir_all(sandbox.path(".config/minijob")).expect("writable");
    sandbox.file("prod.token", TOKEN);
    // Nothing listens on the first address, so the client tries the second.
    let text = format!(
        "# mine\ncurrent: lab\nprod: {{address: ['127.0.0.1:1', '{}'], token_file: ~/prod.token, namespace: dmz}}\n\
         lab: {{address: 127.0.0.1:1}}\n",
        server.url()
    );
    sandbox.file(".config/minijob/contexts.yml", &text);

    let output = sandbox.run(&["-c", "prod", "status", "--json"]);
    assert_eq!((output.code, &output.json()["items"][0]["name"]), (Some(0), &"shop".into()), "{output:?}");
    let output = run_with_env(&sandbox, &[("MINIJOB_CONTEXT", "prod")], &["status"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    let output = run_with_env(&sandbox, &[("MINIJOB_ADDR", "127.0.0.1:2")], &["-c", "prod", "status"]);
    assert_eq!(output.code, Some(0), "the flag overrides the environment: {output:?}");
    assert_eq!(sandbox.run(&["status"]).code, Some(4), "the current context has no reachable server");
    let output = sandbox.run(&["status", "--addr", &server.url(), "--token", TOKEN]);
    assert_eq!(output.code, Some(0), "--addr overrides the current context: {output:?}");
    let output = sandbox.run(&["-c", "prd", "status"]);
    output.expect(2, "", "error: no context `prd`\nhint: did you mean `prod`?\n");

    sandbox.run(&["context", "use", "prod"]).expect(0, "prod is the current context\n", "");
    sandbox.run(&["context", "use", "prod"]).expect(0, "prod is already the current context\n", "");
    assert_eq!(sandbox.run(&["status"]).code, Some(0));
    let saved = std::fs::read_to_string(sandbox.path(".config/minijob/contexts.yml")).expect("exists");
    assert_eq!(saved, text.replace("current: lab", "current: prod"), "the rest of the file is unchanged");
    let listed = sandbox.run(&["context", "list", "--json"]).json();
    assert_eq!((&listed["items"][0]["name"], &listed["items"][1]["current"]), (&"lab".into(), &true.into()));
    let listed = sandbox.run(&["context", "list"]);
    assert!(listed.stdout.contains("*") && !listed.stdout.contains(TOKEN), "{listed:?}");
}

#[test]
fn empty_context_list_names_the_contexts_file() {
    let sandbox = Sandbox::new();
    let listed = sandbox.run(&["context", "list"]);
    assert_eq!((listed.code, listed.stderr.as_str()), (Some(0), ""), "{listed:?}");
    let file = sandbox.path(".config/minijob/contexts.yml").display().to_string();
    assert!(listed.stdout.starts_with(&format!("no contexts are defined in {file}\n")), "{listed:?}");
    let json = sandbox.run(&["context", "list", "--json"]);
    assert_eq!((json.code, &json.json()["items"]), (Some(0), &serde_json::json!([])));
}

#[test]
fn context_token_is_not_sent_to_other_servers() {
    let server = Server::start(Script::default());
    let sandbox = Sandbox::new();
    std::fs::create_dir_all(sandbox.path(".config/minijob")).expect("writable");
    sandbox.file(".config/minijob/contexts.yml", &format!("prod: {{address: 10.0.0.1, token: {TOKEN}}}\n"));
    let output = sandbox.run(&["-c", "prod", "--addr", &server.url(), "status"]);
    assert_eq!(output.code, Some(5), "without a token: {output:?}");
}

#[test]
fn up_dry_run_prints_the_units() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&["up", "--dry-run"]);
    let program = std::fs::canonicalize(env!("CARGO_BIN_EXE_minijob")).expect("the binary exists");
    let units = stdout(&output, &sandbox).replace(&program.display().to_string(), "/usr/local/bin/minijob");
    let (_, units) = units.split_once("## /etc/systemd/system/minijob-server.service\n").expect("the units");
    let expected = "\
[Unit]
Description=minijob server
Wants=network-online.target
After=network-online.target
StartLimitIntervalSec=0

[Service]
ExecStart=/usr/local/bin/minijob server --config /etc/minijob/server.yml
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1
OOMScoreAdjust=-900
LimitNOFILE=65536
# Not strict, because the server writes to its data directory and to the snapshot directory.
ProtectSystem=full
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target

## /etc/systemd/system/minijob-agent.service
[Unit]
Description=minijob agent
# Start after the services that tasks depend on, and stop before them at shutdown.
Wants=network-online.target
After=network-online.target remote-fs.target nss-user-lookup.target docker.service minijob-server.service
StartLimitIntervalSec=0

[Service]
ExecStart=/usr/local/bin/minijob agent --config /etc/minijob/agent.yml
ExecReload=/bin/kill -HUP $MAINPID
Restart=always
RestartSec=1
OOMScoreAdjust=-900
# Tasks and their executor outlive the agent and may remain in its cgroup, so kill only the main process.
KillMode=process
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
# The agent extends the stop timeout while it drains the node or stops tasks. A hung agent is killed.
NotifyAccess=main

[Install]
WantedBy=multi-user.target
";
    assert_eq!(units, expected);
}

#[test]
fn up_join_installs_a_server_only_on_listed_hosts() {
    let sandbox = Sandbox::new();
    let token = format!("--join-token=mjjoin1-{0}-{0}", "a".repeat(32));
    for (join, credential, advice) in
        [("127.0.0.1", token.as_str(), "--key-file"), ("203.0.113.1", "--key-file=/k", "join-token create")]
    {
        let output = sandbox.run(&["up", "--dry-run", "--join", join, credential]);
        assert!(output.code == Some(2) && output.stderr.contains(advice), "{output:?}");
    }
    let dry_run = |join: &str, credential: &str| {
        let output = sandbox.run(&["up", "--dry-run", "--join", join, credential]);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout
    };
    let key = sandbox.path("cluster.key").display().to_string();
    let missing = sandbox.run(&["up", "--dry-run", "--join", "127.0.0.1", "--key-file", &key]);
    assert!(missing.code == Some(1) && missing.stderr.contains(&key), "{missing:?}");
    assert_eq!(sandbox.run(&["operator", "key", &key]).code, Some(0));
    // 203.0.113.0/24 is reserved for documentation, so these addresses are never local.
    let server = dry_run("203.0.113.1,127.0.0.1,203.0.113.3", &format!("--key-file={key}"));
    assert!(
        server.contains("join: [203.0.113.1:4650, 127.0.0.1:4650, 203.0.113.3:4650]\nbootstrap_expect: 3\n"),
        "{server}"
    );
    assert!(server.contains("servers: [127.0.0.1:4650, 203.0.113.1:4650, 203.0.113.3:4650]\n"), "{server}");
    let agent = dry_run("203.0.113.1,203.0.113.2,203.0.113.3", &token);
    assert!(
        !agent.contains("server.yml") && agent.contains("join_token_file: /etc/minijob/join-token\n"),
        "{agent}"
    );
}

#[test]
#[ignore = "needs root"]
fn up_and_down_fail_without_systemd_as_root() {
    assert!(nix::unistd::geteuid().is_root(), "this test needs root");
    // An empty /run hides the host's systemd. Only this thread and its child processes see the mount.
    unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace");
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).expect("private mounts");
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).expect("an empty /run");
    let sandbox = Sandbox::new();
    let output = sandbox.run(&["up"]);
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stderr.contains("server --data-dir /var/lib/minijob/server"), "{output:?}");
    assert_eq!(sandbox.run(&["down"]).code, Some(1));
}

#[test]
fn man_writes_a_page_per_command() {
    let sandbox = Sandbox::new();
    let output = sandbox.run(&["man", "--dir", "man1"]);
    assert_eq!(output.code, Some(0), "{output:?}");
    for command in ["dev", "run", "status", "server", "agent", "up", "context-use"] {
        assert!(sandbox.path(&format!("man1/minijob-{command}.1")).exists(), "{command}");
    }
    assert!(sandbox.run(&["man"]).stdout.contains(".TH minijob 1"));
}
