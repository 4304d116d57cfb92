//! Job validation, shared by the job file parser and the server.
//!
//! [`validate`] returns paths and messages. The parser maps each path to a line and a column. The parser
//! itself checks only what the model cannot represent: syntax, the type of each value, conflicting keys,
//! referenced files and `${...}` names.

mod artifacts;
mod conflicts;
pub mod docker;
mod group;
mod names;
pub(crate) mod networks;
mod placement;
mod primary;
mod report;
mod routes;
pub mod rules;
mod runs;
mod secrets;
mod service;
mod task;
#[cfg(test)]
mod tests;
pub(crate) mod update;
mod warnings;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub use conflicts::max_count;
use proto::error::Error;
use proto::model::{Job, Placement};
use proto::wire::job::stored_size;
use report::{Path, Report};
pub use report::{Step, Violation};
pub use runs::PARAMETER_BYTES;
pub use warnings::warnings;

use crate::yaml::{ERRORS_PER_FILE, quote};

/// Maximum size of an encoded job. Keeps a Raft entry below 256 KiB, which a slow link delivers in time.
pub const JOB_STORED_BYTES: usize = 192 << 10;
/// Maximum `count`, so that a typo cannot fill the cluster.
pub const ALLOCATIONS_PER_GROUP: u32 = 10_000;
/// Maximum sum of the counts of a job. Bounds the memory of one scheduling decision or `plan`.
const ALLOCATIONS_PER_JOB: u64 = 50_000;
/// Maximum number of groups in a job. Bounds the size of one scheduling decision.
pub const GROUPS_PER_JOB: usize = 100;
/// Maximum number of tasks in a group, all of which run on one node.
pub const TASKS_PER_GROUP: usize = 100;
/// Maximum number of ports in a group. Each takes an entry in the node's port table for every allocation.
pub const PORTS_PER_GROUP: usize = 2048;
/// Maximum number of environment variables. The kernel limits their total size, and every start copies them.
pub const ENV_PER_TASK: usize = 1000;
/// Maximum number of words in a command.
pub const ARGS_PER_TASK: usize = 1000;
pub const META_ENTRIES: usize = 100;
/// Maximum size of a file that is embedded in a job. Larger data belongs in a volume.
pub const EMBEDDED_FILE_BYTES: usize = 256 << 10;
/// Maximum number of `files` in a task. Each is written before every start.
pub const FILES_PER_TASK: usize = 100;
/// Maximum number of `templates` in a task. Each is rendered before every start.
pub const TEMPLATES_PER_TASK: usize = 20;
/// Maximum number of `env_files` in a task. Each is read before every start, or when the job file is parsed.
pub const ENV_FILES_PER_TASK: usize = 100;
/// Maximum number of `secrets` in a task. The node keeps each value in memory.
pub const SECRETS_PER_TASK: usize = 100;
pub const VOLUMES_PER_GROUP: usize = 100;
/// Maximum number of entries in one Docker setting, such as `docker.labels`.
pub const CONTAINER_ENTRIES: usize = 100;
/// Maximum number of `mounts` in a task. Each costs a system call before every start.
pub const MOUNTS_PER_TASK: usize = 100;
/// The longest path that the kernel accepts.
pub const PATH_CHARS: usize = 4095;
/// Maximum number of constraints, affinities or spreads. Each is evaluated for every node class.
pub const PLACEMENT_ENTRIES: usize = 32;
/// Maximum number of dependencies of a group. Each is evaluated whenever the group lacks an allocation.
pub const DEPENDENCIES_PER_GROUP: usize = 100;
/// Maximum number of services in a group. Allows one for each port.
pub const SERVICES_PER_GROUP: usize = 100;
/// Maximum number of health checks of a service. The node runs each one every few seconds.
pub const CHECKS_PER_SERVICE: usize = 10;
pub const HEADERS_PER_CHECK: usize = 100;
const ALLOWED_NAMESPACES: usize = 100;
/// The maximum length of a host name.
pub const NODE_NAME_CHARS: usize = 255;
/// Maximum number of alert channels. Each has a task on the leader and a queue in the state.
pub const ALERT_CHANNELS: usize = 50;

