//! Decides which Docker settings need `allow_root`.
//!
//! Each function lists the harmless values and names every field, so that a new field does not compile until
//! it is classified.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::{Container, DockerVolumeOptions, Group, Logging, Mount, NamedNetwork, Network, Subnet};

/// Docker's default capabilities, except `mknod`: a process task could open a device node that a container
/// has created in a shared directory.
const CAPABILITIES: &str = "audit_write chown dac_override fowner fsetid kill net_bind_service net_raw setfcap \
                            setgid setpcap setuid sys_chroot";
/// The limits that grant neither scheduling priority nor memory that the kernel cannot reclaim.
const ULIMITS: &str = "as core cpu data fsize locks nofile nproc rss sigpending stack";
/// The other logging drivers connect from the node's network, with the files and credentials of the daemon.
const LOG_DRIVERS: &str = "journald json-file local none syslog";
const LOG_OPTIONS: &str =
    "compress env env-regex labels labels-regex max-buffer-size max-file max-size mode tag";
const MOUNT_FLAGS: &str = "defaults exec noatime nodev nodiratime noexec nosuid relatime ro rw strictatime";
const TMPFS_OPTIONS: &str = "gid mode nr_blocks nr_inodes size uid";
const BRIDGE_OPTIONS: &str = "com.docker.network.bridge.enable_icc com.docker.network.bridge.enable_ip_masquerade \
                              com.docker.network.driver.mtu";

