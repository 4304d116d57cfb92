//! Simulates the loss of nodes to check whether all jobs would still fit.

use std::collections::BTreeSet;

use proto::api::nodes::{GetLoss, PlanLoss};
use proto::error::Error;
use proto::ids::NodeId;
use proto::model::Liveness;
use proto::view::LossView;
use server_core::scheduler::simulate_loss;
use server_core::state::State;

use super::blocking::run_blocking;
use super::jobs::check_job;
use super::{Call, Handler, resolve};
use crate::api::views;

/// Simulates submitting `jobs` and then losing nodes. Runs the real scheduler on a copy of the state and
/// writes nothing.
///
/// # Errors
/// `invalid` if no node is given, `refused` if a node is already down, or any error from submitting the jobs.
impl Handler for PlanLoss {
    async fn handle(self, Call { cluster, caller, .. }: Call<'_>) -> Result<LossView, Error> {
        let mut checked = Vec::new();
        for job in self.jobs {
            checked.push(check_job(caller, job.0).await?);
        }
        let (state, now) = (cluster.snapshot(), cluster.now());
        let nodes = nodes_of(&state, &self.nodes, &self.failure_domains)?;
        // This is as expensive as placing all allocations of the lost nodes, so keep it off the async threads.
        let original = state.clone();
        let simulation = move || Ok((simulate_loss(&state, checked, &nodes, now)?, nodes));
        let (outcome, nodes) = run_blocking(caller, simulation).await?;
        Ok(views::loss(&original, &nodes, &outcome, |key| caller.can_see(key)))
    }
}

impl Handler for GetLoss {
    async fn handle(self, call: Call<'_>) -> Result<LossView, Error> {
        let list = |text: &str| text.split(',').filter(|one| !one.is_empty()).map(str::to_owned).collect();
        let (nodes, failure_domains) = (list(&self.nodes), list(&self.failure_domains));
        call.run(PlanLoss { nodes, failure_domains, jobs: Vec::new() }).await
    }
}

fn nodes_of(state: &State, names: &[String], domains: &[String]) -> Result<BTreeSet<NodeId>, Error> {
    let mut nodes = BTreeSet::new();
    for text in names {
        let node = resolve::node(state, text)?;
        let name = &node.identity.name;
        if node.liveness == Liveness::Down {
            let hint = "run `minijob status --failing` to see the jobs that are waiting for placement";
            return Err(Error::refused(format!("node `{name}` is already down")).hint(hint));
        }
        nodes.insert(node.identity.id);
    }
    for domain in domains {
        if state.nodes.of_domain(domain).next().is_none() {
            let known = state.nodes.values().filter_map(|node| node.identity.failure_domain.as_deref());
            let fallback =
                "`minijob node status NODE` shows a node's failure domain, which is set in agent.yml";
            let hint = resolve::suggestion(domain, known, fallback);
            return Err(Error::not_found(format!("no node is in failure domain `{domain}`")).hint(hint));
        }
        nodes.extend(state.nodes.of_domain(domain).filter(|node| node.is_up()).map(|node| node.identity.id));
    }
    if nodes.is_empty() {
        return Err(Error::invalid("no node was specified").hint("`minijob node status` lists all nodes"));
    }
    Ok(nodes)
}
