//! Runs two stacks on a real Swarm of two nodes, moves them to minijob on the same hosts, and compares what their
//! containers see. Swarm's virtual addresses and its routing mesh need IPVS, so they are not compared.

mod behavior;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::time::Duration;

use faults::cluster::Cluster;
use faults::host::Host;
use support::command::CommandOutput;
use support::wait::until;

const TIMEOUT: Duration = Duration::from_secs(120);
const STACKS: [&str; 2] = ["shop", "edge"];
const FILES: [(&str, &str); 5] = [
    ("shop.yml", include_str!("shop.yml")),
    ("edge.yml", include_str!("edge.yml")),
    ("app.env", "T_QUOTED=\"a\" # $b\n"),
    (".env", "FROM_DOTENV=read\n"),
    ("value", "external"),
];

/// The services that run on each host.
const PLACEMENT: [&str; 2] =
    ["shop_client shop_node_agent shop_web", "edge_proxy shop_again shop_db shop_node_agent shop_web"];

/// A calling service, some names, and the tasks that each name reaches.
const NAMES: [(&str, &str, &str); 8] = [
    ("shop_client", "web shop_web tasks.web tasks.shop_web web.shop_default", "web.1 web.2"),
    ("shop_client", "web2", "web.2"),
    ("shop_client", "db shop_db postgres", "db"),
    ("shop_client", "node_agent tasks.node_agent", "agent"),
    ("shop_web", "shop_db tasks.db postgres", ""),
    ("shop_web", "proxy edge_proxy", "proxy"),
    ("edge_proxy", "web shop_web tasks.shop_web", "web.1 web.2"),
    ("edge_proxy", "shop_db client shop_client", ""),
];

/// A service, and a script that must print the same in both systems.
const SCRIPTS: [(&str, &str); 9] = [
    ("shop_web", "hostname"),
    ("shop_node_agent", "hostname"),
    ("shop_client", "env | grep ^T_ | sort"),
    ("shop_client", "tr '\\0' '|' </proc/1/cmdline"),
    ("shop_client", "cat /own /etc/site.conf /run/secrets/key /run/secrets/token"),
    ("shop_client", "stat -Lc '%n %a %u %g' /own /etc/site.conf /run/secrets/key /run/secrets/token"),
    ("shop_client", "grep -e /scratch -e /dev/shm /proc/mounts; ls /dev"),
    ("shop_client", "for name in web node_agent db; do probe resolve tasks.$name | wc -w; done"),
    ("shop_db", "wc -l /data/again /data/once"),
];

#[test]
#[ignore = "takes more than a minute"]
fn stacks_behave_as_in_a_real_swarm() {
    let mut cluster = Cluster::for_names(2);
    cluster.start_docker(&[0, 1]);
    let dir = cluster.net.dir().to_owned();
    for (name, text) in FILES {
        fs::write(dir.join(name), text).expect("writable");
    }
    deploy_to_swarm(&cluster).expect("Swarm accepts the stacks");
    let in_swarm = until(TIMEOUT, "the stacks run in Swarm", || observe(&cluster));
    println!("{in_swarm:#?}");
    exec(&cluster, "shop_db", "rm /data/*; echo kept >/data/marker").expect("the volume is writable");
    leave_swarm(&cluster);

    for (host, meta) in cluster.hosts.iter_mut().zip(["swarm_role=manager", "swarm_role=worker,zone=b"]) {
        host.environment.push(("MINIJOB_META".into(), meta.into()));
    }
    cluster.bootstrap();
    for secret in ["site", "token"] {
        cluster.run_ok(&["secret", "set", secret, "--from-file", &dir.join("value").to_string_lossy()]);
    }
    for stack in STACKS {
        cluster.run_ok(&["run", "--stack", stack, &dir.join(format!("{stack}.yml")).to_string_lossy()]);
    }
    assert_eq!(until(TIMEOUT, "the stacks run in minijob", || observe(&cluster)), in_swarm);
    assert_eq!(exec(&cluster, "shop_db", "cat /data/marker"), Ok(["kept".to_owned()].into()));
}

