//! Orders the stops of a job's allocations on one node, so that dependents exit before their dependencies get
//! the stop signal.

use crate::spec::Spec;

/// Returns whether `spec` must keep running until the stopping allocation `other` has exited.
///
/// A dependent always has more dependencies than the group that it depends on, unless the two allocations are
/// from job versions with different dependencies. Requiring this prevents them from waiting for each other.
#[must_use]
pub fn waits_for(spec: &Spec, other: &Spec) -> bool {
    (&spec.namespace, &spec.job) == (&other.namespace, &other.job)
        && other.dependencies.contains(&spec.group_name)
        && other.dependencies.len() > spec.dependencies.len()
}

#[cfg(test)]
mod tests {
    use proto::model::JobType;

    use super::*;

    #[test]
    fn only_dependents_in_the_same_job_delay_a_stop() {
        let spec = |job: &str, group: &str, dependencies: &[&str]| Spec {
            job: job.into(),
            group_name: group.into(),
            dependencies: dependencies.iter().map(ToString::to_string).collect(),
            ..crate::testing::spec(JobType::Service, &["main"])
        };
        for (stopping, other, expected) in [
            (spec("shop", "db", &[]), spec("shop", "api", &["migrate", "db"]), true),
            (spec("shop", "db", &[]), spec("shop", "api", &["cache"]), false),
            (spec("shop", "db", &[]), spec("blog", "api", &["db"]), false),
            (spec("shop", "db", &["api"]), spec("shop", "api", &["db"]), false),
        ] {
            assert_eq!(waits_for(&stopping, &other), expected, "{:?}", other.dependencies);
        }
    }
}
