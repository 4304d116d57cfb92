//! A container: its image, and what the engine is told of it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::encoding::{is_default, optional_millis};
use super::{ImageName, Rlimit};

/// What a container is made of, as far as it differs from a process. Empty and `None` say: as the image or the engine has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its image, as it was written; see [`super::ImageName`].
    pub image: String,
    /// What its tag meant when the job was submitted, `sha256:...`: this runs, whatever the tag means by now. None: what the tag means on each
    /// node. No job file says it; only where the image [`Self::is_kept`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub digest: Option<String>,
    /// The program that takes the task's `args`; none: that of the image. An empty one is no program: `args` say all.
    #[serde(default, skip_serializing_if = "is_default")]
    pub entrypoint: Option<Vec<String>>,
    /// When the image is pulled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pull: Pull,
    /// Who pulls it, where its registry asks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub auth: Option<Auth>,
    /// Which network it is on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: Network,
    /// Ports of its group that it listens on; see [`super::Group::published_by`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub ports: Vec<String>,
    /// Its own name for itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// Names beside the task's under which other tasks of its allocation find it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aliases: Vec<String>,
    /// Entries of its `/etc/hosts`, `NAME:ADDRESS`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub extra_hosts: Vec<String>,
    /// Addresses of name servers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns: Vec<String>,
    /// Domains that names are looked up in.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns_search: Vec<String>,
    /// Options of resolv.conf(5).
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns_options: Vec<String>,
    /// Whether it may do all that root of the node may.
    #[serde(default, skip_serializing_if = "is_default")]
    pub privileged: bool,
    /// Capabilities beyond those of the engine, in lower case without `cap_`, or `all`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cap_add: Vec<String>,
    /// Capabilities that it lacks.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cap_drop: Vec<String>,
    /// Devices of the node, `PATH[:PATH_INSIDE[:rwm]]`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub devices: Vec<String>,
    /// Further groups of its user, names or numbers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group_add: Vec<String>,
    /// What security modules are told, `no-new-privileges:true`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub security_opt: Vec<String>,
    /// Whether a small init reaps what its program leaves behind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub init: bool,
    /// Whether its root file system is read-only.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// Directories in memory, `PATH[:OPTIONS]`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tmpfs: Vec<String>,
    /// Bytes of its `/dev/shm`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shm_bytes: Option<u64>,
    /// Limits of the kernel by their lower-case name, see [`super::RLIMITS`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub ulimits: BTreeMap<String, Rlimit>,
    /// Parameters of the kernel in its namespaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sysctls: BTreeMap<String, String>,
    /// Texts that people and programs find on the container.
    #[serde(default, skip_serializing_if = "is_default")]
    pub labels: BTreeMap<String, String>,
    /// Whether it has a terminal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tty: bool,
    /// Whether its standard input stays open.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stdin_open: bool,
    /// `host`: it sees all processes of the node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pid: Option<String>,
    /// `host`, `private` or `shareable`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipc: Option<String>,
    /// The CPUs that it may run on, `0-3,7`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cpuset: Option<String>,
    /// The platform of its image, `linux/arm64`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub platform: Option<String>,
    /// The runtime that the engine uses for it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub runtime: Option<String>,
    /// How its health is known; none: as the image says.
    #[serde(default, skip_serializing_if = "is_default")]
    pub healthcheck: Option<Healthcheck>,
    /// Where the engine sends its output, too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub logging: Option<Logging>,
}

/// When an image is pulled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Pull {
    /// When the node has none of that name.
    #[default]
    Missing,
    /// Before each allocation's first start.
    Always,
    /// Never: it has to be there.
    Never,
}

/// Which network a container is on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Network {
    /// One of its allocation's own, on which the allocation's tasks find each other by name.
    #[default]
    Bridge,
    /// The same with one loopback and one address for all containers that say so.
    Shared,
    /// That of the node.
    Host,
    /// Nothing but a loopback of its own.
    None,
}

/// Who somebody is to a registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Auth {
    /// The name.
    pub username: String,
    /// The password, or a token.
    pub password: String,
}

/// A command that says whether the container is well. What is not given is as the image has it, else the engine's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Healthcheck {
    /// `CMD` and a command, `CMD-SHELL` and a line for the image's shell, or `NONE`; empty: that of the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub test: Vec<String>,
    /// Between two of them.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub interval: Option<Duration>,
    /// After that one has failed.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub timeout: Option<Duration>,
    /// During that time failures do not count.
    #[serde(default, skip_serializing_if = "is_default", with = "optional_millis")]
    pub start_period: Option<Duration>,
    /// Failures in a row that make it unhealthy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retries: Option<u32>,
}

