//! Moves the volumes off a node, one job after another, and then begins its drain.

use std::slice::from_ref;

use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_u64};
use server_core::scheduler::plan_transfer;
use server_core::state::volumes::{BoundVolume, Phase, Slot};
use server_core::state::{DrainStep, JobRecord, Kind, State};

use super::{Agents, Driver};

/// Makes the next move, or ends the evacuation.
pub(super) async fn advance(agents: &Agents, node: NodeId) -> Result<(), Error> {
    let may_go_on =
        |state: &State| state.volumes.evacuation(node).is_none() || state.evacuation_wait(node).is_none();
    // The decision below must use the very state that has met the condition.
    let state = agents.until(|state| may_go_on(state).then(|| state.clone())).await;
    let Some(evacuation) = state.volumes.evacuation(node) else { return Ok(()) };

    let next = state.volumes_on(node).next();
    let failure = match next {
        None => None,
        Some((record, next)) => match move_and_start(agents, record, &next, evacuation.replace).await {
            Ok(()) => return Ok(()),
            // The caller retries this error. For example, the agents may still be reconnecting to a new
            // leader.
            Err(error) if error.kind == proto::error::Kind::Unavailable => return Err(error),
            Err(error) => {
                let causes: Vec<String> = [error.message].into_iter().chain(error.details).collect();
                Some(format!("{}: {}", record.key, causes.join("; ")))
            }
        },
    };
    agents.leader.propose(Kind::DrainNode { node, step: DrainStep::Evacuated { failure } }).await.map(drop)
}

impl Agents {
    /// Plans the move of one volume, and of those that are tied to it, to the best node.
    pub async fn plan_evacuation(
        &self,
        record: &JobRecord,
        volume: &BoundVolume,
        replace: bool,
    ) -> Result<Driver, Error> {
        let state = self.snapshot();
        let transfer = plan_transfer(&state, record, from_ref(volume), (random_u64(), Phase::Checking))?;

        let key = (*record.key).clone();
        let mut driver = Driver::new(self.in_namespace(&key.namespace), key, transfer);
        driver.plan_move(record, None, replace).await?;
        Ok(driver)
    }
}

/// Moves a volume, and waits until the slots that were healthy before are healthy again. Without that wait, a
/// faulty target node could take down one job after another.
async fn move_and_start(
    agents: &Agents,
    record: &JobRecord,
    volume: &BoundVolume,
    replace: bool,
) -> Result<(), Error> {
    let key = &*record.key;
    let driver = agents.plan_evacuation(record, volume, replace).await?;
    let mut serving = driver.transfer.slots.clone();
    serving.retain(|slot| is_serving(&agents.snapshot(), key, slot));
    driver.start_move().await?;

    let ended = |state: &State| {
        let transfer = state.jobs.get(key).and_then(|record| record.latest_transfer());
        match transfer.map(|transfer| (transfer.phase, &transfer.message)) {
            Some((Phase::Failed, message)) => Some(Err(Error::refused(message))),
            Some((phase, _)) if phase.is_move() => None,
            _ => Some(Ok(())),
        }
    };
    agents.until(ended).await?;

    let deadlines = record.current().job.groups.values().map(|spec| spec.update.healthy_deadline);
    let healthy = agents.until_true(|state| {
        let is_stopped = state.jobs.get(key).is_none_or(|record| record.stopped);
        is_stopped || serving.iter().all(|slot| is_serving(state, key, slot))
    });
    let healthy = tokio::time::timeout(deadlines.max().unwrap_or_default(), healthy).await;
    healthy.map_err(|_| Error::refused("it did not become healthy after its move"))
}

fn is_serving(state: &State, job: &JobKey, slot: &Slot) -> bool {
    let (group, index) = slot;
    let Some(record) = state.jobs.get(job) else { return false };
    record.spec(group).is_some_and(|spec| !spec.kind.is_batch())
        && state.occupant(record, group, *index).is_some_and(|alloc| alloc.healthy)
}
