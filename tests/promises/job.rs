//! The job that the scripts deploy: its file, and the behavior of its releases.

use std::fmt::{self, Write as _};

use proto::ids::JobKey;
use proto::model::Job;
use serde::{Deserialize, Serialize};

/// The names of the groups. Most jobs have only the first.
pub const GROUPS: [&str; 2] = ["web", "worker"];
/// The group that has the secrets, the canary and the layout.
pub const WEB: usize = 0;
/// The names of the secrets. `cert` and `key` work only if their values are equal, and any `token` works.
pub const SECRETS: [&str; 3] = ["cert", "key", "token"];

/// The values of [`SECRETS`].
pub type Secrets = [u8; 3];

pub fn key() -> JobKey {
    JobKey::new("default", "shop")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    Good,
    /// Exits before it passes its check.
    Crash,
    /// Runs, but never passes its check.
    Sick,
}

/// A build of a group's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub number: u32,
    pub behavior: Behavior,
}

impl Release {
    pub const FIRST: Self = Self { number: 0, behavior: Behavior::Good };

    /// Returns the release that a group of a parsed job file runs.
    pub fn of(job: &Job, group: usize) -> Self {
        let command = job.groups[GROUPS[group]].tasks[GROUPS[group]].command().unwrap();
        let (behavior, number) = command.trim_start_matches("/opt/").split_once('-').unwrap();
        let behavior = match behavior {
            "good" => Behavior::Good,
            "crash" => Behavior::Crash,
            _ => Behavior::Sick,
        };
        Self { number: number.parse().unwrap(), behavior }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", format!("{:?}", self.behavior).to_lowercase(), self.number)
    }
}

/// Everything that decides how a process behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Program {
    pub release: Release,
    /// `None` in a group without secrets.
    pub secrets: Option<Secrets>,
}

impl Program {
    pub fn behavior(self) -> Behavior {
        match self.secrets {
            Some([cert, key, _]) if cert != key => Behavior::Crash,
            _ => self.release.behavior,
        }
    }

    pub fn works(self) -> bool {
        self.behavior() == Behavior::Good
    }
}

impl fmt::Display for Program {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.secrets {
            Some([cert, key, token]) => write!(out, "{} (cert={cert} key={key} token={token})", self.release),
            None => write!(out, "{}", self.release),
        }
    }
}

/// What limits the nodes on which a copy of `web` can run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    #[default]
    DynamicPort,
    StaticPort,
    Distinct,
    Volume,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Canary {
    #[default]
    None,
    Manual,
    AutoPromote,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Worker {
    #[default]
    None,
    Independent,
    DependsOnWeb,
}

/// The parts of the job file that stay the same during a script. The default is the simplest job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    pub layout: Layout,
    pub canary: Canary,
    pub worker: Worker,
    /// Whether a task takes longer to stop than `progress_deadline`.
    pub stops_slowly: bool,
    /// Whether `min_healthy_time` is 1 second instead of 10.
    pub is_hasty: bool,
    pub auto_revert: Option<bool>,
}

/// The parts of a group that change from one job file to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFile {
    pub release: Release,
    pub count: Option<u32>,
}

impl Shape {
    pub fn groups(self) -> std::ops::Range<usize> {
        0..if self.worker == Worker::None { 1 } else { 2 }
    }

    pub fn layout_of(self, group: usize) -> Layout {
        if group == WEB { self.layout } else { Layout::DynamicPort }
    }

    pub fn file(self, groups: &[GroupFile; 2]) -> String {
        let min_healthy_time = if self.is_hasty { "1s" } else { "10s" };
        let auto_revert = self.auto_revert.map(|value| format!(", auto_revert: {value}")).unwrap_or_default();
        let mut text = format!(
            "name: shop\n\
             update: {{min_healthy_time: {min_healthy_time}, healthy_deadline: 30s, progress_deadline: 40s{auto_revert}}}\n\
             groups:\n"
        );
        for group in self.groups() {
            writeln!(text, "  {}:", GROUPS[group]).unwrap();
            for line in self.group_lines(group, groups[group]) {
                writeln!(text, "    {line}").unwrap();
            }
        }
        text
    }

    fn group_lines(self, group: usize, file: GroupFile) -> Vec<String> {
        let mut lines = Vec::from_iter(file.count.map(|count| format!("count: {count}")));
        let mut task = vec![format!("command: /opt/{}", file.release)];
        let layout = self.layout_of(group);
        let port = if layout == Layout::StaticPort { "{static: 8080}" } else { "{}" };
        lines.push(format!("ports: {{http: {port}}}"));
        lines.push("services: [{checks: [{http: /}]}]".into());
        if layout == Layout::Distinct {
            lines.push("distinct: node".into());
        }
        if layout == Layout::Volume {
            lines.push("volumes: {data: {host: data, multi_writer: true}}".into());
            task.push("mounts: [{volume: data, to: /data}]".into());
        }
        if self.stops_slowly {
            task.push("stop_timeout: 60s".into());
        }
        if group == WEB {
            let secrets = SECRETS.map(|name| format!("{{name: {name}, file: {name}}}"));
            task.push(format!("secrets: [{}]", secrets.join(", ")));
            match self.canary {
                Canary::None => {}
                Canary::Manual => lines.push("update: {canary: 1}".into()),
                Canary::AutoPromote => lines.push("update: {canary: 1, auto_promote: true}".into()),
            }
        } else if self.worker == Worker::DependsOnWeb {
            lines.push("depends_on: [{group: web, condition: healthy}]".into());
        }
        lines.push(format!("tasks: {{{}: {{{}}}}}", GROUPS[group], task.join(", ")));
        lines
    }
}
