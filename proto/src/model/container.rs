//! Container settings: the image and the options passed to the Docker daemon.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::named::named_enum;
use super::{ImageName, Rlimit};
use crate::encoding::{is_default, optional_millis};

pub const DEFAULT_DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// The container-specific settings of a task. Empty and `None` values use the default of the image or the
/// Docker daemon.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// The image name as written in the job file. See [`super::ImageName`].
    #[serde_with(skip_apply)]
    pub image: String,
    /// The CLI replaces this and `image` by the name of the built image. Servers refuse a job that still has it.
    pub build: Option<Box<Build>>,
    /// The digest (`sha256:...`) that the tag resolved to when the job was submitted. Nodes run this digest
    /// even if the tag has moved since. If `None`, each node resolves the tag itself. Job files cannot set
    /// it, and it is only set if [`Self::is_pinnable`].
    pub digest: Option<String>,
    /// What the tag referred to on the job's node when `digest` was chosen. Job files cannot set it.
    pub local: Option<LocalImage>,
    /// The program that receives the task's `args`. `None` uses the image's entrypoint. An empty list means
    /// that `args` is the whole command.
    pub entrypoint: Option<Vec<String>>,
    pub pull: Pull,
    /// Credentials for the image's registry.
    pub auth: Option<Auth>,
    pub network: Network,
    /// The group's named networks that the container joins instead of its allocation's private network.
    pub networks: BTreeMap<String, super::Endpoint>,
    /// The container's name in Docker, which must be unique on the node. `None` generates a name.
    pub name: Option<String>,
    /// Paths that get a volume of their own, in addition to those that the image declares with `VOLUME`.
    pub anonymous_volumes: Vec<String>,
    /// Whether the anonymous volumes hold disposable data. They then belong to one allocation, and do
    /// not bind the slot to its node.
    pub ephemeral: bool,
    /// Whether the task restarts when Docker reports it as unhealthy, and gets a new container at every restart.
    pub recreate: bool,
    /// Names of the group's ports that the container listens on. See [`super::Group::published_by`].
    pub ports: Vec<String>,
    pub hostname: Option<String>,
    /// Network aliases, in addition to the task name, by which other tasks of the allocation can reach the
    /// container.
    pub aliases: Vec<String>,
    /// Additional `/etc/hosts` entries, as `NAME:ADDRESS`.
    pub extra_hosts: Vec<String>,
    /// Addresses of name servers.
    pub dns: Vec<String>,
    /// DNS search domains.
    pub dns_search: Vec<String>,
    /// Options of resolv.conf(5).
    pub dns_options: Vec<String>,
    /// Whether the container has full root privileges on the node.
    pub privileged: bool,
    /// Capabilities to add to Docker's defaults, in lower case without `cap_`, or `all`.
    pub cap_add: Vec<String>,
    /// Capabilities to drop.
    pub cap_drop: Vec<String>,
    /// Host devices to expose, as `PATH[:PATH_INSIDE[:rwm]]`.
    pub devices: Vec<String>,
    /// Supplementary groups of the container's user, as names or numbers.
    pub group_add: Vec<String>,
    /// Security options, such as `no-new-privileges:true`.
    pub security_opt: Vec<String>,
    /// Whether to run an init process that reaps orphaned processes.
    pub init: bool,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// tmpfs mounts, as `PATH[:OPTIONS]`.
    pub tmpfs: Vec<String>,
    /// Size of `/dev/shm`.
    pub shm_bytes: Option<u64>,
    /// Resource limits by lower-case name. See [`super::RLIMITS`].
    pub ulimits: BTreeMap<String, Rlimit>,
    /// Namespaced kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Whether to allocate a terminal.
    pub tty: bool,
    /// Whether to keep standard input open.
    pub stdin_open: bool,
    /// PID namespace mode. With `host`, the container sees all processes of the node.
    pub pid: Option<String>,
    /// IPC namespace mode: `host`, `private` or `shareable`.
    pub ipc: Option<String>,
    /// The CPUs that the container may run on, such as `0-3,7`.
    pub cpuset: Option<String>,
    /// The image platform, such as `linux/arm64`.
    pub platform: Option<String>,
    /// The OCI runtime that Docker uses for the container.
    pub runtime: Option<String>,
    /// Ports that the container listens on without publishing them, as `PORT[-PORT][/PROTOCOL]`. Proxies such
    /// as Traefik read them from Docker.
    pub expose: Vec<String>,
    /// Rules for access to devices by number, such as `c 189:* rwm`.
    pub device_cgroup_rules: Vec<String>,
    /// Driver capabilities of the GPUs, such as `video`. Requires `gpus`.
    pub gpu_capabilities: Vec<String>,
    /// The domain of the host name.
    pub domainname: Option<String>,
    /// The name of a container outside the job whose network namespace the container joins. Requires
    /// [`Network::None`].
    pub network_of: Option<String>,
    /// With `host`, the container shares the node's host name.
    pub uts: Option<String>,
    /// With `host`, Docker does not remap the container's users.
    pub userns_mode: Option<String>,
    /// cgroup namespace mode: `host` or `private`.
    pub cgroup: Option<String>,
    /// The cgroup below which Docker creates the container's cgroup.
    pub cgroup_parent: Option<String>,
    /// The GPUs to use: `all`, a number, or `device=ID,ID`.
    pub gpus: Option<String>,
    /// Docker's CPU weight, as a number. `None` derives it from the task's CPU reservation.
    pub cpu_shares: Option<String>,
    /// The limit for memory and swap together, as a size or `unlimited`. `None` allows no swap beyond the
    /// memory limit.
    pub memswap_limit: Option<String>,
    /// `None` uses the image's health check.
    pub healthcheck: Option<Healthcheck>,
    /// An additional destination for the container's output.
    pub logging: Option<Logging>,
}

