//! Collects the usage history from the agents. The servers store none of it.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::api::DurationParam;
use proto::api::jobs::GetUsage;
use proto::error::{Error, Kind};
use proto::history::{COARSE, DISK, NODE, SAMPLE_SECONDS, Tier, job_prefix, route_key};
use proto::view::UsageView;
use proto::wire::v1::{ReadHistory, agent_request, agent_response};
use server_core::catalog::ingress::routes;
use server_core::state::State;

use super::logs::require_leader;
use super::{Call, Caller, Handler, resolve};
use crate::api::views::UsageSums;

/// How long a node has to answer. After that, its part is a gap.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);

/// Every node is asked, because the history outlives the allocations.
///
/// # Errors
/// `invalid` for an empty range, `too_large` for too many points, or `not_leader`.
impl Handler for GetUsage {
    async fn handle(self, call: Call<'_>) -> Result<UsageView, Error> {
        let Call { context, cluster, caller, .. } = call;
        let state = cluster.snapshot();
        let prefixes = prefixes(&state, caller, &self)?;
        let query = ReadHistory { prefixes, ..range(&self, cluster.now().0 / 1000)? };
        let nodes = resolve::node_or_all(&state, &self.node)?;
        require_leader(cluster, "usage queries")?;

        let request = &call.agent_read(agent_request::Kind::History(query.clone()));
        let ask =
            |(id, name)| async move { (name, context.hub.call(id, request.clone(), NODE_TIMEOUT).await) };
        let mut answers: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();

        let is_by_node = self.by_copy || !self.node.is_empty();
        let mut sums = UsageSums::default();
        let mut warnings = Vec::new();
        while let Some((name, answer)) = answers.next().await {
            match answer {
                Ok(agent_response::Kind::History(history)) => {
                    sums.add(if is_by_node { &name } else { "" }, history)?;
                }
                Err(error) if error.kind == Kind::TooLarge => return Err(error),
                other => {
                    let reason =
                        other.err().map_or("its response is invalid".to_owned(), |error| error.message);
                    warnings.push(format!("the usage on node {name} is missing: {reason}"));
                }
            }
        }

        warnings.sort();
        Ok(sums.into_view(&state, &self, &query, warnings))
    }
}

/// Returns the prefixes of the keys that the request selects and the caller may read.
fn prefixes(state: &State, caller: &Caller, request: &GetUsage) -> Result<Vec<String>, Error> {
    let is_listed = caller.listed(&request.namespace)?;
    if !request.route.is_empty() {
        let mut visible =
            routes(state).into_iter().filter(|entry| entry.job().map_or(!caller.is_scoped(), &is_listed));
        if !visible.any(|entry| entry.route.name() == request.route) {
            let message = format!("route `{:.300}` not found", request.route);
            return Err(Error::not_found(message).hint("see `minijob ingress status`"));
        }
        return Ok(vec![route_key(&request.route)]);
    }

    if !request.job.is_empty() {
        let key = caller.job_key(&request.namespace, &request.job)?;
        return resolve::job(state, caller, &key).map(|_| vec![job_prefix(&key)]);
    }

    let has_node = !request.node.is_empty();
    // The charts of a node do not include its tasks.
    let is_node_chart = has_node && request.step.is_some();
    let mut prefixes = Vec::new();
    if !is_node_chart {
        let jobs = state.jobs.iter().filter(|(key, _)| is_listed(key));
        prefixes.extend(jobs.map(|(key, _)| job_prefix(key)));
    }
    if has_node {
        prefixes.push(NODE.to_owned());
        // The paths of disks can name other jobs.
        if !caller.is_scoped() {
            prefixes.push(DISK.to_owned());
        }
    }
    Ok(prefixes)
}

/// Returns the query without its prefixes. The steps start at multiples of their length, so that the points of a chart
/// stay the same when it is refreshed.
fn range(request: &GetUsage, now: u64) -> Result<ReadHistory, Error> {
    let query =
        |from, to, step| Ok(ReadHistory { prefixes: Vec::new(), from, to, step, by_copy: request.by_copy });
    let seconds = |duration: DurationParam| duration.0.as_secs();
    let since = request.since.map(seconds);
    let until = request.until.map(seconds);
    let step = request.step.map(seconds);

    if since.is_none() && until.is_none() && step.is_none() {
        // A step of 0 asks for the latest sample.
        return query(now - SAMPLE_SECONDS, now, 0);
    }
    let Some(since) = since.filter(|since| *since > until.unwrap_or(0)) else {
        return Err(
            Error::invalid("the range is empty").hint("`since` must be in the past, and before `until`")
        );
    };

    // The rounding below can move the start back by up to one step.
    let stored_step = Tier::for_age(since + step.unwrap_or(0)).step;
    let unit = step.unwrap_or(0).clamp(1, COARSE.retention).next_multiple_of(stored_step);
    let from = now.saturating_sub(since) / unit * unit;
    let to = (now.saturating_sub(until.unwrap_or(0)) + 1).next_multiple_of(unit);

    // Without a step, the whole range is one point.
    query(from, to, if step.is_some() { unit } else { to - from })
}
