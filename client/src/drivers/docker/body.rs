//! Builds the Docker request that creates the container of an attempt.

use std::collections::HashMap;

use bollard::models::{
    ContainerCreateBody, DeviceMapping, EndpointSettings, HealthConfig, HostConfig, HostConfigLogConfig,
    Mount, MountType, NetworkingConfig, PortBinding, ResourcesUlimits,
};
use proto::model::{self, Healthcheck, Network, Rlimit};

use super::label::{self, Owner};
use crate::drivers::{Container, StartSpec};

/// The engine's own network for containers that need nobody.
const DEFAULT_NETWORK: &str = "bridge";
/// What the engine keeps of the output for us to read, per file: what an agent that is away for long misses beyond that is lost.
const LOG_BYTES: &str = "20m";
const LOG_FILES: &str = "2";

/// Returns whether a container is on the network of its allocation.
pub(super) fn has_own_network(container: &Container) -> bool {
    container.has_siblings && container.settings.network == Network::Bridge
}

/// Returns what a container is made of. `owner` is who looks after it.
pub(super) fn body_of(spec: &StartSpec, container: &Container, owner: &Owner) -> ContainerCreateBody {
    let settings = &container.settings;
    let given = |list: &[String]| Some(list.to_vec()).filter(|list| !list.is_empty());
    ContainerCreateBody {
        image: Some(settings.reference()),
        // Who has no address of its own has no name for it.
        hostname: matches!(settings.network, Network::Bridge | Network::None)
            .then(|| settings.hostname.clone().unwrap_or_else(|| spec.id.task.clone())),
        user: container.user.clone(),
        env: Some(spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect()),
        cmd: given(&spec.args),
        entrypoint: settings.entrypoint.clone(),
        working_dir: spec.workdir.as_ref().map(|path| path.display().to_string()),
        tty: Some(settings.tty),
        open_stdin: Some(settings.stdin_open),
        stop_signal: (spec.stop_signal != 0).then(|| spec.stop_signal.to_string()),
        healthcheck: settings.healthcheck.as_ref().map(health_of),
        labels: Some(label::of(spec, container, owner)),
        exposed_ports: Some(ports(container).map(|(inside, _)| inside).collect()),
        host_config: Some(host_of(spec, container, owner)),
        networking_config: has_own_network(container).then(|| endpoint_of(spec, settings, owner)),
        ..ContainerCreateBody::default()
    }
}

fn health_of(check: &Healthcheck) -> HealthConfig {
    let nanoseconds = |time: Option<std::time::Duration>| time.map(|time| time.as_nanos() as i64);
    HealthConfig {
        test: Some(check.test.clone()).filter(|test| !test.is_empty()),
        interval: nanoseconds(check.interval),
        timeout: nanoseconds(check.timeout),
        start_period: nanoseconds(check.start_period),
        retries: check.retries.map(i64::from),
        ..HealthConfig::default()
    }
}

fn endpoint_of(spec: &StartSpec, settings: &model::Container, owner: &Owner) -> NetworkingConfig {
    let names = std::iter::once(&spec.id.task).chain(&settings.aliases).cloned().collect();
    let endpoint = EndpointSettings { aliases: Some(names), ..EndpointSettings::default() };
    NetworkingConfig { endpoints_config: Some(HashMap::from([(owner.network(spec.id.alloc), endpoint)])) }
}

/// Returns every port inside, `80/tcp`, with what of the node is passed on to it.
fn ports(container: &Container) -> impl Iterator<Item = (String, PortBinding)> {
    container.publish.iter().flat_map(|port| {
        port.protocol.each().iter().map(move |protocol| {
            let binding = PortBinding {
                host_ip: port.address.map(|address| address.to_string()),
                host_port: Some(port.outside.to_string()),
            };
            (format!("{}/{protocol}", port.inside), binding)
        })
    })
}

