//! The specification of a task: one process or container of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    After, Confinement, Container, Limits, Mount, NodeEnvFile, OnExhausted, Resources, Restart, SecretRef,
    TaskFile, Template,
};
use crate::encoding::{is_default, millis};

/// A process or container.
#[serde_with::apply(_ => #[serde(default, skip_serializing_if = "is_default")])]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    #[serde_with(skip_apply)]
    pub program: Program,
    /// The arguments, excluding the program name. If empty, a container uses those of its image.
    pub args: Vec<String>,
    /// `USER` or `USER:GROUP`, as names or numbers. Defaults to the agent's default user, or to the image's
    /// user for a container.
    pub user: Option<String>,
    /// Defaults to the task directory, or to the image's working directory for a container.
    pub workdir: Option<String>,
    /// Environment variables, not including those that the agent adds.
    pub env: BTreeMap<String, String>,
    /// The variables of `env` whose values diffs do not show, such as those from embedded environment files.
    pub sensitive_env: BTreeSet<String>,
    /// The resources reserved on the node.
    #[serde_with(skip_apply)]
    pub resources: Resources,
    /// The number of the signal that stops the task. For a container, 0 means the image's stop signal.
    #[serde_with(skip_apply)]
    pub stop_signal: i32,
    /// Time between the stop signal and SIGKILL for the whole process tree.
    #[serde_with(skip_apply)]
    #[serde(with = "millis")]
    pub stop_timeout: Duration,
    /// A command that runs in the task before its stop signal, for at most `stop_timeout`. Empty if there is none.
    pub before_stop: Vec<String>,
    #[serde_with(skip_apply)]
    pub logs: LogPolicy,
    pub lifecycle: Lifecycle,
    /// If set, the other tasks are stopped when this task exits for the last time, and its result becomes the
    /// allocation's result.
    pub critical: bool,
    /// Overrides the group's restart policy.
    pub restart: Option<Restart>,
    /// Main tasks of the group that must reach a condition before this task starts.
    pub after: Vec<After>,
    pub limits: Limits,
    /// Files that are embedded in the job and written before each start.
    pub files: Vec<TaskFile>,
    /// Files that the agent downloads before the start.
    pub artifacts: Vec<super::Artifact>,
    /// Files that the agent renders from templates.
    pub templates: Vec<Template>,
    /// Environment files that are read from the node before each start. Later files override earlier ones,
    /// and `env` overrides all of them.
    pub env_files: Vec<NodeEnvFile>,
    /// The secrets that the task receives as environment variables or files.
    pub secrets: Vec<SecretRef>,
    /// The version of each secret that `secrets`, a template or an artifact names. The servers set it when they create a job
    /// version, and job files cannot.
    pub secret_versions: BTreeMap<String, u64>,
    /// The group's volumes that this task mounts.
    pub mounts: Vec<Mount>,
    pub confinement: Confinement,
}

/// The program that a task runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Program {
    /// An executable on the node: an absolute path, or a name to look up in PATH.
    Command(String),
    Container(Box<Container>),
}

/// Log retention per stream, and additional log destinations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPolicy {
    /// Number of files to keep, from 1 to 1000.
    pub max_files: u32,
    /// Maximum size of each file, at least 4 KiB.
    pub max_file_bytes: u64,
    /// How long logs are kept after the allocation ends. They are deleted earlier if disk space is low.
    #[serde(with = "millis")]
    pub retain: Duration,
    /// A file on the node to which both streams are also appended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file: Option<String>,
    /// Whether both streams are also sent to the node's journal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub journald: bool,
}

impl Task {
    pub fn new(command: impl Into<String>) -> Self {
        Self {
            program: Program::Command(command.into()),
            args: Vec::new(),
            user: None,
            workdir: None,
            env: BTreeMap::new(),
            sensitive_env: BTreeSet::new(),
            resources: Self::DEFAULT_RESOURCES,
            stop_signal: Self::DEFAULT_STOP_SIGNAL,
            stop_timeout: Self::DEFAULT_STOP_TIMEOUT,
            before_stop: Vec::new(),
            logs: LogPolicy::default(),
            lifecycle: Lifecycle::default(),
            critical: false,
            restart: None,
            after: Vec::new(),
            limits: Limits::default(),
            files: Vec::new(),
            templates: Vec::new(),
            env_files: Vec::new(),
            secrets: Vec::new(),
            secret_versions: BTreeMap::new(),
            artifacts: Vec::new(),
            mounts: Vec::new(),
            confinement: Confinement::default(),
        }
    }

