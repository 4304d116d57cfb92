//! Invariant: a failed version is never placed again by itself. Only a user's command can retry it.
//!
//! A version is recognized by the tasks of its groups and not by its number, so a copy counts as well.

use std::collections::BTreeMap;

use proto::ids::{JobKey, JobVersion};
use proto::model::{Group, Task};
use server_core::state::{DeploymentAction, JobRecord, Kind, Outcome};

use crate::invariants::{Step, ensure};
use crate::sim::Violation;

#[derive(Default)]
pub struct FailedVersions(Vec<FailedGroup>);

/// A group that a failed version changed.
struct FailedGroup {
    job: JobKey,
    version: JobVersion,
    name: String,
    tasks: BTreeMap<String, Box<Task>>,
}

impl FailedGroup {
    fn is(&self, job: &JobKey, name: &str, group: &Group) -> bool {
        self.job == *job && self.name == name && self.tasks == group.tasks
    }
}

impl FailedVersions {
    pub fn step(&mut self, step: &Step<'_>) -> Result<(), Violation> {
        if let Some(record) = submitted_job(step) {
            let groups = &record.current().job.groups;
            self.0.retain(|failed| !groups.iter().any(|(name, group)| failed.is(&record.key, name, group)));
        }
        for (key, before) in step.before.jobs.iter() {
            let after = step.after.jobs.get(key).and_then(|after| after.version(before.current().version));
            let has_failed = after.is_some_and(|version| version.deployment.has_failed());
            if has_failed && before.current().deployment.failure().is_none() {
                self.record_failure(before);
            }
        }
        for (id, alloc) in step.after.allocs.iter().filter(|(_, alloc)| alloc.created == step.after.revision)
        {
            let Some(spec) = step.after.jobs.get(&alloc.job).and_then(|it| it.spec_of(alloc)) else {
                continue;
            };
            let failed = self.0.iter().find(|failed| failed.is(&alloc.job, &alloc.group, spec));
            ensure("failed_versions", failed.is_none(), || {
                let version = failed.map_or(0, |failed| failed.version.0);
                format!(
                    "{} (alloc {}) is placed with the tasks of failed version {version}",
                    alloc.name(),
                    id.0
                )
            })?;
        }
        Ok(())
    }

    /// Remembers the service and system groups that differ from the version before the deployment. A restart
    /// or a rollback has no such version, so its specification is the only one that can run.
    fn record_failure(&mut self, record: &JobRecord) {
        let failed = record.current();
        let Some(good) = failed.deployment.fallback.and_then(|version| record.version(version)) else {
            return;
        };
        for (name, group) in failed.job.groups.iter().filter(|(_, group)| !group.kind.is_batch()) {
            if good.job.groups.get(name).is_none_or(|old| old.tasks != group.tasks) {
                let (job, tasks) = (failed.job.key.clone(), group.tasks.clone());
                self.0.push(FailedGroup { job, version: failed.version, name: name.clone(), tasks });
            }
        }
    }
}

/// Returns the job whose current version a user has just asked to run. Scaling is not such a request.
fn submitted_job<'s>(step: &Step<'s>) -> Option<&'s JobRecord> {
    let key = match &step.command.kind {
        Kind::PutJob { job, .. } => &job.key,
        Kind::StartJob { key }
        | Kind::RevertJob { key, .. }
        | Kind::RestartJob { key, .. }
        | Kind::ChangeDeployment { key, action: DeploymentAction::Resume, .. } => key,
        _ => return None,
    };
    let Outcome::Written { changed: true, revision, .. } = step.applied.outcome else { return None };
    step.after.jobs.get(key).filter(|_| revision == step.after.revision).map(|record| &**record)
}
