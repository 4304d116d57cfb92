use std::fs;
use std::process::Command;

use support::cluster::Cluster;
use support::paths::peer;

/// Returns all output of a command that must succeed.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn generated_python_client_deploys_waits_reads_and_stops() {
    let cluster = Cluster::start(1);
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("http://{}", cluster.addr());
    let python = || {
        let mut command = Command::new(peer("openapi-python-client/bin/python"));
        command.current_dir(dir.path());
        command
    };

    let bearer = format!("Authorization: Bearer {}", cluster.token());
    let document = run(Command::new("curl").args(["-sf", "-H", &bearer, &format!("{url}/v1/openapi.json")]));
    fs::write(dir.path().join("api.json"), document).expect("writable");

    // The hooks only format the code.
    let config = "{post_hooks: [], content_type_overrides: {application/openmetrics-text: text/plain}}";
    fs::write(dir.path().join("config.yml"), config).expect("writable");
    let generate = "-m openapi_python_client generate --path api.json --config config.yml --meta none --output-path minijob --fail-on-warning";
    run(python().args(generate.split(' ')));

    run(python().args(["-c", include_str!("generated_client.py"), &url]).arg(cluster.token()));
}
