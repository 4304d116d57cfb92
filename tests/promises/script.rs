//! A sequence of commands and faults, and its text for a failure report.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::job::{GROUPS, GroupFile, Layout, Release, SECRETS, Shape};

/// A command for the job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Run([GroupFile; 2]),
    Scale {
        group: usize,
        count: u32,
    },
    Revert(Option<u64>),
    Restart,
    Promote,
    Pause,
    Resume,
    Fail,
    Stop,
    Start,
    /// Sets the secrets that have a value here, in one step.
    SetSecrets([Option<u8>; 3]),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Command(Command),
    Drain(usize),
    Cordon(usize),
    /// Also cancels a drain.
    Uncordon(usize),
    /// Cuts a node off from the servers. Its tasks keep running.
    Disconnect(usize),
    Reconnect(usize),
    ElectLeader,
    /// If it waits for its moves, a second rebalance follows.
    Rebalance {
        waits: bool,
    },
    /// Ends all faults, promotes or resumes a deployment that waits for the user, and waits until nothing changes.
    Recover,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub action: Action,
    /// The milliseconds until the next step, while a command continues in the background. `None` waits until the
    /// command exits.
    pub sleep: Option<u64>,
}

/// A test case. It begins with a stable job, and ends with an implied [`Action::Recover`]. A job with a volume is
/// then restored from a snapshot that was saved halfway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    pub nodes: usize,
    pub shape: Shape,
    pub first_counts: [u32; 2],
    pub steps: Vec<Step>,
}

impl Script {
    /// Returns the step before which the snapshot is saved, if the script ends with a restore.
    pub fn snapshot_step(&self) -> Option<usize> {
        (self.shape.layout == Layout::Volume).then_some(self.steps.len() / 2)
    }

    pub fn first_file(&self) -> [GroupFile; 2] {
        self.first_counts.map(|count| GroupFile { release: Release::FIRST, count: Some(count) })
    }
}

impl Command {
    pub fn text(&self, shape: Shape) -> String {
        let arguments = match self {
            Self::Run(files) => {
                let describe = |group: usize| {
                    let GroupFile { release, count } = files[group];
                    let count = count.map_or("no count".into(), |count| format!("count {count}"));
                    format!("{}: {release}, {count}", GROUPS[group])
                };
                format!("run shop.yml [{}]", shape.groups().map(describe).collect::<Vec<_>>().join("; "))
            }
            Self::Scale { group, count } => format!("scale shop/{} {count}", GROUPS[*group]),
            Self::Revert(Some(version)) => format!("revert shop {version}"),
            Self::Revert(None) => "revert shop".into(),
            Self::Restart => "restart shop".into(),
            Self::Promote => "deployment promote shop".into(),
            Self::Pause => "deployment pause shop".into(),
            Self::Resume => "deployment resume shop".into(),
            Self::Fail => "deployment fail shop".into(),
            Self::Stop => "stop shop".into(),
            Self::Start => "start shop".into(),
            Self::SetSecrets(values) => {
                let pairs = SECRETS.iter().zip(values);
                let set = pairs.filter_map(|(name, value)| Some(format!("{name}={}", (*value)?)));
                format!("secret set {}", set.collect::<Vec<_>>().join(" "))
            }
        };
        format!("minijob {arguments}")
    }
}

impl Action {
    pub fn text(&self, shape: Shape) -> String {
        match self {
            Self::Command(command) => command.text(shape),
            Self::Drain(node) => format!("minijob node drain n{node} --detach"),
            Self::Cordon(node) => format!("minijob node cordon n{node}"),
            Self::Uncordon(node) => format!("minijob node uncordon n{node}"),
            Self::Disconnect(node) => format!("# n{node} loses its connection"),
            Self::Reconnect(node) => format!("# n{node} returns"),
            Self::ElectLeader => "# another server becomes the leader".into(),
            Self::Rebalance { waits } => {
                format!("minijob rebalance{}", if *waits { "" } else { " --detach" })
            }
            Self::Recover => "# all faults end, and the user promotes or resumes if needed".into(),
        }
    }
}

impl fmt::Display for Script {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "# {} nodes. All secrets are 0, and this file is stable as v1:", self.nodes)?;
        for line in self.shape.file(&self.first_file()).lines() {
            writeln!(out, "#   {line}")?;
        }
        for (at, Step { action, sleep }) in self.steps.iter().enumerate() {
            if self.snapshot_step() == Some(at) {
                writeln!(out, "minijob operator snapshot save # restored at the end")?;
            }
            let is_in_background = matches!(action, Action::Command(_)) && sleep.is_some();
            writeln!(out, "{}{}", action.text(self.shape), if is_in_background { " &" } else { "" })?;
            if let Some(ms) = sleep.filter(|ms| *ms > 0) {
                writeln!(out, "sleep {}", ms as f64 / 1000.0)?;
            }
        }
        writeln!(out, "{}", Action::Recover.text(self.shape))
    }
}
