//! Strategies for jobs with a schedule or parameters.

use std::time::Duration;

use proptest::collection::btree_map;
use proptest::prelude::*;
use proptest::{option, sample};
use proto::model::{IfMissed, Job, JobType, Overlap, Parameter, Schedule, Times};

use super::text;

/// Gives runs to some of the jobs that can have them.
pub(super) fn with_runs(job: impl Strategy<Value = Job> + 'static) -> impl Strategy<Value = Job> {
    let expressions = sample::subsequence(vec!["@daily", "*/5 * * * *", "30 2 L * mon#2"], 1..=3);
    let times = prop_oneof![
        (1u64..1_000_000).prop_map(|seconds| Times::Every(Duration::from_secs(seconds))),
        (expressions, sample::select(vec!["UTC", "Etc/GMT+1"])).prop_map(|(all, zone)| Times::Cron {
            expressions: all.into_iter().map(str::to_owned).collect(),
            timezone: zone.to_owned(),
        }),
    ];
    let overlap = sample::select(vec![Overlap::Skip, Overlap::Queue, Overlap::Allow, Overlap::Replace]);
    let schedule = (times, overlap, sample::select(vec![IfMissed::RunOnce, IfMissed::Skip]))
        .prop_map(|(times, overlap, if_missed)| Box::new(Schedule { times, overlap, if_missed }));
    let parameters =
        btree_map("[a-z]{1,4}", option::of(text()).prop_map(|default| Parameter { default }), 0..3);
    let keys = (option::of(schedule), option::of(parameters), option::of(1u32..=1000));
    (job.boxed(), keys).prop_map(|(job, (schedule, parameters, max_concurrent_runs))| {
        let mut changed =
            Job { kind: JobType::Batch, schedule, parameters, max_concurrent_runs, ..job.clone() };
        changed.groups.values_mut().for_each(|group| group.count = 1);
        if changed.has_runs() && crate::validate::validate_settings(&changed).is_ok() { changed } else { job }
    })
}
