//! The one validation of a job, used by the job file reader and by the server.
//!
//! [`validate`] returns paths and messages. The reader maps each path to a line and a column. The reader checks only what the
//! model cannot show: syntax, the type of each value, conflicting keys, referenced files and `${...}` names.

pub mod docker;
mod group;
mod placement;
mod report;
pub mod rules;
mod service;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use proto::error::{Error, Kind};
use proto::model::{Job, Placement};
use proto::names::NAME_CHARS;
use proto::wire::job::stored_size;
use report::{Path, Report};
pub use report::{Step, Violation};

use crate::yaml::{ERRORS_PER_FILE, quote};

/// Maximum size of an encoded job. Keeps a Raft entry below 256 KiB, which a slow link delivers in time.
pub const JOB_STORED_BYTES: usize = 192 << 10;
/// Maximum `count`, so that a typo cannot fill the cluster.
pub const ALLOCATIONS_PER_GROUP: u32 = 10_000;
/// Bounds the size of one scheduling decision.
pub const GROUPS_PER_JOB: usize = 100;
/// All tasks of a group are processes on one node.
pub const TASKS_PER_GROUP: usize = 100;
/// Each port takes an entry in the node's port table for every allocation.
pub const PORTS_PER_GROUP: usize = 100;
/// The kernel's argument space is finite, and every start copies the environment.
pub const ENV_PER_TASK: usize = 1000;
/// Maximum number of words in a command.
pub const ARGS_PER_TASK: usize = 1000;
/// Maximum number of entries in `meta`.
pub const META_ENTRIES: usize = 100;
/// Maximum size of a file that is embedded in a job. Larger data belongs in a volume.
pub const TRAVELLING_FILE_BYTES: usize = 256 << 10;
/// Each file is written before every start.
pub const FILES_PER_TASK: usize = 100;
/// Each template is rendered before every start.
pub const TEMPLATES_PER_TASK: usize = 20;
/// Each environment file is read before every start, or together with the job file.
pub const ENV_FILES_PER_TASK: usize = 100;
/// Maximum number of volumes in a group.
pub const VOLUMES_PER_GROUP: usize = 100;
/// Maximum number of entries in one Docker setting, such as `docker.labels`.
pub const CONTAINER_ENTRIES: usize = 100;
/// Each mount is a system call before every start.
pub const MOUNTS_PER_TASK: usize = 100;
/// The longest path that the kernel accepts.
pub const PATH_CHARS: usize = 4095;
/// Maximum number of constraints, affinities or spreads. Each is evaluated for every node class.
pub const PLACEMENT_ENTRIES: usize = 32;
/// Each dependency is evaluated whenever the group lacks an allocation.
pub const DEPENDENCIES_PER_GROUP: usize = 100;
/// Allows one service for each port.
pub const SERVICES_PER_GROUP: usize = 100;
/// The node runs each check every few seconds.
pub const CHECKS_PER_SERVICE: usize = 10;
/// Maximum number of request headers in an HTTP check.
pub const HEADERS_PER_CHECK: usize = 100;
/// The maximum length of a host name.
pub const NODE_NAME_CHARS: usize = 255;
/// Maximum number of alert channels. Each has a task on the leader and a queue in the state.
pub const ALERT_CHANNELS: usize = 50;

// The ranges of whole numbers. The key tables and the decoders use them too.
pub(crate) const PRIORITY: RangeInclusive<i64> = 1..=100;
pub(crate) const COUNT: RangeInclusive<i64> = 0..=ALLOCATIONS_PER_GROUP as i64;
pub(crate) const MAX_PARALLEL: RangeInclusive<i64> = 1..=ALLOCATIONS_PER_GROUP as i64;
pub(crate) const PORT_NUMBER: RangeInclusive<i64> = 1..=65535;
pub(crate) const ATTEMPTS: RangeInclusive<i64> = -1..=rules::ATTEMPTS_MOST;
pub(crate) const LOG_FILES: RangeInclusive<i64> = 1..=1000;
pub(crate) const PIDS: RangeInclusive<i64> = 1..=rules::PIDS_MOST as i64;
pub(crate) const NICE: RangeInclusive<i64> = -20..=19;
pub(crate) const OOM_SCORE: RangeInclusive<i64> = -1000..=1000;
pub(crate) const RETRIES: RangeInclusive<i64> = 1..=1_000_000;
pub(crate) const IN_A_ROW: RangeInclusive<i64> = 1..=proto::model::Check::IN_A_ROW_MOST as i64;
pub(crate) const AFFINITY_WEIGHT: RangeInclusive<i64> = -100..=100;
pub(crate) const SPREAD_WEIGHT: RangeInclusive<i64> = 1..=100;

