//! The web UI under the operator's own host name: behind nginx, and with the operator's certificate.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use support::cluster::Cluster;
use support::command::{CommandOutput, clean_command};
use support::daemon::Daemon;
use support::job;
use support::process::kill_mentioning;
use support::receivers::webhook::Webhook;
use support::wait::{DEFAULT_TIMEOUT, until};

const PUBLIC_URL: &str = "https://ui.example:8443";

/// Kills the processes whose arguments mention the directory.
struct KillOnDrop<'a>(&'a Path);

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        kill_mentioning(self.0);
    }
}

fn output(command: &mut Command) -> CommandOutput {
    command.output().expect("run the command").into()
}

/// Starts an nginx with two sockets. `host.sock` passes on the browser's host name, and `default.sock` does not.
fn start_nginx(dir: &Path, upstream: &str) -> Daemon {
    let at = dir.display();
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {at};"));
    let config = format!(
        "daemon off; master_process off; pid {at}/nginx.pid; events {{}}
http {{
  access_log off; {}
  server {{ listen unix:{at}/default.sock; location / {{ proxy_pass http://{upstream}; }} }}
  server {{
    listen unix:{at}/host.sock;
    location / {{ proxy_pass http://{upstream}; proxy_http_version 1.1; proxy_set_header Host $host; }}
  }}
}}",
        paths.join(" ")
    );
    std::fs::write(dir.join("nginx.conf"), config).expect("write the file");
    let mut command = Command::new("/usr/sbin/nginx");
    command.current_dir(dir).args(["-e", "stderr", "-c"]).arg(dir.join("nginx.conf"));
    Daemon::spawn(command)
}

#[test]
fn ui_works_behind_nginx_and_notifications_link_to_it() {
    let (cluster, hook) = (Cluster::start(0), Webhook::start());
    let dir = tempfile::tempdir().expect("a directory");
    let (nginx, _guard) = (start_nginx(dir.path(), cluster.addr()), KillOnDrop(dir.path()));
    let curl = |socket: &str, path: &str| {
        let mut command = Command::new("curl");
        command.args(["-siN", "-m", "60", "--noproxy", "*", "--unix-socket"]).arg(dir.path().join(socket));
        command.arg(format!("http://ui.example:8443{path}"));
        command
    };
    until(DEFAULT_TIMEOUT, "the unknown host is refused with a hint", || {
        let page = output(&mut curl("host.sock", "/ui/login")).stdout;
        if page.contains(" 403 ") && page.contains("public_url") { Ok(()) } else { Err(page + &nginx.logs()) }
    });
    assert_eq!(cluster.run(&["operator", "settings", "set", &format!("public_url={PUBLIC_URL}/")]).code, 0);
    assert_eq!(cluster.run(&["alert", "add", "webhook", &hook.url("/")]).code, 0);
    let link = format!("\"url\":\"{PUBLIC_URL}/ui/alerts\"");
    hook.wait_for("a link", |request| String::from_utf8_lossy(&request.body).contains(&link));
    cluster.submit(&job::batch("nightly", "true"));

    for socket in ["host.sock", "default.sock"] {
        let send = |method: &str, path: &str, origin: &str, body: &str, headers: &[&str]| {
            let mut command = curl(socket, path);
            command.args(["-X", method, "--json", body, "-H", &format!("Origin: {origin}")]);
            output(command.args(headers.iter().flat_map(|header| ["-H", header]))).stdout
        };
        let login =
            send("POST", "/ui/login", PUBLIC_URL, &format!("{{\"token\":\"{}\"}}", cluster.token()), &[]);
        let set_cookie = login.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect(&login);
        assert!(set_cookie.contains("; Secure"), "{login}");
        let cookie = format!("Cookie: {}", set_cookie.split(';').next().unwrap_or_default());
        let body: Value = serde_json::from_str(login.lines().last().unwrap_or_default()).expect(&login);
        let csrf = format!("Minijob-Csrf: {}", body["csrf"].as_str().expect(&login));

        let page = output(curl(socket, "/ui/jobs").args(["-H", &cookie])).stdout;
        assert!(page.starts_with("HTTP/1.1 200") && page.contains("nightly"), "{page}");

        // The comments between events are too short to arrive if nginx buffers the stream.
        let mut follow = curl(socket, "/ui/jobs");
        follow.args(["-H", &cookie, "-H", "Accept: text/event-stream"]).stdout(Stdio::piped());
        let mut child = follow.spawn().expect("run curl");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines().map_while(Result::ok);
        let is_live = lines.any(|line| line.starts_with("data:")) && lines.any(|line| line.starts_with(':'));
        child.kill().and_then(|()| child.wait()).expect("stop curl");
        assert!(is_live, "{socket}");

        for (origin, status) in [("https://ui.example:9", "HTTP/1.1 403"), (PUBLIC_URL, "HTTP/1.1 200")] {
            let response = send("DELETE", "/v1/jobs/nightly", origin, "", &[&cookie, &csrf]);
            assert!(response.starts_with(status), "{socket}, {origin}: {response}");
        }
    }
}

/// Creates a root CA, an intermediate CA, and two certificates with their chains. `ec.pem` expires in a day.
const CREATE_CERTIFICATES: &str = "
new() { name=$1; shift; openssl req -x509 -nodes -subj /CN=$name -keyout $name.key -out $name.pem \"$@\"; }
ec='-newkey ec -pkeyopt ec_paramgen_curve:P-256'
leaf='-CA middle.pem -CAkey middle.key -addext subjectAltName=DNS:localhost,DNS:ui.example'
new root $ec
new middle $ec -CA root.pem -CAkey root.key
new rsa -newkey rsa:2048 $leaf -addext basicConstraints=CA:false
new ec $ec -days 1 $leaf -addext basicConstraints=CA:false
cat middle.pem | tee -a rsa.pem >>ec.pem
cp rsa.pem tls.pem; cp rsa.key tls.key";

#[test]
fn operator_certificate_is_served_by_name_and_renewed_while_the_cli_keeps_the_cluster_ca() {
    let dir = tempfile::tempdir().expect("a directory");
    let _guard = KillOnDrop(dir.path());
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let created = output(Command::new("sh").args(["-ec", CREATE_CERTIFICATES]).current_dir(dir.path()));
    assert_eq!(created.code, 0, "{created:?}");
    assert_eq!(output(&mut clean_command(&["operator", "key", &path("key")])).code, 0);
    let mut command = clean_command(&["server", "--listen", "127.0.0.1:0", "--data-dir", &path("server")]);
    command.args(["--key-file", &path("key"), "--tls-cert", &path("tls.pem"), "--tls-key", &path("tls.key")]);
    let server = Daemon::spawn(command);
    let logged = |text: &str| {
        until(DEFAULT_TIMEOUT * 3, &format!("the server logs `{text}`"), || {
            let logs = server.logs();
            logs.split_once(text).map(|(_, rest)| rest.to_owned()).ok_or(logs.clone())
        })
    };
    let port: String =
        logged("serving at https://127.0.0.1:").chars().take_while(char::is_ascii_digit).collect();
    let expect_subject = |host: &str, ca: &str, subject: &str| {
        until(DEFAULT_TIMEOUT, &format!("{host} has the certificate {subject}"), || {
            let mut curl = Command::new("curl");
            curl.args(["-fv", "--noproxy", "*", "--connect-to", "::127.0.0.1:", "--cacert", &path(ca)]);
            let seen = output(curl.arg(format!("https://{host}:{port}/ui/login")));
            if seen.code == 0 && seen.stderr.contains(subject) { Ok(seen) } else { Err(format!("{seen:?}")) }
        })
    };
    expect_subject("ui.example", "root.pem", "CN=rsa");
    expect_subject("localhost", "root.pem", "CN=rsa");
    let by_address = expect_subject("127.0.0.1", "server/ca.pem", "CN=");
    assert!(!by_address.stderr.contains("Request CERT"), "a browser would ask for a client certificate");

    std::fs::copy(path("ec.pem"), path("tls.pem")).expect("copy the file");
    logged("the key does not belong to the first certificate");
    expect_subject("ui.example", "root.pem", "CN=rsa");
    std::fs::copy(path("ec.key"), path("tls.key")).expect("copy the file");
    logged("tls_cert is valid only until");
    expect_subject("ui.example", "root.pem", "CN=ec");

    let token = std::fs::read_to_string(path("server/token")).expect("the server has written its token");
    let hook = Webhook::start();
    let mut cli = clean_command(&["alert", "add", "webhook", &hook.url("/")]);
    cli.env("MINIJOB_ADDR", format!("https://localhost:{port}")).env("MINIJOB_TOKEN", token.trim());
    let added = output(cli.env("MINIJOB_CA_FILE", path("server/ca.pem")));
    assert_eq!(added.code, 0, "{added:?}");
    hook.wait_for("the alert", |request| {
        String::from_utf8_lossy(&request.body).contains("certificate_expiring")
    });
}
