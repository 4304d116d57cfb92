//! Job files that run the same shell script as a process or in a container.

/// A script that does nothing, and exits at once when it is stopped.
pub(crate) const IDLE: &str = "trap exit TERM; sleep 100000 & wait";

/// The names of the jobs that [`both`] returns.
pub(crate) const BOTH: [&str; 2] = ["process", "container"];

/// Returns a service job with extra YAML keys appended.
pub(crate) fn process(name: &str, script: &str, more: &str) -> String {
    format!("name: {name}\ncommand: /bin/sh\nargs: [-c, {}]\n{more}\n", quote(script))
}

/// Like [`process`], for a container.
pub(crate) fn container(name: &str, script: &str, more: &str) -> String {
    format!("name: {name}\nimage: busybox:1.36\nargs: [sh, -c, {}]\n{more}\n", quote(script))
}

/// Returns one job for each driver.
pub(crate) fn both(script: &str, more: &str) -> [String; 2] {
    [process(BOTH[0], script, more), container(BOTH[1], script, more)]
}

fn quote(script: &str) -> String {
    serde_json::to_string(script).expect("a string serializes to JSON, which is valid YAML")
}