fn host_of(spec: &StartSpec, container: &Container, owner: &Owner) -> HostConfig {
    let settings = &container.settings;
    let given = |list: &[String]| Some(list.to_vec()).filter(|list| !list.is_empty());
    // Whoever holds its address has these, too.
    let of_address = |list: &[String]| given(list).filter(|_| settings.network != Network::Shared);
    let upper =
        |list: &[String]| given(&list.iter().map(|name| name.to_ascii_uppercase()).collect::<Vec<_>>());
    let mut bindings: HashMap<String, Option<Vec<PortBinding>>> = HashMap::new();
    for (inside, binding) in ports(container) {
        bindings.entry(inside).or_default().get_or_insert_default().push(binding);
    }
    let memory = spec.limits.memory_bytes.map(|bytes| bytes as i64);
    HostConfig {
        // The same share that a process has: of 1024 a whole core.
        cpu_shares: Some((spec.cpu_millis * 1024 / 1000).max(2) as i64),
        nano_cpus: spec.limits.cpu_millis.map(|millis| millis as i64 * 1_000_000),
        memory,
        // What is written is the limit: no more of it in swap.
        memory_swap: memory,
        pids_limit: spec.limits.pids.map(i64::from),
        mounts: Some(mounts(spec, container)),
        log_config: Some(log_of(settings)),
        network_mode: Some(network_of(spec, container, owner)),
        port_bindings: Some(bindings),
        init: Some(settings.init),
        privileged: Some(settings.privileged),
        readonly_rootfs: Some(settings.read_only),
        cap_add: upper(&settings.cap_add),
        cap_drop: upper(&settings.cap_drop),
        dns: of_address(&settings.dns),
        dns_search: of_address(&settings.dns_search),
        dns_options: of_address(&settings.dns_options),
        extra_hosts: of_address(&settings.extra_hosts),
        group_add: given(&settings.group_add),
        security_opt: given(&settings.security_opt),
        devices: Some(settings.devices.iter().map(|device| device_of(device)).collect()),
        tmpfs: Some(settings.tmpfs.iter().map(|text| split_tmpfs(text)).collect()),
        shm_size: settings.shm_bytes.map(|bytes| bytes as i64),
        ulimits: Some(settings.ulimits.iter().map(|(name, limit)| ulimit_of(name, limit)).collect()),
        sysctls: Some(settings.sysctls.clone().into_iter().collect()),
        pid_mode: settings.pid.clone(),
        ipc_mode: settings.ipc.clone(),
        cpuset_cpus: settings.cpuset.clone(),
        runtime: settings.runtime.clone(),
        oom_score_adj: spec.isolation.oom_score_adj.map(i64::from),
        ..HostConfig::default()
    }
}

fn network_of(spec: &StartSpec, container: &Container, owner: &Owner) -> String {
    match container.settings.network {
        Network::Bridge if has_own_network(container) => owner.network(spec.id.alloc),
        Network::Bridge => DEFAULT_NETWORK.to_owned(),
        Network::Shared => format!("container:{}", owner.holder(spec.id.alloc)),
        Network::Host => "host".to_owned(),
        Network::None => "none".to_owned(),
    }
}

fn mounts(spec: &StartSpec, container: &Container) -> Vec<Mount> {
    let binds = spec.binds.iter().map(|bind| Mount {
        typ: Some(MountType::BIND),
        source: Some(bind.source.display().to_string()),
        target: Some(bind.target.display().to_string()),
        read_only: Some(bind.read_only),
        ..Mount::default()
    });
    let volumes = container.volumes.iter().map(|volume| Mount {
        typ: Some(MountType::VOLUME),
        source: Some(volume.name.clone()),
        target: Some(volume.target.display().to_string()),
        read_only: Some(volume.read_only),
        ..Mount::default()
    });
    binds.chain(volumes).collect()
}

/// The output is read from the engine, which keeps it also for a driver that sends it elsewhere.
fn log_of(settings: &model::Container) -> HostConfigLogConfig {
    match &settings.logging {
        Some(logging) => HostConfigLogConfig {
            typ: Some(logging.driver.clone()),
            config: Some(logging.options.clone().into_iter().collect()),
        },
        None => HostConfigLogConfig {
            typ: Some("json-file".to_owned()),
            config: Some(HashMap::from([
                ("max-size".to_owned(), LOG_BYTES.to_owned()),
                ("max-file".to_owned(), LOG_FILES.to_owned()),
            ])),
        },
    }
}

/// Reads `PATH[:INSIDE[:rwm]]`; the second may be the access, too.
fn device_of(text: &str) -> DeviceMapping {
    let mut parts = text.split(':');
    let path = parts.next().unwrap_or_default().to_owned();
    let (mut inside, mut access) = (path.clone(), "rwm".to_owned());
    for part in parts {
        match part.starts_with('/') {
            true => inside = part.to_owned(),
            false => access = part.to_owned(),
        }
    }
    DeviceMapping {
        path_on_host: Some(path),
        path_in_container: Some(inside),
        cgroup_permissions: Some(access),
    }
}

fn split_tmpfs(text: &str) -> (String, String) {
    let (path, options) = text.split_once(':').unwrap_or((text, ""));
    (path.to_owned(), options.to_owned())
}

