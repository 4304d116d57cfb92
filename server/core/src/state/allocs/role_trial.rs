//! Decides whether a new `primary` check may be applied, from its results on the running copies.
//!
//! A rollout cannot find a mistake in this check. One that never passes looks right on every replica, and one that always
//! passes cuts all clients off at the first replica. The check is therefore tried first, and then applied in place.

use proto::ids::{AllocId, NodeId};
use proto::model::{AllocState, Job, RoleCheck};
use proto::names::group_name;

use crate::state::{Rejection, State};

/// A new check, and the running copies on which to try it.
#[derive(Clone, Debug)]
pub struct RoleTrial<'j> {
    job: &'j Job,
    group: &'j str,
    pub check: &'j RoleCheck,
    pub copies: Vec<(AllocId, NodeId)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrialResult {
    Passed,
    /// Holds the output of the check.
    Failed(String),
    /// Holds the reason why the check has no result.
    Unknown(String),
}

impl State {
    /// Returns a trial for each running group whose probe `job` adds or changes.
    #[must_use]
    pub fn role_trials<'j>(&self, job: &'j Job) -> Vec<RoleTrial<'j>> {
        let Some(record) = self.jobs.get(&job.key) else { return Vec::new() };

        let mut trials = Vec::new();
        for (group, spec) in &job.groups {
            let Some(check) = spec.primary.as_deref() else { continue };
            let current = record.spec(group).and_then(|current| current.primary.as_deref());
            if current.is_some_and(|current| current.has_same_probe(check)) {
                continue;
            }

            let running =
                self.active_allocs(record, group).filter(|alloc| alloc.state == AllocState::Running);
            let copies: Vec<_> = running.map(|alloc| (alloc.id, alloc.node)).collect();
            if !copies.is_empty() {
                trials.push(RoleTrial { job, group, check, copies });
            }
        }
        trials
    }

    /// Returns a warning for each group from which `job` removes the check.
    #[must_use]
    pub fn removed_role_checks(&self, job: &Job) -> Vec<String> {
        let Some(record) = self.jobs.get(&job.key) else { return Vec::new() };
        let had_check = |group: &str| record.spec(group).is_some_and(|spec| spec.primary.is_some());

        let groups = job.groups.iter().filter(|(group, spec)| spec.primary.is_none() && had_check(group));
        let names = groups.map(|(group, _)| group_name(&job.key.name, group));
        names
            .map(|name| {
                format!(
                    "this version has no `primary` check, so the name of {name} leads to its replicas too"
                )
            })
            .collect()
    }

    /// Refuses a check that would lead clients to a replica, or to no copy. `results` are in the order of the copies.
    #[must_use]
    pub fn reject_role_check(&self, trial: &RoleTrial<'_>, results: &[TrialResult]) -> Option<Rejection> {
        let RoleTrial { job, group, check, copies } = trial;
        let record = self.jobs.get(&job.key)?;
        let current = record.spec(group)?;
        let primary = self.primary_of(record, group).map(|alloc| alloc.id);
        let name = group_name(&job.key.name, group);

        let results: Vec<(AllocId, &TrialResult)> = copies.iter().map(|(id, _)| *id).zip(results).collect();
        let passing = results.iter().filter(|(_, result)| **result == TrialResult::Passed);
        let passing: Vec<AllocId> = passing.map(|(id, _)| *id).collect();
        let has_no_result = results.iter().any(|(_, result)| matches!(result, TrialResult::Unknown(_)));

        let problem = match passing[..] {
            [] => "no running copy passes it",
            [_, _, ..] => "several copies pass it",
            [only] if primary.is_some_and(|primary| primary != only) => {
                "a replica passes it, and the primary does not"
            }
            // If the silent copies are replicas, the check may pass on every copy.
            [_] if has_no_result => "it has no result on some copies",
            [_] if primary.is_some() || current.can_update_in_place(&job.groups[*group]) => return None,
            [_] => {
                let message =
                    format!("this version replaces the copies of {name} before their roles are known");
                let hint = "deploy `primary` by itself first, so that the primary is replaced last";
                return Some(Rejection::refused(message).hint(hint));
            }
        };

        let describe = |(id, result): &(AllocId, &TrialResult)| match result {
            TrialResult::Passed => format!("{} passes", self.describe_copy(*id)),
            TrialResult::Failed(text) | TrialResult::Unknown(text) => {
                format!("{}: {text}", self.describe_copy(*id))
            }
        };
        let details: Vec<String> = results.iter().map(describe).collect();
        let message = format!(
            "cannot use `{}` as the `primary` check of {name}: {problem} ({})",
            check.probe,
            details.join("; ")
        );
        let hint = "correct the check, or first deploy the port or file that it needs; a stopped job accepts any check";
        Some(Rejection::refused(message).hint(hint))
    }
}