    #[must_use]
    pub fn from_container(container: Container) -> Self {
        let program = Program::Container(Box::new(container));
        Self { program, stop_signal: Self::STOP_SIGNAL_OF_IMAGE, ..Self::new("") }
    }

    /// Returns the executable, or `None` for a container task.
    #[must_use]
    pub fn command(&self) -> Option<&str> {
        match &self.program {
            Program::Command(command) => Some(command),
            Program::Container(_) => None,
        }
    }

    /// Returns the container settings, or `None` for a process task.
    #[must_use]
    pub fn container(&self) -> Option<&Container> {
        match &self.program {
            Program::Command(_) => None,
            Program::Container(container) => Some(container),
        }
    }

    /// Returns the job file keys of the settings that only a node with `allow_root` accepts. The agent also checks
    /// `user` and `rlimits` against the node's user database and its own limits.
    pub fn root_settings(&self) -> impl Iterator<Item = String> {
        let Confinement { rlimits, nice, oom_score_adj, capabilities, new_privileges, isolate: _ } =
            &self.confinement;
        let exceeds = |name, max| rlimits.get(name).is_some_and(|limit| limit.hard.is_none_or(|it| it > max));
        let user = self.command().and(self.user.as_deref()).and_then(|user| user.split(':').next());
        let settings = [
            ("user", matches!(user, Some("root" | "0"))),
            ("capabilities", capabilities.iter().flatten().any(|name| name != "net_bind_service")),
            ("new_privileges", *new_privileges),
            ("nice", nice.is_some_and(|nice| nice < 0)),
            ("oom_score_adj", oom_score_adj.is_some_and(|score| score < 0)),
            ("rlimits.rtprio", exceeds("rtprio", 0)),
            // This limit allows nice values down to 20 minus the limit.
            ("rlimits.nice", exceeds("nice", 20)),
        ];
        let own = settings.into_iter().filter(|(_, is_set)| *is_set).map(|(key, _)| key.to_owned());
        let docker = self.container().into_iter().flat_map(|it| it.root_settings(self.resources.cpu_millis));
        docker.map(|key| format!("docker.{key}")).chain(own)
    }

    /// Returns whether the task can fail without failing its allocation. This requires a task-level restart
    /// policy with `on_exhausted: fail`.
    #[must_use]
    pub fn fails_alone(&self) -> bool {
        self.restart.is_some_and(|restart| restart.on_exhausted == OnExhausted::Fail)
    }

    /// Returns the stop signal that applies if the job file does not set one.
    #[must_use]
    pub const fn default_stop_signal(&self) -> i32 {
        match self.program {
            Program::Command(_) => Self::DEFAULT_STOP_SIGNAL,
            Program::Container(_) => Self::STOP_SIGNAL_OF_IMAGE,
        }
    }

    /// The default reservation of a task: 50 millicores and 32 MiB.
    pub const DEFAULT_RESOURCES: Resources = Resources { cpu_millis: 50, memory_bytes: 32 << 20 };
    /// SIGTERM.
    pub const DEFAULT_STOP_SIGNAL: i32 = 15;
    /// Tells Docker to use the image's stop signal.
    pub const STOP_SIGNAL_OF_IMAGE: i32 = 0;
    pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(5);

    /// Returns how long `before_stop` and the exit may take together.
    #[must_use]
    pub const fn max_stop_time(&self) -> Duration {
        if self.before_stop.is_empty() { self.stop_timeout } else { self.stop_timeout.saturating_mul(2) }
    }
}

impl Default for LogPolicy {
    fn default() -> Self {
        let retain = Duration::from_hours(24);
        Self { max_files: 10, max_file_bytes: 10 << 20, retain, file: None, journald: false }
    }
}

/// When a task runs relative to the other tasks of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lifecycle {
    /// A main task. The main tasks determine the allocation's result.
    #[default]
    Main,
    /// Runs before the main tasks and must succeed before they start. A sidecar only has to start, and keeps
    /// running alongside them.
    Prestart { sidecar: bool },
    /// Runs after the main tasks have started. A sidecar keeps running alongside them.
    Poststart { sidecar: bool },
    /// Runs after the main tasks have exited, even if they failed or were stopped.
    Poststop,
}

impl Lifecycle {
    /// Returns whether the task runs alongside the main tasks and is stopped after them.
    #[must_use]
    pub const fn is_sidecar(self) -> bool {
        matches!(self, Self::Prestart { sidecar: true } | Self::Poststart { sidecar: true })
    }
}
