//! Artifacts from a real nginx, over HTTP and HTTPS.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use support::cluster::{Cluster, pids};
use support::command::run_with_stdin;
use support::docker::DockerDaemon;
use support::wait::{DEFAULT_TIMEOUT, until};

/// Creates the downloads. `app` prints how often it has started in its directory.
const FILES: &str = r#"
printf '#!/bin/sh\necho x >> data; echo "started $(wc -l < data)"; exec sleep $1\n' > app
chmod +x app; : > data; ln -s ../../record link; head -c 2M /dev/zero > zeros; head -c 900000 zeros > large
tar czf app.tar.gz app data; tar cf link.tar app link; tar czf bomb.tgz zeros
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert -subj /CN=test \
  -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE"#;

const CONFIG: &str = r#"
daemon off; master_process off; pid pid; events {}
http {
  log_format short '$host $uri $status $http_authorization';
  access_log log short;
  server {
    listen HTTP; listen 127.0.0.1:HTTPS ssl; ssl_certificate cert; ssl_certificate_key key; root .;
    location /private/ {
      if ($http_authorization != "Bearer canary") { return 401; }
      if ($http_x_city != "Zürich") { return 400; }
      return 302 http://localhost:HTTP/app.tar.gz;
    }
    location /local { return 302 http://localhost:HTTP/app; }
    location /slow { limit_rate 3k; try_files /large =404; }
    location /flaky { try_files /up =503; }
  }
}"#;

struct Nginx {
    process: std::process::Child,
    dir: tempfile::TempDir,
    http: u16,
    https: u16,
}

fn shell(dir: &std::path::Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().expect("run sh");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

impl Nginx {
    /// The caller must be in a private network namespace, because the ports are fixed and open to all addresses.
    fn start(http: u16) -> Self {
        let (dir, https) = (tempfile::tempdir().expect("a directory"), http + 1);
        shell(dir.path(), &format!("chmod 755 .{FILES}"));
        let config = CONFIG.replace("HTTPS", &https.to_string()).replace("HTTP", &http.to_string());
        std::fs::write(dir.path().join("conf"), config).expect("write the configuration");
        let mut command = Command::new("/usr/sbin/nginx");
        let process =
            command.args(["-c", "conf", "-e", "stderr", "-p"]).arg(dir.path()).spawn().expect("run nginx");
        let nginx = Self { process, dir, http, https };
        until(DEFAULT_TIMEOUT, "nginx listens", || {
            std::net::TcpStream::connect(("127.0.0.1", https)).map_err(|error| error.to_string())
        });
        nginx
    }

    /// Returns an artifact with the checksum of `file`.
    fn artifact(&self, host: &str, path: &str, file: &str) -> Value {
        let sum = shell(self.dir.path(), &format!("sha256sum {file}"));
        json!({"url": format!("http://{host}:{}/{path}", self.http), "sha256": sum[..64]})
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).expect("read the access log")
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn private_network() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("create a network namespace");
    shell("/".as_ref(), "ip link set lo up");
}

fn deploy(cluster: &Cluster, job: &Value, expected_error: &str) {
    let run = cluster.submit_with(&job.to_string(), &[]);
    let output = run.stdout + &run.stderr;
    assert!((run.code == 0) == expected_error.is_empty() && output.contains(expected_error), "{output}");
}

fn wait_for_output(cluster: &Cluster, command: [&str; 2], expected: &str) {
    until(DEFAULT_TIMEOUT, expected, || {
        let logs = cluster.run(&command).stdout;
        if logs.contains(expected) { Ok(()) } else { Err(logs) }
    });
}

#[test]
fn program_is_downloaded_once_and_a_bad_artifact_stops_nothing() {
    private_network();
    let (nginx, mut cluster) = (Nginx::start(8080), Cluster::start_with_long_timeout(0));
    let config = cluster.dir().join("agent.yml");
    std::fs::write(&config, "artifacts: {max_download: 1MiB, max_unpacked: 1MiB}").expect("write agent.yml");
    cluster.add_agent_with(&["--config", config.to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    assert_eq!(run_with_stdin(cluster.command(&["secret", "set", "token"]), "canary\n").code, 0);
    let job = |artifact: Value| {
        json!({"name": "web", "count": 2, "command": "./app", "args": ["1000"], "artifacts": [artifact],
            "restart": {"delay": "100ms"}, "update": {"order": "stop_first", "min_healthy_time": "1s"}})
    };
    let public = nginx.artifact("127.0.0.1", "private/app.tar.gz", "app.tar.gz");
    let mut private = public.clone();
    private["headers"] =
        json!({"Authorization": {"secret": "token", "prefix": "Bearer "}, "X-City": "Zürich"});
    deploy(&cluster, &job(private.clone()), "");
    assert_eq!(nginx.log(), "127.0.0.1 /private/app.tar.gz 302 Bearer canary\nlocalhost /app.tar.gz 200 -\n");
    let running = || pids(&cluster.status("web").expect("job status"));
    let before = running();
    shell(format!("/proc/{}/cwd", before[0]).as_ref(), "test $(stat -c %u app) = $(stat -c %u .)");

    for (path, file, expected) in [
        ("app?signature=canary", "cert", "wrong checksum"),
        ("zeros", "zeros", "artifacts.max_download"),
        ("bomb.tgz", "bomb.tgz", "artifacts.max_unpacked"),
        ("link.tar", "link.tar", "may leave the task directory"),
    ] {
        deploy(&cluster, &job(nginx.artifact("127.0.0.1", path, file)), expected);
        assert_eq!(running(), before);
    }
    let mut other = job(public);
    (other["namespace"], other["restart"]) = (json!("other"), json!({"attempts": 0}));
    deploy(&cluster, &other, "401 Unauthorized");

    drop(nginx);
    before.iter().for_each(|pid| support::process::signal(*pid, Signal::SIGKILL));
    wait_for_output(&cluster, ["logs", "web"], "started 2");
    let mut second = job(private);
    second["name"] = json!("second");
    deploy(&cluster, &second, "");
    shell(&cluster.agent_dir(0), "if grep -rl 'Bearer canary' .; then exit 1; fi");
    assert!(!cluster.logs().contains("canary"));
}

#[test]
fn slow_failed_and_ended_tasks_hold_nothing_that_other_jobs_need() {
    private_network();
    let (nginx, mut cluster) = (Nginx::start(8080), Cluster::start_with_long_timeout(0));
    cluster.add_agent_with(&[]);
    cluster.wait_for_nodes(1);
    for (name, path, file) in
        [("slow", "slow", "large"), ("flaky", "flaky", "cert"), ("broken", "link.tar", "link.tar")]
    {
        let job = json!({"name": name, "command": "/bin/true", "artifacts": [nginx.artifact("127.0.0.1", path, file)],
            "restart": {"delay": if name == "flaky" { "1s" } else { "10m" }, "max_delay": "10m"}});
        let run = cluster.submit_with(&job.to_string(), &["--detach"]);
        assert_eq!(run.code, 0, "{}", run.stderr);
    }
    wait_for_output(&cluster, ["status", "slow"], " of 900 kB");
    wait_for_output(&cluster, ["status", "broken"], "may leave the task directory");
    let job = json!({"name": "fast", "type": "batch", "command": "/bin/ls",
        "artifacts": [nginx.artifact("127.0.0.1", "large", "large")]});
    deploy(&cluster, &job, "");
    until(DEFAULT_TIMEOUT, "the task directories are removed", || {
        let left =
            shell(&cluster.agent_dir(0), "find . -path '*/tasks/fast' -o -path '*/tasks/broken' || true");
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    wait_for_output(&cluster, ["logs", "fast"], "large");
    wait_for_output(&cluster, ["status", "flaky"], "503 Service Unavailable; retrying");
}

#[test]
fn container_gets_artifacts_but_not_the_nodes_loopback() {
    let docker = DockerDaemon::shared();
    let _netns = docker.enter();
    docker.image("e2e/artifacts:1", &json!({"User": "1234"}));
    shell("/".as_ref(), "ip address replace 192.0.2.30 dev lo");
    let (nginx, mut cluster) = (Nginx::start(8030), Cluster::start_with_long_timeout(0));
    cluster.add_agent_with(&["--docker-socket", docker.socket().to_str().expect("valid UTF-8")]);
    cluster.wait_for_nodes(1);
    let job = |name: &str, artifacts: Value| {
        json!({"name": name, "image": "e2e/artifacts:1", "artifacts": artifacts, "restart": {"attempts": 0},
            "args": ["sh", "-c", "test ! -k /minijob/task && test -x /opt/app/app && test -x /minijob/task/app && cd /minijob/task && exec /bin/app 1000"]})
    };
    for (name, host, path) in [("direct", "127.0.0.1", "app"), ("redirected", "192.0.2.30", "local")] {
        deploy(&cluster, &job(name, json!([nginx.artifact(host, path, "app")])), "loopback or link-local");
    }
    let mut isolated = job("isolated", json!([nginx.artifact("192.0.2.30", "app", "app")]));
    isolated["docker"] = json!({"network": "none"});
    deploy(&cluster, &isolated, "192.0.2.30 is an address of the node");
    let at = |file: &str, to: &str| {
        let mut artifact = nginx.artifact("192.0.2.30", file, file);
        artifact["to"] = json!(to);
        artifact
    };
    let artifacts = json!([at("app", "app"), at("app", "/bin/app"), at("app.tar.gz", "/opt/app")]);
    deploy(&cluster, &job("downloads", artifacts), "");
    wait_for_output(&cluster, ["logs", "downloads"], "started 1");
    assert!(!nginx.log().contains("localhost"), "{}", nginx.log());
    assert_eq!(cluster.run(&["stop", "--purge", "downloads"]).code, 0);
}

#[test]
fn rootless_supervise_verifies_https_and_retries() {
    private_network();
    let nginx = Nginx::start(8080);
    let (dir, mut artifact) = (nginx.dir.path(), nginx.artifact("", "", "app"));
    (artifact["url"], artifact["to"]) =
        (json!(format!("https://127.0.0.1:{}/flaky", nginx.https)), json!("app"));
    let job = json!({"name": "once", "type": "batch", "command": "./app", "args": ["0"], "artifacts": [artifact],
        "restart": {"attempts": 0}, "reschedule": {"attempts": 0}});
    std::fs::write(dir.join("job.yml"), job.to_string()).expect("write the job");
    std::fs::set_permissions(dir, PermissionsExt::from_mode(0o777)).expect("open the directory");
    // The user may be unable to reach the build directory.
    let program = std::fs::File::open(support::command::program()).expect("open the program");
    let supervise = |data_dir: &str, env: &[(&str, &str)]| {
        let mut command =
            Command::new(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&program)));
        command.args(["supervise", "job.yml", "--data-dir", data_dir]);
        command.env_clear().env("HOME", dir).envs(env.iter().copied()).current_dir(dir).uid(54321).gid(54321);
        let run = run_with_stdin(command, "");
        (run.code, run.stdout + &run.stderr)
    };
    let (code, output) = supervise("one", &[]);
    assert!(code != 0 && output.contains("unknown CA"), "{output}");
    std::thread::scope(|scope| {
        let run = scope.spawn(|| supervise("two", &[("SSL_CERT_FILE", &dir.join("cert").to_string_lossy())]));
        until(DEFAULT_TIMEOUT, "a request fails", || nginx.log().find("503").ok_or_else(|| nginx.log()));
        std::fs::hard_link(dir.join("app"), dir.join("up")).expect("publish the file");
        let (code, output) = run.join().expect("no panic");
        assert!(code == 0 && output.contains("started 1"), "{output}");
    });
}
