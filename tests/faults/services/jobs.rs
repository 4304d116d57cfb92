//! Job files for the tests of service names.

use super::IMAGE;

/// Reserves almost nothing, so that any number of tasks fit on a host.
pub const SMALL: &str = "resources: {cpu: 1m, memory: 1MiB, memory_limit: none}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    Process,
    Container,
}

/// Returns the keys of a task that runs `probe`.
pub fn probe(driver: Driver, args: &str) -> String {
    match driver {
        Driver::Process => format!("command: probe\nargs: [{args}]\n{SMALL}"),
        Driver::Container => format!("image: {IMAGE}\nargs: [probe, {args}]\n{SMALL}"),
    }
}

/// Returns a job whose processes listen on dynamic ports, and are reachable on port 80 of its name. It has no health check.
pub fn unchecked(name: &str, more: &str) -> String {
    let task = probe(Driver::Process, r#"serve, "${port.main}""#);
    format!("name: {name}\n{task}\nports: {{main: {{to: 80}}}}\n{more}\n")
}

/// Like [`unchecked`], with a TCP check.
pub fn server(name: &str, more: &str) -> String {
    unchecked(name, &format!("services: [{{port: main}}]\n{more}"))
}

/// Like [`unchecked`], with a check that runs a shell script every second. One result changes the health.
pub fn checked_by(name: &str, script: &str, more: &str) -> String {
    let script = serde_json::to_string(script).expect("JSON is valid YAML");
    let check = format!("{{script: [/bin/sh, -c, {script}], interval: 1s, timeout: 20s, failures: 1}}");
    unchecked(name, &format!("services: [{{port: main, checks: [{check}]}}]\n{more}"))
}

/// Returns a job whose containers listen on port 80 without declaring it.
pub fn container(name: &str, more: &str) -> String {
    format!("name: {name}\n{}\n{more}\n", probe(Driver::Container, "serve, '80'"))
}

/// Returns the keys that make a job a new version, whose deployment does not wait longer than necessary.
pub fn version(number: u32, update: &str) -> String {
    format!("env: {{VERSION: '{number}'}}\nupdate: {{min_healthy_time: 500ms, {update}}}")
}

/// Keeps a job off `n0`, which runs the server and most callers.
pub const OFF_N0: &str = r#"constraints: ['node.name != "n0"']"#;

/// Like [`OFF_N0`], for a job that starts on `n1`.
pub const FIRST_ON_N1: &str =
    "constraints: ['node.name != \"n0\"']\naffinities: [{if: 'node.name == \"n1\"', weight: 100}]";
