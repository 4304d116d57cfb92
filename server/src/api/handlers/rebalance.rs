//! Begins a rebalance and reports its progress.

use std::collections::BTreeSet;

use proto::api::jobs::{GetRebalance, Rebalance};
use proto::error::Error;
use proto::view::RebalanceView;
use server_core::scheduler::plan_rebalance;
use server_core::state::{JobRecord, Kind};

use super::blocking::run_blocking;
use super::{Call, Handler, resolve, wait_for};
use crate::api::views;

/// Plans the moves of the named jobs, or else of all jobs in the namespace and the caller's scope, and begins them.
/// The response also has their moves that were already pending, so a second request follows the first one.
///
/// # Errors
/// `conflict` if one of the allocations has changed since the plan was made.
impl Handler for Rebalance {
    async fn handle(self, call: Call<'_>) -> Result<RebalanceView, Error> {
        let Self { namespace, jobs, allow_downtime, dry_run } = self;
        let (state, caller) = (call.cluster.snapshot(), call.caller.clone());
        let (view, moves) = run_blocking(call.caller, move || {
            let (listed, mut named) = (caller.listed(&namespace)?, BTreeSet::new());
            for job in &jobs {
                let (namespace, name) = job.split_once('/').unwrap_or((namespace.as_str(), job.as_str()));
                named.insert(resolve::job(&state, &caller, &caller.job_key(namespace, name)?)?.key.clone());
            }
            let is_selected =
                |it: &JobRecord| if named.is_empty() { listed(&it.key) } else { named.contains(&it.key) };
            let plan = plan_rebalance(&state, is_selected, allow_downtime);
            let moves: Vec<_> = plan.moves.iter().map(|(alloc, to)| (alloc.id, *to)).collect();
            Ok((views::rebalance_plan(&state, is_selected, &plan), moves))
        })
        .await?;
        if dry_run || moves.is_empty() {
            return Ok(view);
        }
        let revision = call.write(Kind::Rebalance { moves, allow_downtime }).await?.revision;
        Ok(RebalanceView { revision, ..view })
    }
}

impl Handler for GetRebalance {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<RebalanceView, Error> {
        let listed = caller.listed(&self.namespace)?;
        let state = wait_for(cluster, self.revision, self.wait).await?;
        Ok(views::rebalance_status(&state, |record| listed(&record.key)))
    }
}
