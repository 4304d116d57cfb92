//! Named networks, container names, volume creation settings and `colocate`.

use proto::model::{Job, StopFirstReason};

use super::super::parse;

/// Returns a colocated job with the groups `a` and `b`, each given as its group keys and its task keys.
fn job(a: (&str, &str), b: (&str, &str)) -> Result<Job, String> {
    let group = |(group, task): (&str, &str)| format!("{{tasks: {{t: {{image: x, {task}}}}}, {group}}}");
    let text = format!("name: shop\ncolocate: true\ngroups:\n  a: {}\n  b: {}\n", group(a), group(b));
    parse("job.yml", &text).map(|mut jobs| jobs.remove(0)).map_err(|errors| errors.to_string())
}

const PLAIN: (&str, &str) = ("", "");
const JOINS: &str = "docker: {networks: [n]}";
const NAMED: &str = "docker: {name: db}";
const SUBNET: &str = "networks: {n: {subnets: [{subnet: 10.0.0.0/24}]}}";
const ADDRESS: &str = "docker: {networks: {n: {ipv4_address: 10.0.0.5}}}";
const PORT: &str = "ports: {p: {static: 80}}";

#[test]
fn invalid_group_is_rejected() {
    let mount = "mounts: [{volume: v, to: /v, options: [nocopy]}]";
    for (group, task, expected) in [
        ("", JOINS, "the group has no network `n`"),
        ("networks: {n: {}}", "", "no container joins network `n`"),
        ("networks: {n: {name: host}}", JOINS, "reserves the network name `host`"),
        ("networks: {n: {name: 'container:x'}}", JOINS, "not a valid network name"),
        ("networks: {n: {external: true, internal: true}}", JOINS, "never created"),
        ("networks: {n: {subnets: [{subnet: 10.0.0.0/33}]}}", JOINS, "expected CIDR notation"),
        ("networks: {n: {subnets: [{subnet: 10.0.0.0/24, gateway: 10.0.1.1}]}}", JOINS, "not an address in"),
        ("networks: {n: {}}", "docker: {networks: [n], network: host}", "`networks` does not apply"),
        ("networks: {n: {}}", ADDRESS, "not in the `subnets`"),
        (&format!("{SUBNET}, update: {{order: start_first}}"), ADDRESS, "can have the static address"),
        ("count: 2", NAMED, "`count` is 2, but only one container"),
        ("update: {canary: 1}", NAMED, "can have the `docker.name`"),
        ("rerun: true", "", "only applies to batch groups"),
        ("count: 2, distinct: node", "", "sets `distinct`"),
        ("spread: meta.rack", "", "sets `spread`"),
        (&format!("{PORT}, count: 2"), "", "2 allocations and static port 80"),
        (&format!("{PORT}, update: {{canary: 1}}"), "", "only one copy can use static port 80"),
        ("volumes: {v: {path: /v, driver: nfs}}", "", "only applies to `docker` volumes"),
        ("volumes: {v: {docker: vv, create: true}}", "", "only applies to `path` volumes"),
        ("volumes: {v: {docker: vv, external: true, driver: nfs}}", "", "never created"),
        ("volumes: {v: {path: /v}}", mount, "`nocopy` is not valid"),
    ] {
        let error = job((group, task), PLAIN).expect_err(expected);
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

const MOUNTS: &str = "mounts: [{volume: v, to: /v}]";

#[test]
fn groups_that_cannot_share_a_node_are_rejected() {
    for (a, b, expected) in [
        (("node: n1", ""), ("node: n2", ""), "group `b` needs node `n2`"),
        ((PORT, ""), (PORT, ""), "both use static port 80"),
        (("", NAMED), ("", NAMED), "already has the container name `db`"),
        ((SUBNET, ADDRESS), (SUBNET, ADDRESS), "already has the address 10.0.0.5"),
        ((SUBNET, JOINS), ("networks: {n: {}}", JOINS), "network `n` differently"),
        (
            ("volumes: {v: {docker: vv}}", MOUNTS),
            ("volumes: {v: {docker: vv, driver: x}}", MOUNTS),
            "`vv` differently",
        ),
    ] {
        let error = job(a, b).expect_err(expected);
        assert!(error.contains(expected), "{expected}: {error}");
    }
    let udp = "ports: {p: {static: 80, protocol: udp}}, volumes: {v: {path: /}}";
    assert_eq!(job((PORT, ""), (udp, MOUNTS)).err(), None);
}

#[test]
fn only_settings_of_the_container_replace_it() {
    let group = |keys| job(keys, PLAIN).expect("valid").groups["a"].clone();
    for (before, after, is_in_place) in [
        ((SUBNET, JOINS), ("networks: {n: {}}", JOINS), false),
        (
            ("volumes: {v: {docker: vv}}", MOUNTS),
            ("volumes: {v: {docker: vv, external: true}}", MOUNTS),
            false,
        ),
        (("type: batch", ""), ("type: batch, rerun: true", ""), true),
    ] {
        assert_eq!(group(before).can_update_in_place(&group(after)), is_in_place, "{after:?}");
    }
    assert_eq!(group((PORT, NAMED)).stop_first_reason(), Some(StopFirstReason::ContainerName));
}

#[test]
fn group_inherits_only_the_networks_that_it_joins() {
    let text = |front: &str| {
        format!(
            "name: shop\nnetworks:\n  back: {{}}\n  front: {front}\ngroups:\n  \
             db: {{tasks: {{db: {{image: x, docker: {{networks: [back]}}}}}}}}\n  \
             web: {{tasks: {{web: {{image: x, docker: {{networks: [back, front]}}}}}}}}\n"
        )
    };
    let job = parse("job.yml", &text("{name: edge}")).expect("valid").remove(0);
    let names = |group: &str| job.groups[group].networks.values().map(|it| &*it.name).collect::<Vec<_>>();
    assert_eq!((names("db"), names("web")), (vec!["back"], vec!["back", "edge"]));
    let error = parse("job.yml", &text("{name: none}")).expect_err("reserved").to_string();
    assert!(error.starts_with("job.yml:4:3: group `web`: Docker reserves"), "{error}");
}
