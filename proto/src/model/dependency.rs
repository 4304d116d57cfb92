//! Dependencies that must be met before a group is placed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Group;
use super::named::named_enum;
use crate::encoding::is_default;

/// A dependency on another group, or on all groups of another job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    /// Another job in the same namespace. `None` refers to the group's own job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub job: Option<String>,
    /// `None` refers to all groups of the other job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub group: Option<String>,
    pub condition: Condition,
}

named_enum! {
    /// The state that every desired allocation of a dependency must reach.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Condition {
        /// The main tasks have started.
        #[default]
        Started = "started",
        /// The allocation is healthy.
        Healthy = "healthy",
        /// The allocation has completed successfully.
        Completed = "completed",
    }
}

impl fmt::Display for Dependency {
    /// Formats as ``group `db` of job `shop` ``. The job is omitted for a dependency within the same job.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.group, &self.job) {
            (Some(group), Some(job)) => write!(f, "group `{group}` of job `{job}`"),
            (Some(group), None) => write!(f, "group `{group}`"),
            (None, Some(job)) => write!(f, "job `{job}`"),
            (None, None) => f.write_str("nothing"),
        }
    }
}

/// An invalid dependency within a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DependencyError {
    /// The dependency names neither a group nor a job.
    Empty,
    /// The group depends on itself or on its own job.
    SelfReference,
    /// The job has no such group.
    UnknownGroup,
    /// The dependency waits for a service to complete, which never happens.
    NeverCompletes,
    /// An earlier dependency of the group has the same target.
    Duplicate,
    /// A dependency cycle, listed from the dependency's target back to the dependent group.
    Cycle(Vec<String>),
}

/// Validates the dependencies of a job's groups. Returns the group name and the dependency's index with each
/// error.
///
/// `job` is the name of the job itself. Other jobs are not checked here. Each cycle is reported once, at the
/// dependency that closes it.
#[must_use]
pub fn validate(job: &str, groups: &BTreeMap<String, Box<Group>>) -> Vec<(String, usize, DependencyError)> {
    let mut errors = Vec::new();
    let mut edges: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, group) in groups {
        let mut seen = BTreeSet::new();
        for (at, dependency) in group.depends_on.iter().enumerate() {
            let is_duplicate = !seen.insert((&dependency.job, &dependency.group));
            let error = check_dependency(job, groups, name, dependency)
                .or_else(|| is_duplicate.then_some(DependencyError::Duplicate));
            let error = match (error, own_group(dependency)) {
                (None, Some(other)) => {
                    let cycle = path(&edges, other, name).map(DependencyError::Cycle);
                    if cycle.is_none() {
                        edges.entry(name).or_default().insert(other);
                    }
                    cycle
                }
                (error, _) => error,
            };
            errors.extend(error.map(|error| (name.clone(), at, error)));
        }
    }
    errors
}

fn own_group(dependency: &Dependency) -> Option<&str> {
    dependency.group.as_deref().filter(|_| dependency.job.is_none())
}

fn check_dependency(
    job: &str,
    groups: &BTreeMap<String, Box<Group>>,
    name: &str,
    dependency: &Dependency,
) -> Option<DependencyError> {
    match (&dependency.job, &dependency.group) {
        (None, None) => Some(DependencyError::Empty),
        (Some(other), _) => (other == job).then_some(DependencyError::SelfReference),
        (None, Some(other)) if other == name => Some(DependencyError::SelfReference),
        (None, Some(other)) => match groups.get(other) {
            None => Some(DependencyError::UnknownGroup),
            Some(group) => {
                let never = dependency.condition == Condition::Completed && !group.kind.is_batch();
                never.then_some(DependencyError::NeverCompletes)
            }
        },
    }
}

/// Returns a path through the dependency graph from `from` to `to`, including both ends.
fn path(edges: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> Option<Vec<String>> {
    let mut came_from: BTreeMap<&str, &str> = BTreeMap::new();
    let mut stack = vec![from];
    while let Some(at) = stack.pop() {
        if at == to {
            let mut route = vec![at.to_owned()];
            let mut here = at;
            while here != from {
                here = came_from.get(here)?;
                route.push(here.to_owned());
            }
            route.reverse();
            return Some(route);
        }
        for next in edges.get(at).into_iter().flatten() {
            if *next != from && !came_from.contains_key(next) {
                came_from.insert(next, at);
                stack.push(next);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::JobType;

    /// Validates groups given as a name and a list of dependencies, each written as `GROUP` or `JOB/GROUP`.
    fn errors_for(
        kind: JobType,
        condition: Condition,
        groups: &[(&str, &[&str])],
    ) -> Vec<(String, usize, DependencyError)> {
        let dependency = |text: &&str| {
            let (job, group) = text.split_once('/').map_or((None, *text), |(job, group)| (Some(job), group));
            let group = Some(group).filter(|group| !group.is_empty()).map(str::to_owned);
            Dependency { job: job.map(str::to_owned), group, condition }
        };
        let group = |others: &[&str]| Group {
            depends_on: others.iter().map(dependency).collect(),
            ..Group::new(kind, [])
        };
        let groups =
            groups.iter().map(|(name, others)| ((*name).to_owned(), Box::new(group(others)))).collect();
        validate("shop", &groups)
    }

    #[test]
    fn chain_and_diamond_are_valid() {
        let groups: [(&str, &[&str]); 4] =
            [("a", &["b", "c"]), ("b", &["d"]), ("c", &["d", "other/x"]), ("d", &["other/"])];
        assert_eq!(errors_for(JobType::Service, Condition::Healthy, &groups), []);
        assert_eq!(errors_for(JobType::Batch, Condition::Completed, &groups), []);
    }

    #[test]
    fn cycle_is_reported_once() {
        let groups: [(&str, &[&str]); 4] = [("a", &["b"]), ("b", &["c"]), ("c", &["a"]), ("d", &["a"])];
        let cycle = DependencyError::Cycle(["a", "b", "c"].map(str::to_owned).to_vec());
        assert_eq!(errors_for(JobType::Service, Condition::Started, &groups), [("c".to_owned(), 0, cycle)]);
    }

    #[test]
    fn unsatisfiable_dependencies_are_rejected() {
        let one = |kind, condition, other: &[&str]| {
            let found = errors_for(kind, condition, &[("a", other), ("b", &[])]);
            found.into_iter().map(|(_, at, error)| (at, error)).collect::<Vec<_>>()
        };
        let service = JobType::Service;
        assert_eq!(one(service, Condition::Started, &["a"]), [(0, DependencyError::SelfReference)]);
        assert_eq!(one(service, Condition::Started, &["shop/"]), [(0, DependencyError::SelfReference)]);
        assert_eq!(one(service, Condition::Started, &[""]), [(0, DependencyError::Empty)]);
        assert_eq!(one(service, Condition::Started, &["b", "x"]), [(1, DependencyError::UnknownGroup)]);
        assert_eq!(one(service, Condition::Healthy, &["b", "b"]), [(1, DependencyError::Duplicate)]);
        assert_eq!(one(service, Condition::Completed, &["b"]), [(0, DependencyError::NeverCompletes)]);
        assert_eq!(one(JobType::Batch, Condition::Completed, &["b", "x/b"]), []);
    }
}