// Valid ranges of the integer keys. The key tables and the decoders use them too.
pub(crate) const PRIORITY: RangeInclusive<i64> = 1..=100;
pub(crate) const CONCURRENT_RUNS: RangeInclusive<i64> = 1..=1000;
pub(crate) const COUNT: RangeInclusive<i64> = 0..=ALLOCATIONS_PER_GROUP as i64;
pub(crate) const MAX_PARALLEL: RangeInclusive<i64> = 1..=ALLOCATIONS_PER_GROUP as i64;
pub(crate) const PORT_NUMBER: RangeInclusive<i64> = 1..=65535;
pub(crate) const ATTEMPTS: RangeInclusive<i64> = -1..=rules::MAX_ATTEMPTS;
pub(crate) const LOG_FILES: RangeInclusive<i64> = 1..=1000;
pub(crate) const PIDS: RangeInclusive<i64> = 1..=rules::MAX_PIDS as i64;
pub(crate) const NICE: RangeInclusive<i64> = -20..=19;
pub(crate) const OOM_SCORE: RangeInclusive<i64> = -1000..=1000;
pub(crate) const RETRIES: RangeInclusive<i64> = 1..=1_000_000;
pub(crate) const CHECK_THRESHOLD: RangeInclusive<i64> = 1..=proto::model::Check::MAX_THRESHOLD as i64;
pub(crate) const AFFINITY_WEIGHT: RangeInclusive<i64> = -100..=100;
pub(crate) const SPREAD_WEIGHT: RangeInclusive<i64> = 1..=100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValidationError {
    /// The encoded job has this many bytes, more than [`JOB_STORED_BYTES`]. Nothing else was checked.
    TooLarge(usize),
    /// The rules that the job breaks: at least one, at most a thousand.
    Violations(Vec<Violation>),
}

impl ValidationError {
    /// Converts to an API error with one detail per violation, at most [`ERRORS_PER_FILE`].
    #[must_use]
    pub fn into_error(self, job: &Job) -> Error {
        match self {
            Self::TooLarge(bytes) => {
                let name = quote(&job.key.to_string());
                let message =
                    format!("job {name} is too large: {bytes} bytes when encoded (limit {JOB_STORED_BYTES})");
                Error::too_large(message).hint("split it, or move long values into files")
            }
            Self::Violations(violations) => {
                let details = violations.iter().take(ERRORS_PER_FILE).map(ToString::to_string).collect();
                Error::invalid(format!("job {} is not valid", quote(&job.key.name))).details(details)
            }
        }
    }
}

/// Checks every rule that a job must satisfy, regardless of its source. Blocks if the job has templates.
///
/// # Errors
/// Returns [`ValidationError`] if the job is too large or breaks a rule. The size is checked first, which
/// bounds the cost of the other checks.
pub fn validate(job: &Job) -> Result<(), ValidationError> {
    validate_with(job, true)
}

/// Like [`validate`], but skips placement rules, schedules and template sources. It is fast and pure, so the state machine can call
/// it on a stored job.
pub fn validate_settings(job: &Job) -> Result<(), ValidationError> {
    validate_with(job, false)
}

fn validate_with(job: &Job, parses: bool) -> Result<(), ValidationError> {
    let bytes = stored_size(job);
    if bytes > JOB_STORED_BYTES {
        return Err(ValidationError::TooLarge(bytes));
    }
    let mut report = Report::default();
    check_job(&mut report, job, parses);
    if report.violations.is_empty() { Ok(()) } else { Err(ValidationError::Violations(report.violations)) }
}