/// Returns the CPU shares of a reservation in thousandths of a core: 1024 per core, within the kernel's bounds.
#[must_use]
pub fn cpu_shares(reserved_millis: u64) -> u64 {
    (reserved_millis.saturating_mul(1024) / 1000).clamp(2, 262_144)
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// Returns whether each of the comma-separated mount options is a harmless flag or is in `more`.
fn has_only(options: &str, more: &str) -> bool {
    let mut names = options.split_terminator(',').map(|it| it.split_once('=').map_or(it, |(name, _)| name));
    names.all(|name| is_in(MOUNT_FLAGS, name) || is_in(more, name))
}

/// The agent trusts its own labels, and recognizes the containers of docker-compose by the other two.
fn has_reserved(labels: &BTreeMap<String, String>) -> bool {
    let compose = "com.docker.compose.oneoff com.docker.compose.config-hash";
    labels.keys().any(|key| key.starts_with("minijob.") || is_in(compose, key))
}

fn keys<const N: usize>(settings: [(&'static str, bool); N]) -> impl Iterator<Item = &'static str> {
    settings.into_iter().filter_map(|(key, needs_root)| needs_root.then_some(key))
}

impl Container {
    /// Returns the job file keys of the settings that only a node with `allow_root` accepts, for a task that
    /// reserves `cpu_millis`.
    pub fn root_settings(&self, cpu_millis: u64) -> impl Iterator<Item = &'static str> + use<> {
        let reserved_shares = cpu_shares(cpu_millis);
        #[rustfmt::skip]
        let Self {
            // The agent checks these against the job's namespace.
            image: _, digest: _, local: _, pull: _, auth: _, platform: _, networks: _, name: _, anonymous_volumes: _,
            // This never reaches a node.
            build: _,
            // These affect only the container. Docker accepts only the sysctls of its own namespaces.
            entrypoint: _, ephemeral: _, recreate: _, ports: _, hostname: _, domainname: _, aliases: _, extra_hosts: _,
            dns: _, dns_search: _, dns_options: _, expose: _, cap_drop: _, group_add: _, init: _, read_only: _,
            shm_bytes: _, sysctls: _, tty: _, stdin_open: _, cpuset: _, memswap_limit: _, healthcheck: _,
            // This requires `gpus`.
            gpu_capabilities: _,
            privileged, cap_add, devices, device_cgroup_rules, gpus, pid, ipc, uts, userns_mode, cgroup,
            cgroup_parent, network, network_of, security_opt, runtime, ulimits, tmpfs, labels, logging,
            cpu_shares,
        } = self;
        let is_other = |value: &Option<String>, list| value.as_ref().is_some_and(|it| !is_in(list, it));
        let restricts = "no-new-privileges no-new-privileges:true no-new-privileges=true";
        let is_plain = |mount: &String| mount.split_once(':').is_none_or(|it| has_only(it.1, TMPFS_OPTIONS));
        let is_local = |Logging { driver, options }: &Logging| {
            is_in(LOG_DRIVERS, driver) && options.keys().all(|key| is_in(LOG_OPTIONS, key))
        };
        let is_fair = |shares: &String| shares.parse().is_ok_and(|shares: u64| shares <= reserved_shares);
        keys([
            ("privileged", *privileged),
            ("cap_add", !cap_add.iter().all(|name| is_in(CAPABILITIES, name))),
            ("devices", !devices.is_empty()),
            ("device_cgroup_rules", !device_cgroup_rules.is_empty()),
            ("gpus", gpus.is_some()),
            ("pid", pid.is_some()),
            ("ipc", is_other(ipc, "private shareable")),
            ("uts", uts.is_some()),
            ("userns_mode", userns_mode.is_some()),
            ("cgroup", is_other(cgroup, "private")),
            ("cgroup_parent", cgroup_parent.is_some()),
            ("network", !matches!(network, Network::Bridge | Network::Shared | Network::None)),
            ("network_of", network_of.is_some()),
            ("security_opt", !security_opt.iter().all(|option| is_in(restricts, option))),
            ("runtime", runtime.is_some()),
            ("ulimits", !ulimits.iter().all(|(name, limit)| is_in(ULIMITS, name) || limit.hard == Some(0))),
            ("tmpfs", !tmpfs.iter().all(is_plain)),
            ("labels", has_reserved(labels)),
            ("logging", !logging.as_ref().is_none_or(is_local)),
            ("cpu_shares", !cpu_shares.as_ref().is_none_or(is_fair)),
        ])
    }
}

impl DockerVolumeOptions {
    /// Returns the host path that the `local` driver would bind-mount. The node must allow it.
    #[must_use]
    pub fn bind_path(&self) -> Option<&str> {
        let is_bind = self.option("o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
        (is_bind && self.is_local()).then(|| self.option("device"))
    }

    /// Returns the keys that need `allow_root`. A network file system does, because the kernel mounts it with
    /// the address and the credentials of the node.
    pub fn root_settings(&self) -> impl Iterator<Item = &'static str> + use<> {
        let Self { external: _, driver: _, options, labels } = self;
        let is_harmless = options.keys().all(|key| key == "size")
            || (options.keys().all(|key| is_in("type o device", key))
                && match self.bind_path() {
                    Some(_) => has_only(self.option("o"), "bind rbind"),
                    None => self.option("type") == "tmpfs" && has_only(self.option("o"), TMPFS_OPTIONS),
                });
        keys([("driver", !self.is_local()), ("options", !is_harmless), ("labels", has_reserved(labels))])
    }

    fn is_local(&self) -> bool {
        matches!(self.driver.as_deref(), None | Some("" | "local"))
    }

    fn option(&self, key: &str) -> &str {
        self.options.get(key).map_or("", String::as_str)
    }
}

impl NamedNetwork {
    /// Returns the keys that need `allow_root`. The node routes a subnet to the network's containers, so only
    /// the ranges that Docker itself assigns are harmless.
    pub fn root_settings(&self) -> impl Iterator<Item = &'static str> + use<> {
        let Self { name: _, external: _, cluster: _, internal: _, ipv6: _, driver, options, subnets, labels } =
            self;
        let pools = [(Ipv4Addr::new(172, 16, 0, 0), 12), (Ipv4Addr::new(192, 168, 0, 0), 16)];
        let is_in_pool = |subnet: &Subnet| {
            pools.into_iter().any(|(pool, bits)| {
                subnet.ipv4().is_some_and(|it| it.1 >= bits) && subnet.overlaps(pool, bits)
            })
        };
        keys([
            ("driver", driver.as_ref().is_some_and(|driver| driver != "bridge")),
            ("options", !options.keys().all(|key| is_in(BRIDGE_OPTIONS, key))),
            ("subnets", !subnets.iter().all(is_in_pool)),
            ("labels", has_reserved(labels)),
        ])
    }
}

impl Subnet {
    /// Returns whether the subnet has an address in common with the IPv4 range `start/bits`.
    #[must_use]
    pub fn overlaps(&self, start: Ipv4Addr, bits: u32) -> bool {
        self.ipv4().is_some_and(|(own, own_bits)| {
            (own.to_bits() ^ start.to_bits()).leading_zeros() >= bits.min(own_bits)
        })
    }

    fn ipv4(&self) -> Option<(Ipv4Addr, u32)> {
        let (address, bits) = self.subnet.split_once('/')?;
        address.parse().ok().zip(bits.parse().ok())
    }
}

impl Group {
    /// Returns the first key of a container, a volume or a network that needs `allow_root`.
    #[must_use]
    pub fn first_docker_root_setting(&self) -> Option<String> {
        let of_tasks = self
            .tasks
            .values()
            .filter_map(|task| Some(task.container()?.root_settings(task.resources.cpu_millis)));
        of_tasks.flatten().map(|key| format!("docker.{key}")).chain(self.root_settings()).next()
    }

    /// Returns the settings of the group's volumes, networks and mounts that need `allow_root`, such as
    /// `volumes.data.driver`. The tasks have further ones.
    pub fn root_settings(&self) -> impl Iterator<Item = String> {
        let volumes = self.volumes.iter().flat_map(|(name, volume)| {
            volume.docker.root_settings().map(move |key| format!("volumes.{name}.{key}"))
        });
        let networks = self.networks.iter().flat_map(|(name, network)| {
            network.root_settings().map(move |key| format!("networks.{name}.{key}"))
        });
        // Propagation and SELinux labels change the node, except for the label of a Docker volume.
        let changes_node = |Mount { volume, to: _, read_only: _, options }: &Mount| {
            let is_docker = self.volumes.get(volume).is_some_and(|volume| volume.is_docker());
            !options.iter().all(|it| is_in(if is_docker { "nocopy z Z" } else { "private rprivate" }, it))
        };
        let has_options = self.tasks.values().flat_map(|task| &task.mounts).any(changes_node);
        volumes.chain(networks).chain(has_options.then(|| "mounts.options".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Asserts that `harmless` needs no `allow_root`, and that each of the `hostile` values does.
    fn check<T: serde::de::DeserializeOwned>(
        needs: fn(T) -> Vec<&'static str>,
        harmless: Value,
        hostile: Value,
    ) {
        let keys = |value: Value| needs(serde_json::from_value(value).unwrap());
        assert_eq!(keys(harmless.clone()), [""; 0]);
        for (key, values) in hostile.as_object().unwrap() {
            for value in values.as_array().unwrap() {
                let mut all = harmless.clone();
                all[key] = value.clone();
                assert_eq!(keys(all), [key.as_str()], "{value}");
            }
        }
    }

    #[test]
    fn only_listed_values_are_harmless() {
        check(
            |it: Container| it.root_settings(500).collect(),
            json!({"image": "a", "cpu_shares": "512", "cap_add": ["chown"], "security_opt": ["no-new-privileges:true"], "ipc": "private",
                "tmpfs": ["/a:size=1m,exec"], "logging": {"driver": "json-file", "options": {"max-size": "1m"}}}),
            json!({
                "cap_add": [["mknod"], ["all"]], "security_opt": [["seccomp={}"], ["label=disable"]],
                "ipc": ["host"], "network": ["host"], "runtime": ["nvidia"], "tmpfs": [["/a:rbind"]],
                "ulimits": [{"rtprio": {"soft": 1, "hard": 1}}], "cpu_shares": ["513", "262144"],
                "labels": [{"minijob.job": "a"}, {"com.docker.compose.oneoff": "False"}],
                "logging": [{"driver": "fluentd"}, {"driver": "syslog", "options": {"syslog-address": "unix:///a"}}],
            }),
        );
        check(
            |it: DockerVolumeOptions| it.root_settings().collect(),
            json!({"options": {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=5"}}),
            json!({"driver": ["local-persist"], "labels": [{"minijob.alias-of": "a"}], "options": [
                {"type": "nfs", "o": "addr=127.0.0.1", "device": ":/"}, {"type": "overlay", "o": "lowerdir=/etc"},
                {"type": "tmpfs", "o": "remount"}, {"o": "bind,rshared", "device": "/srv"}, {"device": "/dev/sda"},
            ]}),
        );
        check(
            |it: NamedNetwork| it.root_settings().collect(),
            json!({"name": "a", "driver": "bridge", "subnets": [{"subnet": "172.31.0.0/24"}]}),
            json!({"driver": ["macvlan"], "options": [{"com.docker.network.bridge.name": "docker0"}], "subnets": [
                [{"subnet": "8.8.8.0/24"}], [{"subnet": "172.16.0.0/11"}], [{"subnet": "2000::/3"}],
            ]}),
        );
    }
}
