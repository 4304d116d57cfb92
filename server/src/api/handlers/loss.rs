//! Simulates the loss of nodes to check whether all jobs would still fit.

use std::collections::BTreeSet;

use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::model::{Job, Liveness};
use proto::view::LossView;
use server_core::scheduler::simulate_loss;
use server_core::state::State;

use super::blocking::run_blocking;
use super::jobs::check_job;
use super::{Caller, Capability, resolve};
use crate::api::views;
use crate::cluster::Cluster;

/// The nodes whose loss is simulated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostNodes {
    /// Names, IDs or unique ID prefixes.
    pub nodes: Vec<String>,
    /// Failure domains whose live nodes are all lost.
    pub domains: Vec<String>,
}

/// Simulates submitting `jobs` and then losing nodes. Runs the real scheduler on a copy of the state and
/// writes nothing.
///
/// # Errors
/// `forbidden`, `invalid` if no node is given, `not_found`, `refused` if a node is already down, or any error
/// from submitting the jobs.
pub async fn plan_loss(
    cluster: &Cluster,
    caller: &Caller,
    lost: &LostNodes,
    jobs: Vec<Job>,
) -> Result<LossView, Error> {
    caller.require(Capability::Read)?;
    let mut checked = Vec::new();
    for job in jobs {
        checked.push(check_job(caller, job).await?);
    }
    let (state, now) = (cluster.snapshot(), cluster.now());
    let nodes = nodes_of(&state, lost)?;
    // This is as expensive as placing all allocations of the lost nodes, so keep it off the async threads.
    let original = state.clone();
    let simulation = move || Ok((simulate_loss(&state, checked, &nodes, now)?, nodes));
    let (outcome, nodes) = run_blocking(caller, simulation).await?;
    Ok(views::loss(&original, &nodes, &outcome, |key| caller.can_see(key)))
}

fn nodes_of(state: &State, lost: &LostNodes) -> Result<BTreeSet<NodeId>, Error> {
    let mut nodes = BTreeSet::new();
    for text in &lost.nodes {
        let node = resolve::node(state, text)?;
        let name = &node.identity.name;
        if node.liveness == Liveness::Down {
            let error = Error::new(Kind::Refused, format!("node `{name}` is already down"));
            return Err(
                error.hint("run `minijob status --failing` to see the jobs that are waiting for placement")
            );
        }
        nodes.insert(node.identity.id);
    }
    for domain in &lost.domains {
        let up = state.nodes.of_domain(domain).filter(|node| node.liveness == Liveness::Up);
        let before = nodes.len();
        nodes.extend(up.map(|node| node.identity.id));
        if nodes.len() == before && state.nodes.of_domain(domain).next().is_none() {
            return Err(no_domain(state, domain));
        }
    }
    if nodes.is_empty() {
        let error = Error::new(Kind::Invalid, "no node was specified");
        return Err(error.hint("`minijob node status` lists all nodes"));
    }
    Ok(nodes)
}

fn no_domain(state: &State, domain: &str) -> Error {
    let error = Error::new(Kind::NotFound, format!("no node is in failure domain `{domain}`"));
    let known = state.nodes.iter().filter_map(|(_, node)| node.identity.failure_domain.as_deref());
    match resolve::nearest(domain, known) {
        Some(name) => error.hint(format!("did you mean `{name}`?")),
        None => {
            error.hint("`minijob node status NODE` shows a node's failure domain, which is set in agent.yml")
        }
    }
}
