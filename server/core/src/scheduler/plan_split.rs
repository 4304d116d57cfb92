//! Splits a plan that is too large for one command into several that are applied in order.

use crate::state::{Plan, PlanItem, RolloutStep};

// Upper bounds of the encoded size of each plan element, including its field names.
const RUN_BYTES: usize = 224;
const STOP_BYTES: usize = 56;
const UPDATE_BYTES: usize = 40;
/// The size of an item, a step or a wait without its strings and ranges.
const HEAD_BYTES: usize = 192;

/// Splits a plan into parts that encode to at most `max_bytes` each. Stops come first, before any placement.
///
/// The caller sets the leader epoch and sequence numbers. A part always holds at least one element, however
/// large.
#[must_use]
pub fn split(plan: Plan, max_bytes: usize) -> Vec<Plan> {
    let mut parts = Parts { done: Vec::new(), open: Plan::default(), bytes: 0, max_bytes };
    for stop in plan.stops {
        parts.reserve(STOP_BYTES);
        parts.open.stops.push(stop);
    }
    for step in plan.steps {
        let message = if let RolloutStep::Fail(message) = &step.step { message.len() } else { 0 };
        parts.reserve(HEAD_BYTES + step.job.namespace.len() + step.job.name.len() + message);
        parts.open.steps.push(step);
    }
    for update in plan.updates {
        parts.reserve(UPDATE_BYTES);
        parts.open.updates.push(update);
    }
    for item in plan.items {
        parts.add_item(&item);
    }
    for wait in plan.waits {
        let texts = wait.job.namespace.len() + wait.job.name.len() + wait.group.len() + wait.message.len();
        parts.reserve(HEAD_BYTES + texts);
        parts.open.waits.push(wait);
    }
    parts.cut();
    parts.done
}

struct Parts {
    done: Vec<Plan>,
    open: Plan,
    bytes: usize,
    max_bytes: usize,
}

impl Parts {
    fn add_item(&mut self, item: &PlanItem) {
        let head = HEAD_BYTES + item.job.namespace.len() + item.job.name.len() + item.group.len();
        let empty = || PlanItem { ranges: Vec::new(), ..item.clone() };
        self.reserve(head + RUN_BYTES);
        self.bytes -= RUN_BYTES;
        self.open.items.push(empty());
        for range in &item.ranges {
            if self.reserve(RUN_BYTES) {
                self.bytes += head;
                self.open.items.push(empty());
            }
            if let Some(open) = self.open.items.last_mut() {
                open.ranges.push(*range);
            }
        }
    }

    /// Adds `bytes` to the open part, starting a new part first if they do not fit. Returns whether it
    /// started a new part.
    fn reserve(&mut self, bytes: usize) -> bool {
        let full = self.bytes + bytes > self.max_bytes && !self.open.is_empty();
        if full {
            self.cut();
        }
        self.bytes += bytes;
        full
    }

    fn cut(&mut self) {
        if !self.open.is_empty() {
            self.done.push(std::mem::take(&mut self.open));
        }
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::{AllocId, Generation, JobKey, JobVersion, NodeId, Revision};
    use proto::model::StopReason;
    use proto::time::Timestamp;

    use super::*;
    use crate::state::{
        Command, DecidingScore, Kind, PlaceReason, PlanStop, PlanUpdate, PlanWait, RunnerUp, SlotRange,
        encode_command,
    };

    const MAX_BYTES: usize = 4096;

    fn plan() -> Plan {
        let range = |at: u32| SlotRange {
            node: NodeId(u64::MAX - u64::from(at)),
            generation: Generation(u64::MAX),
            first_index: u32::MAX - at,
            count: u32::MAX,
            reason: PlaceReason {
                nodes: u32::MAX,
                feasible: u32::MAX,
                anti_affinity: u32::MAX,
                preferred: true,
                same_node: true,
                has_data: true,
                runner_up: Some(RunnerUp {
                    node: NodeId(u64::MAX),
                    deciding_score: DecidingScore::AntiAffinity,
                }),
            },
        };
        let item = |name: &str| PlanItem {
            job: JobKey::new("default", name),
            version: JobVersion(u64::MAX),
            group: "g".repeat(63),
            ranges: (0..1000).map(range).collect(),
            fallback: None,
            replacement: None,
        };
        let stop = |at| PlanStop { alloc: AllocId(u64::MAX - at), reason: StopReason::NodeUnsuitable };
        let update = |at| PlanUpdate { alloc: AllocId(u64::MAX - at), version: JobVersion(u64::MAX) };
        let wait = |at: u32| PlanWait {
            job: JobKey::new("default", "c"),
            version: JobVersion(u64::MAX),
            group: at.to_string(),
            count: u32::MAX,
            message: "insufficient cpu".repeat(10),
            is_for_own_group: false,
        };
        Plan {
            items: vec![item("a"), item("b")],
            stops: (0..1000).map(stop).collect(),
            updates: (0..1000).map(update).collect(),
            waits: (0..100).map(wait).collect(),
            ..Plan::default()
        }
    }

    #[test]
    fn parts_fit_and_hold_everything_in_order() {
        let whole = plan();
        let parts = split(whole.clone(), MAX_BYTES);
        assert!(parts.len() > 10, "{} parts", parts.len());
        let mut joined = Plan::default();
        for part in parts {
            let command = Command::internal(
                Timestamp(u64::MAX),
                Kind::ApplyPlan(Plan { leader_epoch: Revision(u64::MAX), seq: u64::MAX, ..part.clone() }),
            );
            let bytes = encode_command(&command).len();
            assert!(bytes <= MAX_BYTES + 128, "a part has {bytes} bytes");
            assert!(part.items.iter().all(|item| !item.ranges.is_empty()), "no item without ranges");
            joined.stops.extend(part.stops);
            joined.updates.extend(part.updates);
            joined.waits.extend(part.waits);
            for item in part.items {
                match joined.items.last_mut() {
                    Some(last) if last.job == item.job => last.ranges.extend(item.ranges),
                    _ => joined.items.push(item),
                }
            }
        }
        assert_eq!(joined, whole);
    }

    #[test]
    fn small_plan_is_not_split_and_empty_plan_vanishes() {
        let small = Plan { stops: plan().stops[..3].to_vec(), ..Plan::default() };
        assert_eq!(split(small.clone(), MAX_BYTES), vec![small]);
        assert!(split(Plan::default(), MAX_BYTES).is_empty());
    }
}
