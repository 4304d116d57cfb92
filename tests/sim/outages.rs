//! No outage is hidden: if a group of a service loses its last healthy allocation, a notification about the job
//! or its lost node follows, whatever alerts are already open.
//!
//! Outages are found from the allocations alone. Some notifications are delayed for longer than a run lasts, so
//! the check lets time pass in a copy of the alerting state while the outage continues.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::ids::JobKey;
use proto::model::Health;
use proto::time::Timestamp;
use server_core::scheduler::desired_slots;
use server_core::state::{JobRecord, State};

pub const INVARIANT: &str = "outages";
/// An outage after a shorter time in service continues the last one, unless the whole job was healthy.
const SEPARATING_SERVICE: Duration = Duration::from_secs(61);

#[derive(Default)]
struct Group {
    /// The number of notifications about the job when the outage began.
    began_after: Option<u64>,
    serving_since: Option<Timestamp>,
    /// The group has served since the last check.
    is_unchecked: bool,
}

#[derive(Default)]
pub struct Outages {
    jobs: BTreeMap<JobKey, BTreeMap<String, Group>>,
}

impl Outages {
    pub fn forget(&mut self, key: &JobKey) {
        self.jobs.remove(key);
    }

    /// Follows the groups of a job about which `notifications` were sent so far. Returns each group that has just
    /// gone down, with the number of notifications when its outage began.
    pub fn step(
        &mut self,
        state: &State,
        record: &JobRecord,
        health: Health,
        notifications: u64,
    ) -> Vec<(String, u64)> {
        if record.stopped {
            self.forget(&record.key);
            return Vec::new();
        }
        let (groups, specs) =
            (self.jobs.entry(record.key.as_ref().clone()).or_default(), &record.current().job.groups);
        groups.retain(|name, _| specs.contains_key(name));
        let mut down = Vec::new();
        for (name, _) in specs.iter().filter(|(_, spec)| !spec.kind.is_batch()) {
            let group = groups.entry(name.clone()).or_default();
            let allocs = || {
                record
                    .live
                    .iter()
                    .filter_map(|id| state.allocs.get(*id))
                    .filter(|alloc| *alloc.group == **name && alloc.is_active())
            };
            let has_served = group
                .serving_since
                .is_some_and(|since| state.steady_time().since(since) >= SEPARATING_SERVICE);
            if health == Health::Healthy || has_served {
                group.began_after = None;
            }
            if allocs().any(|alloc| alloc.healthy) {
                group.serving_since.get_or_insert(state.steady_time());
                group.is_unchecked = true;
                continue;
            }
            group.serving_since = None;
            let began_after = *group.began_after.get_or_insert(notifications);
            let desired = desired_slots(state, record, name);
            if desired.slots <= desired.done {
                group.is_unchecked = false;
            } else if allocs().all(|alloc| alloc.passing_since.is_none())
                && std::mem::take(&mut group.is_unchecked)
            {
                down.push((name.clone(), began_after));
            }
        }
        down
    }
}