fn ulimit_of(name: &str, limit: &Rlimit) -> ResourcesUlimits {
    // What the engine takes for no limit.
    let number = |limit: Option<u64>| Some(limit.map_or(-1, |limit| limit as i64));
    ResourcesUlimits { name: Some(name.to_owned()), soft: number(limit.soft), hard: number(limit.hard) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proto::model::Protocol;

    use super::*;
    use crate::drivers::container::{EngineVolume, Publish};
    use crate::drivers::{AttemptId, Bind, Program};

    fn owner() -> Owner {
        Owner::of(std::path::Path::new("/data"))
    }

    fn start(change: impl FnOnce(&mut StartSpec, &mut Container)) -> (StartSpec, Container) {
        let id = AttemptId { alloc: 5, task: "web".into(), attempt: 2 };
        let (mut spec, mut container) = (StartSpec::new(id, "", "/logs"), Container::new("nginx:1.25"));
        change(&mut spec, &mut container);
        spec.program = Program::Container(Box::new(container.clone()));
        (spec, container)
    }

    fn host(change: impl FnOnce(&mut StartSpec, &mut Container)) -> HostConfig {
        let (spec, container) = start(change);
        body_of(&spec, &container, &owner()).host_config.expect("it has one")
    }

    #[test]
    fn an_image_keeps_what_the_job_does_not_say() {
        let (spec, container) = start(|spec, _| spec.stop_signal = 0);
        let body = body_of(&spec, &container, &owner());
        assert_eq!((body.cmd, body.entrypoint, body.user, body.working_dir), (None, None, None, None));
        assert_eq!((body.stop_signal, body.healthcheck), (None, None));
        assert_eq!(body.hostname.as_deref(), Some("web"));
        assert_eq!(body.networking_config, None, "who is alone needs no network of its own");
        let host = body.host_config.expect("it has one");
        assert_eq!((host.network_mode.as_deref(), host.init), (Some("bridge"), Some(true)));
        assert_eq!((host.memory, host.restart_policy, host.auto_remove), (None, None, None));
    }

    #[test]
    fn ports_are_passed_on_by_number_protocol_and_address() {
        let host = host(|_, container| {
            let address = Some("127.0.0.1".parse().expect("an address"));
            container.publish = vec![
                Publish { outside: 20_001, inside: 80, protocol: Protocol::Tcp, address },
                Publish { outside: 53, inside: 53, protocol: Protocol::Both, address: None },
            ];
        });
        let bindings = host.port_bindings.expect("it has some");
        let first = &bindings["80/tcp"].as_ref().expect("bound")[0];
        assert_eq!(
            (first.host_ip.as_deref(), first.host_port.as_deref()),
            (Some("127.0.0.1"), Some("20001"))
        );
        assert!(bindings.contains_key("53/tcp") && bindings.contains_key("53/udp") && bindings.len() == 3);
    }

    #[test]
    fn siblings_have_a_network_on_which_they_have_their_names() {
        let (spec, container) = start(|_, container| {
            container.has_siblings = true;
            container.settings.aliases = vec!["database".into()];
        });
        let body = body_of(&spec, &container, &owner());
        let name = owner().network(5);
        let endpoints =
            body.networking_config.and_then(|config| config.endpoints_config).expect("it has some");
        assert_eq!(endpoints[&name].aliases, Some(vec!["web".to_owned(), "database".to_owned()]));
        assert_eq!(body.host_config.and_then(|host| host.network_mode), Some(name));
    }

    #[test]
    fn limits_mounts_and_the_rest_arrive() {
        let host = host(|spec, container| {
            spec.cpu_millis = 500;
            spec.limits =
                model::Limits { memory_bytes: Some(64 << 20), cpu_millis: Some(1500), pids: Some(9) };
            spec.binds = vec![Bind { source: "/srv/a".into(), target: "/a".into(), read_only: true }];
            let volume =
                EngineVolume { name: "pg".into(), target: "/data".into(), read_only: false, shared: false };
            container.volumes = vec![volume];
            let settings = &mut container.settings;
            settings.cap_add = vec!["net_admin".into()];
            settings.devices = vec!["/dev/a:r".into(), "/dev/b:/dev/c:rw".into()];
            settings.tmpfs = vec!["/run".into(), "/tmp:size=1m".into()];
            settings.ulimits = BTreeMap::from([("nofile".into(), Rlimit { soft: Some(5), hard: None })]);
        });
        assert_eq!((host.cpu_shares, host.nano_cpus), (Some(512), Some(1_500_000_000)));
        assert_eq!(
            (host.memory, host.memory_swap, host.pids_limit),
            (Some(64 << 20), Some(64 << 20), Some(9))
        );
        let mounts = host.mounts.expect("it has some");
        assert_eq!((mounts[0].typ, mounts[0].read_only), (Some(MountType::BIND), Some(true)));
        assert_eq!((mounts[1].typ, mounts[1].source.as_deref()), (Some(MountType::VOLUME), Some("pg")));
        assert_eq!(host.cap_add, Some(vec!["NET_ADMIN".to_owned()]));
        let devices = host.devices.expect("it has some");
        assert_eq!(devices[0].path_in_container.as_deref(), Some("/dev/a"));
        assert_eq!(devices[0].cgroup_permissions.as_deref(), Some("r"));
        assert_eq!(devices[1].path_in_container.as_deref(), Some("/dev/c"));
        assert_eq!(host.tmpfs.expect("it has some")["/tmp"], "size=1m");
        assert_eq!(host.ulimits.expect("it has some")[0].hard, Some(-1));
    }
}
