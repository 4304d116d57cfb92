//! One program or container of a group, and all that it is given.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::encoding::{is_default, millis};
use super::{
    After, Confinement, Container, Limits, Mount, NodeEnvFile, OnExhausted, Resources, Restart, TaskFile,
    Template,
};

/// One program or container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// What runs.
    pub program: Program,
    /// Its arguments, without the program's name. For a container without any they are those of the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub args: Vec<String>,
    /// The user it runs as, `USER` or `USER:GROUP`, names or numbers; none: the agent's default user, or that of the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub user: Option<String>,
    /// Where it starts; none: the task's own directory, or that of the image.
    #[serde(default, skip_serializing_if = "is_default")]
    pub workdir: Option<String>,
    /// Its environment, before the node's own facts are added.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, String>,
    /// What it takes from the node.
    pub resources: Resources,
    /// Sent first when it must stop; its number. 0, for containers only: as the image says.
    pub stop_signal: i32,
    /// After that SIGKILL for the whole tree.
    #[serde(with = "millis")]
    pub stop_timeout: Duration,
    /// What is kept of its output.
    pub logs: LogPolicy,
    /// When it runs, beside its siblings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lifecycle: Lifecycle,
    /// When it has ended for good its siblings are stopped, and the allocation ends as it did.
    #[serde(default, skip_serializing_if = "is_default")]
    pub critical: bool,
    /// What the node does after an end of this one; none: as its group has it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub restart: Option<Restart>,
    /// Main tasks of its group that must have come so far before it starts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub after: Vec<After>,
    /// What the kernel enforces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: Limits,
    /// Files that travel with the job and are written before each start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub files: Vec<TaskFile>,
    /// Files that its node makes of what is known there.
    #[serde(default, skip_serializing_if = "is_default")]
    pub templates: Vec<Template>,
    /// Environment files of the node, read before each start; `env` wins over them, a later one over an earlier.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env_files: Vec<NodeEnvFile>,
    /// Volumes of its group that it sees.
    #[serde(default, skip_serializing_if = "is_default")]
    pub mounts: Vec<Mount>,
    /// What it may do to the machine.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confinement: Confinement,
}

/// What a task runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Program {
    /// A program of the node: an absolute path, or a name looked up in PATH.
    Command(String),
    /// A container.
    Container(Box<Container>),
}

/// How much output is kept, per stream, and where else it goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPolicy {
    /// Files, 1 to 1000.
    pub max_files: u32,
    /// Bytes of one file, at least 4 KiB.
    pub max_file_bytes: u64,
    /// How long they are kept after the end of the allocation, unless the disk needs the room.
    #[serde(with = "millis")]
    pub retain: Duration,
    /// Both streams are also appended to this file of the node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub file: Option<String>,
    /// Both streams also go to the node's journal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub journald: bool,
}

impl Task {
    /// Returns a task that runs a program with all defaults.
    pub fn new(command: impl Into<String>) -> Self {
        Self {
            program: Program::Command(command.into()),
            args: Vec::new(),
            user: None,
            workdir: None,
            env: BTreeMap::new(),
            resources: Self::DEFAULT_RESOURCES,
            stop_signal: Self::DEFAULT_STOP_SIGNAL,
            stop_timeout: Self::DEFAULT_STOP_TIMEOUT,
            logs: LogPolicy::default(),
            lifecycle: Lifecycle::default(),
            critical: false,
            restart: None,
            after: Vec::new(),
            limits: Limits::default(),
            files: Vec::new(),
            templates: Vec::new(),
            env_files: Vec::new(),
            mounts: Vec::new(),
            confinement: Confinement::default(),
        }
    }

    /// Returns a task that is this container, with all defaults.
    #[must_use]
    pub fn of_container(container: Container) -> Self {
        let program = Program::Container(Box::new(container));
        Self { program, stop_signal: Self::STOP_SIGNAL_OF_IMAGE, ..Self::new("") }
    }

    /// Returns the program of the node that runs; none: it is a container.
    #[must_use]
    pub fn command(&self) -> Option<&str> {
        match &self.program {
            Program::Command(command) => Some(command),
            Program::Container(_) => None,
        }
    }

    /// Returns the container that runs; none: it is a process.
    #[must_use]
    pub fn container(&self) -> Option<&Container> {
        match &self.program {
            Program::Command(_) => None,
            Program::Container(container) => Some(container),
        }
    }

    /// Returns whether its failure is the end of nothing but itself: it has a policy of its own, which says so.
    #[must_use]
    pub fn fails_alone(&self) -> bool {
        self.restart.is_some_and(|restart| restart.on_exhausted == OnExhausted::Fail)
    }

    /// Returns the signal that it is stopped with where nothing else is written.
    #[must_use]
    pub const fn usual_stop_signal(&self) -> i32 {
        match self.program {
            Program::Command(_) => Self::DEFAULT_STOP_SIGNAL,
            Program::Container(_) => Self::STOP_SIGNAL_OF_IMAGE,
        }
    }

    /// What a task reserves whose file says nothing: 50m and 32 MiB.
    pub const DEFAULT_RESOURCES: Resources = Resources { cpu_millis: 50, memory_bytes: 32 << 20 };
    /// SIGTERM.
    pub const DEFAULT_STOP_SIGNAL: i32 = 15;
    /// What its image says, for a container.
    pub const STOP_SIGNAL_OF_IMAGE: i32 = 0;
    /// 5 s.
    pub const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(5);
}

impl LogPolicy {
    /// How long output is kept after the end when the file says nothing: 24 h.
    pub const DEFAULT_RETAIN: Duration = Duration::from_secs(24 * 3600);
}

impl Default for LogPolicy {
    /// Ten files of 10 MiB for 24 h, and nowhere else.
    fn default() -> Self {
        let retain = Self::DEFAULT_RETAIN;
        Self { max_files: 10, max_file_bytes: 10 << 20, retain, file: None, journald: false }
    }
}

/// When a task runs, beside its siblings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Lifecycle {
    /// With the other main tasks; they decide how the allocation ends.
    #[default]
    Main,
    /// Before the main tasks: it must succeed before they start. A sidecar only has to have started, and lives alongside.
    Prestart {
        /// Whether it lives alongside.
        sidecar: bool,
    },
    /// After the main tasks have started; a sidecar lives alongside.
    Poststart {
        /// Whether it lives alongside.
        sidecar: bool,
    },
    /// After the main tasks have ended, also when they failed or were stopped.
    Poststop,
}

impl Lifecycle {
    /// Returns whether it lives as long as the main tasks do and is stopped after them.
    #[must_use]
    pub const fn is_sidecar(self) -> bool {
        matches!(self, Self::Prestart { sidecar: true } | Self::Poststart { sidecar: true })
    }
}