/// Returns the size that a setting adds to an encoded job.
pub(crate) fn encoded_size(setting: &impl serde::Serialize) -> usize {
    proto::encoding::encode(setting).len()
}

/// Checks the job-level placement keys of a job file. They need a separate check, because a `Job` only stores
/// the copies that its groups inherit.
pub(crate) fn job_placement(placement: &Placement) -> Vec<Violation> {
    let mut report = Report::default();
    placement::check(&mut report, Path::Root, placement, &mut BTreeSet::new());
    report.violations
}

fn check_job(report: &mut Report, job: &Job, parses: bool) {
    let at = Path::Root;
    report.name(at.key("name"), &job.key.name, "job");
    report.name(at.key("namespace"), &job.key.namespace, "namespace");
    report.integer(at.key("priority"), job.priority, PRIORITY);
    report.entries(at.key("meta"), job.meta.len(), META_ENTRIES);
    for key in job.meta.keys().filter(|key| !rules::is_key(key)) {
        let message = format!("{} is not a valid `meta` key", quote(key));
        report.add(at.key("meta").key(key), message).hint(rules::KEY_RULE).at_key();
    }
    if let Some(set) = job.origin.as_ref().and_then(|origin| origin.set.as_ref())
        && (set.is_empty() || set.len() > PATH_CHARS || set.contains(char::is_control))
    {
        report.expected(at.key("origin"), set, "the name of a job set");
    }
    let channels: Vec<&String> = job.alerts.channels.iter().collect();
    report.list(at.key("alerts").key("channels"), &channels, ALERT_CHANNELS, |report, at, channel| {
        report.name(at, channel, "channel");
    });
    runs::check(report, job, parses);

    let groups = at.key("groups");
    if job.groups.is_empty() {
        report.add(groups, "`groups` is empty").hint(GROUPS_HINT).absent();
    }
    if report.count(groups, job.groups.len(), GROUPS_PER_JOB, "groups", "") {
        let mut valid_expressions = BTreeSet::new();
        for (name, group) in &job.groups {
            report.key_name(groups.key(name), name, "group");
            group::check(report, groups.key(name), group, job.colocate);
            primary::check_host_names(report, groups.key(name), name, group);
            if parses {
                placement::check(report, groups.key(name), &group.placement, &mut valid_expressions);
            }
        }
        routes::check(report, groups, job, parses);
        if parses {
            task::check_templates(report, job);
        }
        let total: u64 = job.groups.values().map(|group| u64::from(group.count)).sum();
        if let Some((name, group)) = job.groups.iter().max_by_key(|(_, group)| group.count)
            && total > ALLOCATIONS_PER_JOB
            && group.count <= ALLOCATIONS_PER_GROUP
        {
            let message = format!("the job has {total} allocations in total (limit {ALLOCATIONS_PER_JOB})");
            report.add(groups.key(name).key("count"), message).hint("split it into several jobs");
        }
        // Conflicts with an invalid group would be follow-up errors, and their cost would not be bounded.
        if report.violations.is_empty() {
            conflicts::check(report, groups, job);
        }
        placement::check_dependencies(report, groups, job);
    }
}

pub(crate) const GROUPS_HINT: &str =
    "for example `groups: {api: {tasks: {server: {command: /usr/bin/my-program}}}}`";
pub(crate) const TASKS_HINT: &str = "for example `tasks: {server: {command: /usr/bin/my-program}}`";
pub(crate) const DEPENDS_HINT: &str =
    "write `depends_on: [db]` for a group of this job, or `[{job: db}]` for another job";
pub(crate) const RELOAD_HINT: &str = "write `reload: [nginx, -s, reload]`";
pub(crate) const TAGS_HINT: &str = "write `tags: [v2, traefik.enable=true]`";
pub(crate) const SCRIPT_HINT: &str =
    "write `script: [/usr/bin/check, --fast]`, or `[sh, -c, \"COMMAND\"]` to use a shell";
