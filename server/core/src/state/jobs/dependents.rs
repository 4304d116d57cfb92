//! An index from each job to the jobs that depend on it or mount its volumes.

use std::collections::BTreeSet;

use imbl::OrdSet;
use proto::ids::JobKey;
use proto::model::Job;

/// The set of (dependency, dependent) job pairs. The dependency does not have to exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dependents {
    pairs: OrdSet<(JobKey, JobKey)>,
}

impl Dependents {
    /// Returns the other jobs that depend on `job`. Dependencies between the groups of one job are not
    /// indexed, because any change to a job already marks it dirty.
    pub fn of<'a>(&'a self, job: &'a JobKey) -> impl Iterator<Item = &'a JobKey> {
        let first = (job.clone(), JobKey::new("", ""));
        self.pairs.range(first..).take_while(move |(on, _)| on == job).map(|(_, dependent)| dependent)
    }

    /// Replaces the dependencies of `before` with those of `after`. `before` is `None` for a new job, and
    /// `after` is `None` for a removed job.
    pub(in crate::state) fn replace(&mut self, before: Option<&Job>, after: Option<&Job>) {
        for pair in before.into_iter().flat_map(pairs) {
            self.pairs.remove(&pair);
        }
        self.pairs.extend(after.into_iter().flat_map(pairs));
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

fn pairs(job: &Job) -> BTreeSet<(JobKey, JobKey)> {
    let dependencies = job.groups.values().flat_map(|group| &group.depends_on);
    let volumes = job.groups.values().flat_map(|group| group.volumes.values());
    let owners = volumes.filter_map(|it| it.source.owner());
    let others =
        dependencies.filter_map(|it| it.job.as_deref()).chain(owners).filter(|it| *it != job.key.name);
    others.map(|other| (JobKey::new(job.key.namespace.clone(), other), job.key.clone())).collect()
}