/// A logging driver of the engine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logging {
    /// Its name, `json-file`.
    pub driver: String,
    /// What it is told.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: BTreeMap<String, String>,
}

impl Container {
    /// Returns a container of this image with all defaults.
    #[must_use]
    pub fn new(image: impl Into<String>) -> Self {
        Self {
            image: image.into(),
            digest: None,
            entrypoint: None,
            pull: Pull::default(),
            auth: None,
            network: Network::default(),
            ports: Vec::new(),
            hostname: None,
            aliases: Vec::new(),
            extra_hosts: Vec::new(),
            dns: Vec::new(),
            dns_search: Vec::new(),
            dns_options: Vec::new(),
            privileged: false,
            cap_add: Vec::new(),
            cap_drop: Vec::new(),
            devices: Vec::new(),
            group_add: Vec::new(),
            security_opt: Vec::new(),
            init: true,
            read_only: false,
            tmpfs: Vec::new(),
            shm_bytes: None,
            ulimits: BTreeMap::new(),
            sysctls: BTreeMap::new(),
            labels: BTreeMap::new(),
            tty: false,
            stdin_open: false,
            pid: None,
            ipc: None,
            cpuset: None,
            platform: None,
            runtime: None,
            healthcheck: None,
            logging: None,
        }
    }

    /// Returns whether its image stays the same until somebody wants another: it is named by a tag, and neither the newest at every start nor
    /// only what the node has.
    #[must_use]
    pub fn is_kept(&self) -> bool {
        self.pull == Pull::Missing && ImageName::parse(&self.image).is_ok_and(|name| name.digest.is_none())
    }

    /// Returns what an engine is asked for: the name as it was written, with the digest that is known.
    #[must_use]
    pub fn reference(&self) -> String {
        match &self.digest {
            Some(digest) => format!("{}@{digest}", self.image),
            None => self.image.clone(),
        }
    }

    /// Returns the settings that are lists of texts, with the names of their keys.
    #[must_use]
    pub fn lists(&self) -> [(&'static str, &Vec<String>); 12] {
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
        ]
    }

    /// The same, to be changed.
    pub fn lists_mut(&mut self) -> [(&'static str, &mut Vec<String>); 12] {
        [
            ("ports", &mut self.ports),
            ("aliases", &mut self.aliases),
            ("extra_hosts", &mut self.extra_hosts),
            ("dns", &mut self.dns),
            ("dns_search", &mut self.dns_search),
            ("dns_options", &mut self.dns_options),
            ("cap_add", &mut self.cap_add),
            ("cap_drop", &mut self.cap_drop),
            ("devices", &mut self.devices),
            ("group_add", &mut self.group_add),
            ("security_opt", &mut self.security_opt),
            ("tmpfs", &mut self.tmpfs),
        ]
    }

    /// Returns the settings that are one text, with the names of their keys.
    #[must_use]
    pub fn texts(&self) -> [(&'static str, &Option<String>); 6] {
        [
            ("hostname", &self.hostname),
            ("pid", &self.pid),
            ("ipc", &self.ipc),
            ("cpuset", &self.cpuset),
            ("platform", &self.platform),
            ("runtime", &self.runtime),
        ]
    }

    /// The same, to be changed.
    pub fn texts_mut(&mut self) -> [(&'static str, &mut Option<String>); 6] {
        [
            ("hostname", &mut self.hostname),
            ("pid", &mut self.pid),
            ("ipc", &mut self.ipc),
            ("cpuset", &mut self.cpuset),
            ("platform", &mut self.platform),
            ("runtime", &mut self.runtime),
        ]
    }

    /// Returns the settings that are on or off, with the names of their keys.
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

    /// The same, to be changed.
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

impl Pull {
    /// The words of a job file.
    pub const WORDS: [(&'static str, Self); 3] =
        [("missing", Self::Missing), ("always", Self::Always), ("never", Self::Never)];

    /// Returns its word.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Always => "always",
            Self::Never => "never",
        }
    }
}

impl Network {
    /// The words of a job file.
    pub const WORDS: [(&'static str, Self); 4] =
        [("bridge", Self::Bridge), ("shared", Self::Shared), ("host", Self::Host), ("none", Self::None)];

    /// Returns its word.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Shared => "shared",
            Self::Host => "host",
            Self::None => "none",
        }
    }

    /// Returns whether ports of the node are passed on to it.
    #[must_use]
    pub const fn publishes(self) -> bool {
        matches!(self, Self::Bridge | Self::Shared)
    }
}

impl Auth {
    /// What people see in the place of a password. A job that comes back with it keeps the one it had.
    pub const HIDDEN: &str = "(hidden)";
}

impl fmt::Debug for Auth {
    /// Leaves out the password.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Auth({})", self.username)
    }
}
