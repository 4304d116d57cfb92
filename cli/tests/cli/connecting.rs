//! Server selection, token discovery and connection errors.

use std::os::unix::fs::PermissionsExt;

use proto::view::Health;

use crate::sandbox::{Sandbox, wait_for_outcome};
use crate::server::{Script, Server, TOKEN, dead_address};
use crate::views::summary;

fn server() -> Server {
    Server::start(Script { jobs: vec![summary("web", Health::Healthy)], ..Script::default() })
}

#[test]
fn unreachable_server_exits_with_4_and_a_hint() {
    let address = dead_address();
    let sandbox = Sandbox::new();
    let expected = format!(
        "error: no server can be reached at {address}: connection refused\n\
         hint: start a local cluster with `minijob dev`, or set the server address with --addr or MINIJOB_ADDR\n"
    );
    sandbox.run_against(&address, &["status"]).expect(4, "", &expected);
    let json = sandbox.run_against(&address, &["status", "--json"]);
    assert_eq!((json.code, &json.error_json()["kind"]), (Some(4), &"unavailable".into()));
}

#[test]
fn default_address_is_the_local_server() {
    // A server may be running on this host, and it may accept or reject the token. Each outcome shows that
    // the default address was used.
    let output = Sandbox::new().run(&["status", "--addr", ""]);
    let used_default =
        output.code == Some(0) || output.stderr.contains("http://127.0.0.1:4650") || output.code == Some(5);
    assert!(used_default, "{output:?}");
}

#[test]
fn fails_over_to_the_second_address() {
    let server = server();
    let addresses = format!("{},{}", dead_address(), server.url());
    assert_eq!(Sandbox::new().run_against(&addresses, &["status"]).code, Some(0));
}

#[test]
fn error_lists_each_unreachable_server() {
    let (first, second) = (dead_address(), dead_address());
    let output = Sandbox::new().run_against(&format!("{first},{second}"), &["status"]);
    assert_eq!(output.code, Some(4));
    assert!(output.stderr.starts_with("error: none of 2 servers can be reached\n"), "{output:?}");
    for address in [first, second] {
        assert!(output.stderr.contains(&format!("  {address}: connection refused\n")), "{output:?}");
    }
}

#[test]
fn non_grpc_listener_counts_as_unreachable() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    // The thread runs until the test process exits, so the client may retry any number of times.
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let _ = std::io::Write::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let output = Sandbox::new().run_against(&address.to_string(), &["status"]);
    assert_eq!(output.code, Some(4), "{output:?}");
    assert!(output.stderr.contains("connection closed without a response"), "{output:?}");
}

#[test]
fn https_address_without_ca_is_a_usage_error() {
    let output = Sandbox::new().run(&["status", "--addr", "https://10.0.0.1:4650"]);
    assert_eq!(output.code, Some(2));
    assert!(output.stderr.contains("no CA certificate to verify https://10.0.0.1:4650"), "{output:?}");
}

#[test]
fn wrong_token_exits_with_5_and_names_its_source() {
    let server = server();
    Sandbox::new().run(&["status", "--addr", &server.url(), "--token", "wrong"]).expect(
        5,
        "",
        "error: unknown token\n\
         hint: the token came from --token or MINIJOB_TOKEN; check that it belongs to this cluster\n",
    );
}

/// Writes the discovery file of `minijob dev`, with the given PID and the start time of the test process.
fn write_dev_file(sandbox: &Sandbox, addr: &str, token: &str, pid: u32) {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", std::process::id())).expect("own stat");
    let after_name = stat.rsplit_once(')').expect("a name").1;
    let start_ticks: u64 =
        after_name.split_ascii_whitespace().nth(19).expect("a field").parse().expect("a number");
    let contents = serde_json::json!({"addr": addr, "token": token, "pid": pid, "start_ticks": start_ticks});
    sandbox.file("minijob-dev.json", &contents.to_string());
    let mode = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(sandbox.path("minijob-dev.json"), mode).expect("mode set");
}

#[test]
fn running_dev_server_is_discovered() {
    let server = server();
    let sandbox = Sandbox::new();
    write_dev_file(&sandbox, &server.url(), TOKEN, std::process::id());
    assert_eq!(sandbox.run(&["status"]).code, Some(0));
    let by_address = sandbox.run(&["status", "--addr", &server.url()]);
    assert_eq!(
        by_address.code,
        Some(0),
        "the dev token is also used with an explicit address: {by_address:?}"
    );
}

#[test]
fn stale_dev_file_is_ignored() {
    let server = server();
    let sandbox = Sandbox::new();
    write_dev_file(&sandbox, &server.url(), TOKEN, u32::MAX);
    let output = sandbox.run(&["status"]);
    assert!(server.script().list_requests.is_empty(), "{output:?}");
}

#[test]
fn token_of_the_users_local_server_is_discovered() {
    let system_token = std::fs::File::open("/var/lib/minijob/server/token");
    assert!(
        system_token.is_err(),
        "the token of this host's server takes precedence; run this test as another user"
    );
    let server = server();
    let sandbox = Sandbox::new();
    let directory = sandbox.home().join(".local/share/minijob/server");
    std::fs::create_dir_all(&directory).expect("created");
    std::fs::write(directory.join("token"), format!("{TOKEN}\n")).expect("written");
    let mut command = sandbox.command(&["status"]);
    command.env("MINIJOB_ADDR", server.url());
    let output = wait_for_outcome(command.spawn().expect("the command starts"));
    assert_eq!(output.code, Some(0), "{output:?}");
}