/// Removes the stacks first, because a node that leaves keeps the networks of its running containers forever.
fn leave_swarm(cluster: &Cluster) {
    let remove = format!("docker stack rm {}", STACKS.join(" "));
    until(TIMEOUT, "the stacks are removed", || docker(cluster, &cluster.hosts[0], &remove));

    for host in cluster.hosts.iter().rev() {
        let is_empty = |list: &str| docker(cluster, host, &format!("! docker {list} --quiet | grep ."));

        until(TIMEOUT, "Swarm's containers are gone", || is_empty("ps --all"));
        docker(cluster, host, "docker swarm leave --force").expect("the node leaves");
        until(TIMEOUT, "Swarm's networks are gone", || is_empty("network ls --filter driver=overlay"));
    }
}

fn deploy_to_swarm(cluster: &Cluster) -> Result<String, String> {
    let (manager, worker) = (&cluster.hosts[0], &cluster.hosts[1]);
    docker(cluster, manager, &format!("docker swarm init --advertise-addr {}", manager.address()))?;
    let token = docker(cluster, manager, "docker swarm join-token --quiet worker")?;
    docker(cluster, worker, &format!("docker swarm join --token {token} {}", manager.address()))?;
    let script = format!(
        "docker node update --label-add zone=b $(docker node ls --quiet --filter role=worker)
         docker network create --driver overlay proxy
         docker config create site value
         docker secret create token value
         for stack in {}; do docker stack deploy --resolve-image never -c $stack.yml $stack; done",
        STACKS.join(" ")
    );
    docker(cluster, manager, &script)
}

/// Checks the placement, the published port and the names, and returns the outputs of [`SCRIPTS`].
fn observe(cluster: &Cluster) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    for (host, expected) in cluster.hosts.iter().zip(PLACEMENT) {
        let list = r#"docker ps --format '{{.Label "com.docker.swarm.service.name"}}' | sort | xargs"#;
        let found = docker(cluster, host, list)?;
        if found != expected {
            return Err(format!("{} runs {found}", host.node()));
        }
    }
    exec(cluster, "shop_again", "test $(wc -l </data/again) = 2")?;
    exec(cluster, "shop_client", &format!("probe get {} 5432", cluster.hosts[1].address()))?;
    for (caller, names, expected) in NAMES {
        for name in names.split(' ') {
            // A virtual address reaches both replicas within a few connections. The fourth word is `VERSION`.
            let script = format!(
                "addresses=$(probe resolve {name}) || exit 0
                 for to in $addresses $addresses $addresses; do probe get $to 80 || echo . . . failed; done |
                 cut -d ' ' -f 4 | sort -u | xargs"
            );
            let reached = exec(cluster, caller, &script)?;
            if Vec::from_iter(&reached) != [expected] {
                return Err(format!("{name} reaches {reached:?} from {caller}"));
            }
        }
    }
    let run = |(service, script)| Ok((format!("{service}: {script}"), exec(cluster, service, script)?));
    SCRIPTS.into_iter().map(run).collect()
}

/// Runs a script in each container of a service, and returns the distinct outputs.
fn exec(cluster: &Cluster, service: &str, script: &str) -> Result<BTreeSet<String>, String> {
    let mut outputs = BTreeSet::new();
    let list = format!("docker ps --quiet --filter label=com.docker.swarm.service.name={service}");
    for host in &cluster.hosts {
        for id in docker(cluster, host, &list)?.lines() {
            outputs.insert(docker(cluster, host, &format!("docker exec -i {id} sh <<'END'\n{script}\nEND"))?);
        }
    }
    if outputs.is_empty() { Err(format!("{service} has no container")) } else { Ok(outputs) }
}

/// Runs a script in the directory of the stacks, with the Docker daemon of a host.
fn docker(cluster: &Cluster, host: &Host, script: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(cluster.net.dir());
    command.env("DOCKER_HOST", format!("unix://{}", host.docker().socket().display()));
    let output = CommandOutput::from(command.output().expect("the shell starts"));
    if output.code == 0 { Ok(output.stdout.trim().to_owned()) } else { Err(format!("{script}: {output:?}")) }
}
