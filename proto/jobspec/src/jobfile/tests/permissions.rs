//! Checks that docs/reference/job-permissions.md classifies every key, and that the code enforces its first table.

use super::super::keys::Level;
use super::super::{parse, schema};

const PAGE: &str = include_str!("../../../../../docs/reference/job-permissions.md");

/// Returns the keys in the tables of `text` as sorted `LEVEL.KEY`.
fn classified(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for row in text.lines().filter_map(|line| line.strip_prefix("| ")) {
        let mut cells = row.split(['|', '(']);
        let (level, keys) = cells.next().zip(cells.next()).expect("a row has two cells");
        found.extend(keys.split('`').skip(1).step_by(2).map(|key| format!("{}.{key}", level.trim())));
    }
    found.sort();
    found
}

#[test]
fn every_key_is_classified_exactly_once() {
    let mut documented = classified(PAGE);
    for level in Level::ALL {
        for key in level.keys().iter() {
            let name = format!("{}.{}", schema::title(*level), key.name);
            let at = documented.binary_search(&name).unwrap_or_else(|_| {
                panic!(
                    "add `{name}` to docs/reference/job-permissions.md, and deny what it grants by default"
                )
            });
            documented.remove(at);
        }
    }
    assert_eq!(documented, [""; 0], "these keys are listed twice or do not exist");
}

/// A hostile value for each key that can need `allow_root`.
const HOSTILE: &str = "
    task.user: root; task.capabilities: [setuid]; task.new_privileges: true; task.nice: -1; task.oom_score_adj: -1;
    task.rlimits: {rtprio: 1}; docker.privileged: true; docker.cap_add: [sys_admin]; docker.runtime: other;
    docker.security_opt: ['label=disable']; docker.userns_mode: host; docker.devices: [/dev/sda]; docker.gpus: all;
    docker.device_cgroup_rules: ['b *:* rwm']; docker.pid: host; docker.ipc: host; docker.uts: host;
    docker.network: host; docker.network_of: other, network: none; docker.cgroup: host; docker.cgroup_parent: other;
    docker.ulimits: {rtprio: 1}; docker.cpu_shares: 2048; docker.tmpfs: ['/a:rbind']; docker.labels: {minijob.job: a};
    docker.logging: {driver: fluentd}; volume.driver: other; volume.options: {device: /dev/sda};
    volume.labels: {minijob.job: a}; mount.options: [rshared]; network.driver: macvlan; network.options: {parent: eth0};
    network.subnets: [{subnet: 8.8.8.0/24}]; network.labels: {minijob.job: a}";

#[test]
fn every_key_of_the_first_table_has_a_value_that_needs_allow_root() {
    let mut tested = Vec::new();
    for case in HOSTILE.split(';').map(str::trim) {
        let (level, setting) = case.split_once('.').unwrap();
        let key = setting.split(':').next().unwrap();
        let body = match level {
            "task" => format!("command: a, {setting}"),
            "docker" => format!("image: a, docker: {{{setting}}}"),
            "volume" => format!(
                "image: a, volumes: {{v: {{docker: data, {setting}}}}}, mounts: [{{volume: v, to: /v}}]"
            ),
            "mount" => {
                format!("image: a, volumes: {{v: {{path: /v}}}}, mounts: [{{volume: v, to: /v, {setting}}}]")
            }
            _ => format!("image: a, networks: {{n: {{{setting}}}}}, docker: {{networks: [n]}}"),
        };
        match parse("job.yml", &format!("{{name: a, {body}}}")) {
            Ok(jobs) => {
                let group = &jobs[0].groups["a"];
                let found: Vec<_> = group.root_settings().chain(group.tasks["a"].root_settings()).collect();
                assert!(found.iter().any(|it| it.split('.').any(|part| part == key)), "{case}: {found:?}");
            }
            // The parser refuses minijob's own labels on every node.
            Err(errors) => {
                assert!(key == "labels" && errors.to_string().contains("minijob."), "{case}: {errors}")
            }
        }
        tested.push(format!("{level}.{key}"));
    }
    tested.sort();
    assert_eq!(tested, classified(PAGE.split("\n## ").nth(1).unwrap()));
}
