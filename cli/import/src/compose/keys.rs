//! The keys of compose files, and what is to be said of those that have no counterpart.

use jobspec::yaml::{did_you_mean, nearest, quote};

use super::project::Project;
use super::value::{Key, Node};

/// What becomes of a key that nothing else reads.
#[derive(Clone, Copy, Debug)]
enum Fate {
    /// It is read.
    Read,
    /// It says nothing about how a project runs.
    Idle,
    /// It is left out, and the rest means the same: what is said of it.
    Left(&'static str),
    /// Without it the service would be another one: why, and what would be right.
    Refused(&'static str, &'static str),
}

use Fate::{Idle, Left, Read, Refused};

/// What a service can have.
const SERVICE: [(&str, Fate); 93] = [
    ("annotations", Left("images and engines have them, and tasks do not")),
    ("attach", Idle),
    ("blkio_config", Left("the disk is shared evenly")),
    ("build", Read),
    ("cap_add", Read),
    ("cap_drop", Read),
    ("cgroup", Left("the engine chooses")),
    ("cgroup_parent", Left("the engine chooses")),
    ("command", Read),
    ("configs", Read),
    ("container_name", Read),
    ("cpu_count", Read),
    ("cpu_percent", Left("it is for Windows")),
    ("cpu_period", Read),
    ("cpu_quota", Read),
    ("cpu_rt_period", Left("tasks have no real-time share")),
    ("cpu_rt_runtime", Left("tasks have no real-time share")),
    ("cpu_shares", Left("a container's share is what it reserves: `deploy.resources.reservations.cpus`")),
    ("cpus", Read),
    ("cpuset", Read),
    ("credential_spec", Refused("it is for Windows", "")),
    ("depends_on", Read),
    ("deploy", Read),
    ("develop", Idle),
    ("device_cgroup_rules", Refused("devices are given one by one", "name them: `devices: [/dev/ttyUSB0]`")),
    ("devices", Read),
    ("dns", Read),
    ("dns_opt", Read),
    ("dns_search", Read),
    ("domainname", Read),
    ("driver_opts", Idle),
    ("entrypoint", Read),
    ("env_file", Read),
    ("environment", Read),
    ("expose", Read),
    (
        "external_links",
        Left(
            "containers of other projects are not found by name: give their address in `environment`, or an `extra_hosts`",
        ),
    ),
    ("extra_hosts", Read),
    ("gpus", Refused("GPUs are not given to containers yet", "leave it out to run without")),
    ("group_add", Read),
    ("healthcheck", Read),
    ("hostname", Read),
    ("image", Read),
    ("init", Read),
    ("ipc", Read),
    ("isolation", Left("it is for Windows")),
    ("label_file", Read),
    ("labels", Read),
    ("links", Read),
    ("logging", Read),
    ("mac_address", Left("the engine chooses one")),
    ("mem_limit", Read),
    ("mem_reservation", Read),
    ("mem_swappiness", Left("it is that of the node")),
    ("memswap_limit", Left("a container swaps as the node does")),
    ("models", Refused("no models are provided", "give the address of one in `environment`")),
    ("net", Refused("it is `network_mode` since 2016", "write `network_mode: ...`")),
    ("network_mode", Read),
    ("networks", Read),
    ("oom_kill_disable", Left("what has too little memory is ended")),
    ("oom_score_adj", Read),
    ("pid", Read),
    ("pids_limit", Read),
    ("platform", Read),
    ("ports", Read),
    (
        "post_start",
        Refused(
            "nothing is run in a container that has started",
            "put it into the image's start, or into a service of its own",
        ),
    ),
    ("pre_stop", Refused("nothing is run in a container before it stops", "let it listen to `stop_signal`")),
    ("privileged", Read),
    ("profiles", Read),
    ("provider", Refused("nothing is provided by programs of this machine", "")),
    ("pull_policy", Read),
    ("read_only", Read),
    ("restart", Read),
    ("runtime", Read),
    ("scale", Read),
    ("secrets", Read),
    ("security_opt", Read),
    ("shm_size", Read),
    ("stdin_open", Read),
    ("stop_grace_period", Read),
    ("stop_signal", Read),
    ("storage_opt", Left("a container may fill the disk of its node")),
    ("sysctls", Read),
    ("tmpfs", Read),
    ("tty", Read),
    ("ulimits", Read),
    (
        "use_api_socket",
        Refused(
            "the engine's socket is not given away",
            "mount it: `/var/run/docker.sock:/var/run/docker.sock`",
        ),
    ),
    ("user", Read),
    ("userns_mode", Left("it is that of the engine")),
    ("uts", Left("a container has a host name of its own")),
    ("volume_driver", Left("volumes are on the disk of their node")),
    ("volumes", Read),
    ("volumes_from", Read),
    ("working_dir", Read),
];

/// What can stand at the top.
const TOP: [(&str, Fate); 9] = [
    ("configs", Read),
    ("include", Read),
    ("models", Idle),
    ("name", Read),
    ("networks", Read),
    ("secrets", Read),
    ("services", Read),
    ("version", Idle),
    ("volumes", Read),
];

/// What `deploy` can have.
const DEPLOY: [(&str, Fate); 9] = [
    ("endpoint_mode", Left("there is no virtual address: each replica has a port of its own")),
    ("labels", Read),
    ("mode", Read),
    ("placement", Read),
    ("replicas", Read),
    ("resources", Read),
    ("restart_policy", Read),
    ("rollback_config", Left("a new version is not taken back by itself yet: `minijob revert` does it")),
    ("update_config", Left("replicas are replaced one by one, the next when all others are healthy")),
];

/// Says what becomes of the keys of the file itself.
pub(super) fn top(project: &mut Project<'_>, root: &Node) {
    fates(project, root, &TOP, "the file");
}

/// Says what becomes of the keys of a service that have no counterpart.
pub(super) fn service(project: &mut Project<'_>, service: &Node) {
    fates(project, service, &SERVICE, "a service");
}

/// Says what becomes of the keys of `deploy`.
pub(super) fn deploy(project: &mut Project<'_>, deploy: &Node) {
    fates(project, deploy, &DEPLOY, "`deploy`");
}

fn fates(project: &mut Project<'_>, node: &Node, table: &[(&'static str, Fate)], what: &str) {
    for (key, value) in node.entries().iter().filter(|(key, _)| !key.text.starts_with("x-")) {
        let Some((_, fate)) = table.iter().find(|(name, _)| *name == key.text) else {
            unknown(project, key, what, table.iter().map(|(name, _)| *name));
            continue;
        };
        let says_nothing = matches!(&value.value, super::value::Value::Null);
        match fate {
            Read | Idle => {}
            _ if says_nothing => {}
            Left(why) => project.note(key.at, format!("`{}` is left out: {why}", key.text)),
            Refused(why, hint) => {
                project.fault(key.at, format!("`{}` has no counterpart: {why}", key.text), *hint)
            }
        }
    }
}

fn unknown(project: &mut Project<'_>, key: &Key, what: &str, names: impl Iterator<Item = &'static str>) {
    let hint = nearest(&key.text, names).map(did_you_mean).unwrap_or_default();
    project.fault(key.at, format!("{} is no key of {what}", quote(&key.text)), hint);
}

impl Project<'_> {
    /// Refuses the keys of a mapping that are none of these.
    pub fn known_keys(&mut self, node: &Node, what: &str, names: &[&'static str]) {
        for (key, _) in node.entries() {
            if !names.contains(&key.text.as_str()) && !key.text.starts_with("x-") {
                unknown(self, key, what, names.iter().copied());
            }
        }
    }
}