/// The arguments of a `docker build` on the machine that submits the job.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The absolute path of a directory, or the URL of a Git repository.
    pub context: String,
    /// Relative to the context.
    pub dockerfile: Option<String>,
    pub dockerfile_inline: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
    /// Further flags, such as `--ssh=default`.
    pub options: Vec<String>,
}

impl Build {
    /// The `image` of a container that has only `build`.
    pub const UNNAMED: &str = "minijob.internal/unbuilt";

    #[must_use]
    pub fn is_remote(context: &str) -> bool {
        context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
    }
}

/// The image that a tag refers to on one node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LocalImage {
    /// The node's name.
    pub node: String,
    /// Docker's image ID. `None` if the node has no image with the tag.
    pub id: Option<String>,
    /// Whether the node must run this image. Otherwise it runs its own image with the tag if it cannot get a copy.
    pub is_pinned: bool,
    /// When the image got its tag. Only a later build on another node replaces it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tagged_at: Option<crate::time::Timestamp>,
}

named_enum! {
    /// The image pull policy.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    pub enum Pull {
        /// Pull only if the node does not have the image.
        #[default]
        Missing = "missing",
        /// Resolve the tag again at each submission and restart. Without a digest, pull before each allocation starts.
        Always = "always",
        /// Never pull. The image must already be on the node.
        Never = "never",
    }
}

named_enum! {
    /// The network mode of a container.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    pub enum Network {
        /// A private bridge network per allocation, on which its tasks reach each other by name.
        #[default]
        Bridge = "bridge",
        /// Like `Bridge`, but all containers in this mode share one loopback interface and one address.
        Shared = "shared",
        /// The node's network.
        Host = "host",
        /// Only a private loopback interface.
        None = "none",
    }
}

/// Credentials for an image registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    pub username: String,
    /// The password, or a token.
    pub password: String,
}