/// Why a job is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The encoded job has this many bytes, more than [`JOB_STORED_BYTES`]. Nothing else was checked.
    TooLarge(usize),
    /// The rules that the job breaks: at least one, at most a thousand.
    Violations(Vec<Violation>),
}

impl Invalid {
    /// Converts to an API error with one detail per violation, at most [`ERRORS_PER_FILE`].
    #[must_use]
    pub fn into_error(self, job: &Job) -> Error {
        match self {
            Self::TooLarge(bytes) => {
                let name = quote(&job.key.to_string());
                let message = format!(
                    "job {name} takes {bytes} bytes as it is stored, at most {JOB_STORED_BYTES} are allowed"
                );
                Error::new(Kind::TooLarge, message).hint("split it, or move long values into files")
            }
            Self::Violations(violations) => {
                let details = violations.iter().take(ERRORS_PER_FILE).map(ToString::to_string).collect();
                Error::new(Kind::Invalid, format!("job {} is not valid", quote(&job.key.name)))
                    .details(details)
            }
        }
    }
}

/// Checks every rule that a job must satisfy, whatever its source.
///
/// # Errors
/// [`Invalid`]. The size is checked first, which bounds the cost of the other checks.
pub fn validate(job: &Job) -> Result<(), Invalid> {
    let bytes = stored_size(job);
    if bytes > JOB_STORED_BYTES {
        return Err(Invalid::TooLarge(bytes));
    }
    let mut report = Report::default();
    check_job(&mut report, job);
    if report.violations.is_empty() { Ok(()) } else { Err(Invalid::Violations(report.violations)) }
}

/// Checks the placement keys at the top of a job file. A job holds only what its groups inherit from them.
pub(crate) fn job_placement(placement: &Placement) -> Vec<Violation> {
    let mut report = Report::default();
    placement::check(&mut report, Path::Root, placement, &mut BTreeSet::new());
    report.violations
}

fn check_job(report: &mut Report, job: &Job) {
    let at = Path::Root;
    report.name(at.key("name"), &job.key.name, "job");
    report.name(at.key("namespace"), &job.key.namespace, "namespace");
    report.whole(at.key("priority"), job.priority, PRIORITY);
    report.entries(at.key("meta"), job.meta.len(), META_ENTRIES);
    for key in job.meta.keys().filter(|key| !rules::is_key(key)) {
        let message = format!("{} is not a name of an entry of `meta`", quote(key));
        report.add(at.key("meta").key(key), message).hint(rules::KEY_RULE).at_key();
    }
    if let Some(origin) = &job.origin
        && (origin.is_empty() || origin.len() > PATH_CHARS + NAME_CHARS || origin.contains(char::is_control))
    {
        report.expected(at.key("origin"), origin, "a host and a directory");
    }
    let channels: Vec<&String> = job.alerts.channels.iter().collect();
    report.list(at.key("alerts").key("channels"), &channels, ALERT_CHANNELS, |report, at, channel| {
        report.name(at, channel, "channel");
    });

    let groups = at.key("groups");
    if job.groups.is_empty() {
        report.add(groups, "`groups` is empty").hint(GROUPS_HINT).absent();
    }
    if report.count(groups, job.groups.len(), GROUPS_PER_JOB, "groups", "") {
        let mut valid_expressions = BTreeSet::new();
        for (name, group) in &job.groups {
            report.key_name(groups.key(name), name, "group");
            group::check(report, groups.key(name), group);
            placement::check(report, groups.key(name), &group.placement, &mut valid_expressions);
        }
        placement::check_dependencies(report, groups, job);
    }
}

pub(crate) const GROUPS_HINT: &str =
    "for example `groups: {api: {tasks: {server: {command: /usr/bin/my-program}}}}`";
pub(crate) const TASKS_HINT: &str = "for example `tasks: {server: {command: /usr/bin/my-program}}`";
pub(crate) const DEPENDS_HINT: &str =
    "write `depends_on: [db]` for a group of this job, `[{job: db}]` for another job";
pub(crate) const RELOAD_HINT: &str = "write `reload: [nginx, -s, reload]`";
pub(crate) const TAGS_HINT: &str = "write `tags: [v2, traefik.enable=true]`";
pub(crate) const SCRIPT_HINT: &str =
    "write `script: [/usr/bin/check, --fast]`, or `[sh, -c, \"a line | for a shell\"]`";
