//! Good and bad versions of a job, and the update policies with which clients deploy them.

use std::time::Duration;

use proto::model::{Group, Job, Order, Task, Update};
use support::rng::Rng;

/// The defect of a bad version. Except for `Unplaceable`, it disappears when fault
/// injection ends, so that a version that is not rolled back can converge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    CrashesAtOnce,
    CrashesLate,
    NeverHealthy,
    /// Preparations and starts fail through the job's fault.
    MissingProgram,
    /// Most preparations and starts fail, but not through the job's fault.
    FlakyRegistry,
    Unplaceable,
}

const FLAWS: [Flaw; 6] = [
    Flaw::CrashesAtOnce,
    Flaw::CrashesLate,
    Flaw::NeverHealthy,
    Flaw::MissingProgram,
    Flaw::FlakyRegistry,
    Flaw::Unplaceable,
];
/// Added to a task's memory to exceed the capacity of every machine.
const HUGE_MEMORY: u64 = 512 << 30;

impl Flaw {
    pub fn of(task: &Task) -> Option<Self> {
        let name = task.env.get("flaw")?;
        FLAWS.into_iter().find(|flaw| format!("{flaw:?}") == *name)
    }
}

/// Turns `job` into a new version that replaces the allocations of most groups. Half of the versions have a
/// flaw in one group.
pub fn release(rng: &mut Rng, job: &mut Job) {
    let number = rng.below(1_000_000).to_string();
    let mut flaw = rng.chance(500).then(|| *rng.pick(&FLAWS));
    for (at, group) in job.groups.values_mut().rev().enumerate() {
        if at > 0 && rng.chance(300) {
            continue;
        }
        if rng.chance(200) {
            group.update = update_policy(rng, group);
        }
        let Some(main) = group.tasks.get_mut("main") else { continue };
        main.env.insert("release".into(), number.clone());
        main.env.remove("flaw");
        main.resources.memory_bytes %= HUGE_MEMORY;
        if rng.chance(200) {
            main.resources.cpu_millis = rng.within(50, 500);
        }
        if let Some(flaw) = flaw.take_if(|_| at > 0 || rng.chance(800)) {
            main.env.insert("flaw".into(), format!("{flaw:?}"));
            main.resources.memory_bytes += if flaw == Flaw::Unplaceable { HUGE_MEMORY } else { 0 };
        }
    }
}

/// Returns a policy that a job file could give to `group`, with deadlines that fit into the fault period.
pub fn update_policy(rng: &mut Rng, group: &Group) -> Update {
    if group.kind.is_batch() {
        return Update::default();
    }
    let has_static_port = group.ports.values().any(|port| port.number.is_some());
    let may_overlap = !(group.has_fence() || (group.kind.is_per_node() && has_static_port));
    let order = *rng.pick(&[None, None, Some(Order::StartFirst), Some(Order::StopFirst)]);
    let order = order.filter(|order| may_overlap || *order == Order::StopFirst);
    let has_canaries = may_overlap && order != Some(Order::StopFirst) && rng.chance(300);
    let min_healthy_ms = rng.within(0, 4000);
    Update {
        order,
        max_parallel: *rng.pick(&[1, 1, 2, 3]),
        min_healthy_time: Duration::from_millis(min_healthy_ms),
        healthy_deadline: Duration::from_millis(min_healthy_ms + rng.within(2000, 15_000)),
        progress_deadline: Duration::from_millis(min_healthy_ms + rng.within(5000, 30_000)),
        auto_revert: *rng.pick(&[None, None, Some(true), Some(false)]),
        canary: if has_canaries { rng.within(1, u64::from(group.count).clamp(1, 2)) as u32 } else { 0 },
        auto_promote: has_canaries && rng.chance(500),
        ..Update::default()
    }
}