/// A Docker health check. Unset fields use the image's value, or else Docker's default.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Healthcheck {
    /// `CMD` followed by a command, `CMD-SHELL` followed by a shell command line, or `NONE`. If empty, the
    /// image's test is used.
    pub test: Vec<String>,
    /// Time between checks.
    #[serde(with = "optional_millis")]
    pub interval: Option<Duration>,
    /// A check that takes longer than this fails.
    #[serde(with = "optional_millis")]
    pub timeout: Option<Duration>,
    /// Grace period after the start, during which failures do not count.
    #[serde(with = "optional_millis")]
    pub start_period: Option<Duration>,
    /// Time between checks during the start period. Requires Docker Engine 25.
    #[serde(with = "optional_millis")]
    pub start_interval: Option<Duration>,
    /// Number of consecutive failures that make the container unhealthy.
    pub retries: Option<u32>,
}

/// A Docker logging driver and its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logging {
    /// The driver name, such as `json-file`.
    pub driver: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
}

impl Container {
    #[must_use]
    pub fn new(image: impl Into<String>) -> Self {
        Self { image: image.into(), init: true, ..Self::default() }
    }

    /// Returns whether the image is named by a tag, which a submission can pin to one image.
    #[must_use]
    pub fn is_pinnable(&self) -> bool {
        ImageName::parse(&self.image).is_ok_and(|name| name.digest.is_none())
    }

    /// Returns the image reference to pass to Docker: the name as written, plus the pinned digest if there is
    /// one.
    #[must_use]
    pub fn reference(&self) -> String {
        match &self.digest {
            Some(digest) => format!("{}@{digest}", self.image),
            None => self.image.clone(),
        }
    }

    /// Returns the string list settings with their job file keys.
    #[must_use]
    pub fn lists(&self) -> [(&'static str, &Vec<String>); 15] {
        [
            ("ports", &self.ports),
            ("aliases", &self.aliases),
            ("extra_hosts", &self.extra_hosts),
            ("dns", &self.dns),
            ("dns_search", &self.dns_search),
            ("dns_options", &self.dns_options),
            ("cap_add", &self.cap_add),
            ("cap_drop", &self.cap_drop),
            ("devices", &self.devices),
            ("group_add", &self.group_add),
            ("security_opt", &self.security_opt),
            ("tmpfs", &self.tmpfs),
            ("expose", &self.expose),
            ("device_cgroup_rules", &self.device_cgroup_rules),
            ("gpu_capabilities", &self.gpu_capabilities),
        ]
    }

    /// Returns the string settings with their job file keys.
    #[must_use]
    pub fn strings(&self) -> [(&'static str, &Option<String>); 15] {
        [
            ("hostname", &self.hostname),
            ("pid", &self.pid),
            ("ipc", &self.ipc),
            ("cpuset", &self.cpuset),
            ("platform", &self.platform),
            ("runtime", &self.runtime),
            ("domainname", &self.domainname),
            ("network_of", &self.network_of),
            ("uts", &self.uts),
            ("userns_mode", &self.userns_mode),
            ("cgroup", &self.cgroup),
            ("cgroup_parent", &self.cgroup_parent),
            ("gpus", &self.gpus),
            ("cpu_shares", &self.cpu_shares),
            ("memswap_limit", &self.memswap_limit),
        ]
    }

    /// Returns the Boolean settings with their job file keys.
    #[must_use]
    pub const fn flags(&self) -> [(&'static str, bool); 5] {
        [
            ("privileged", self.privileged),
            ("init", self.init),
            ("read_only", self.read_only),
            ("tty", self.tty),
            ("stdin_open", self.stdin_open),
        ]
    }

    /// Mutable version of `flags`.
    pub const fn flags_mut(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("privileged", &mut self.privileged),
            ("init", &mut self.init),
            ("read_only", &mut self.read_only),
            ("tty", &mut self.tty),
            ("stdin_open", &mut self.stdin_open),
        ]
    }
}

impl Network {
    /// Returns whether node ports are forwarded to containers in this mode.
    #[must_use]
    pub const fn publishes(self) -> bool {
        matches!(self, Self::Bridge | Self::Shared)
    }
}

impl Auth {
    /// The placeholder shown instead of a password. Submitting a job with this value keeps the stored
    /// password.
    pub const HIDDEN: &str = "(hidden)";
}

impl fmt::Debug for Auth {
    /// Omits the password.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Auth({})", self.username)
    }
}
