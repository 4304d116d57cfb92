//! Invariant: a missing assignment never stops an allocation. An agent stops an allocation only on an
//! explicit request that is not older than its newest known position, and only if the servers do not want it
//! to run.

use client_core::assignments::Position;
use proto::ids::AllocId;
use proto::model::Desired;
use server_core::state::State;

use crate::invariants::ensure;
use crate::sim::Violation;

const INVARIANT: &str = "explicit_stop";

#[derive(Default)]
pub struct ExplicitStop;

impl ExplicitStop {
    /// Checks that the agent is allowed to stop the allocation.
    pub fn stop(
        &self,
        state: &State,
        id: AllocId,
        stop_requested: bool,
        position: Position,
        newest: Position,
    ) -> Result<(), Violation> {
        ensure(INVARIANT, stop_requested, || format!("alloc {} was stopped without a request", id.0))?;
        let in_time = position.cluster_epoch == newest.cluster_epoch
            && (position.leader_epoch, position.revision) >= (newest.leader_epoch, newest.revision);
        ensure(INVARIANT, in_time, || {
            format!("alloc {} was stopped by a request at {position:?}, which is older than {newest:?}", id.0)
        })?;
        let runs =
            state.allocs.get(id).is_some_and(|alloc| alloc.is_active() && alloc.desired == Desired::Run);
        ensure(INVARIANT, !runs, || format!("alloc {} was stopped although it should run", id.0))
    }
}
