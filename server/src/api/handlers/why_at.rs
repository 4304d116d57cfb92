//! Explains a past time from the retained events and the usage history.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use proto::api::DurationParam;
use proto::api::jobs::{GetUsage, Why};
use proto::error::Error;
use proto::history::COARSE;
use proto::model::{Event, Severity};
use proto::text::{count, size};
use proto::time::{Timestamp, millis};
use proto::view::{Explanation, ExplanationLine, UsagePoint, UsageSeries, UsageView};
use server_core::catalog::ingress::routes;
use server_core::state::{JobRecord, State};

use super::{Call, Caller, resolve};
use crate::api::views;

/// The explanation covers this much time before and after the requested time.
const MARGIN: Duration = Duration::from_mins(15);
/// The most events. Those closest to the requested time are kept, and each kind keeps at least one.
const MAX_EVENTS: usize = 30;
/// The most copies, nodes and routes whose usage is described.
const MAX_LISTED: usize = 8;
const MAX_NEIGHBORS: usize = 3;

pub(super) async fn explain(call: Call<'_>, why: &Why, at: Timestamp) -> Result<Explanation, Error> {
    let (state, now) = (call.cluster.snapshot(), call.cluster.now());
    if at > now.plus(MARGIN / 2) || now.since(at).as_secs() > COARSE.retention {
        return Err(
            Error::invalid(format!("there is no history for {at}")).hint("choose a time in the past 30 days")
        );
    }
    // An allocation stands for its job. The name of a node can have dots too.
    let is_node = resolve::node(&state, &why.target).is_ok();
    let job_name = why.target.split('.').next().filter(|_| !is_node).unwrap_or(&why.target);
    let (job, mut nodes) =
        match resolve::job(&state, call.caller, &call.caller.job_key(&why.namespace, job_name)?) {
            Ok(record) => (Some(&**record), nodes_of(&state, record, at)),
            Err(error) => {
                (None, [resolve::node(&state, &why.target).map_err(|_| error)?.identity.name.clone()].into())
            }
        };
    let range = GetUsage {
        since: Some(DurationParam(now.plus(MARGIN).since(at))),
        until: Some(DurationParam(now.since(at.plus(MARGIN)))),
        by_copy: true,
        ..GetUsage::default()
    };
    let (mut present, mut warnings, mut requests) = (Vec::new(), BTreeSet::new(), Vec::new());
    if let Some(JobRecord { key, .. }) = job {
        let request = GetUsage { namespace: key.namespace.clone(), job: key.name.clone(), ..range.clone() };
        let mut own = call.run(request).await?;
        own.series.sort_by_key(|it| {
            Reverse((it.total.oom_kills, it.total.throttled_percent, it.total.peak_cpu_millis))
        });
        nodes.extend(own.series.iter().map(|series| series.node.clone()));
        let listed = own.series.iter().take(MAX_LISTED);
        present.extend(listed.map(|it| format!("{} on {}: {}", it.name, it.node, describe(&it.total))));
        warnings.extend(own.warnings);
        let routed = routes(&state).into_iter().filter(|entry| entry.job() == Some(key)).take(MAX_LISTED);
        let of_route = |route| GetUsage { route, by_copy: false, ..range.clone() };
        requests.extend(routed.map(|entry| of_route(entry.route.name())));
    }
    requests.extend(nodes.iter().map(|node| GetUsage { node: node.clone(), ..range.clone() }));
    // A node may have been purged since.
    let mut others: Vec<UsageView> =
        join_all(requests.into_iter().map(|it| call.run(it))).await.into_iter().flatten().collect();
    others.sort_by_key(|view| {
        host_of(view).map(|it| {
            Reverse(it.total.peak_cpu_millis / it.total.limit_cpu_millis.unwrap_or(1).div_ceil(100))
        })
    });
    present.extend(others.iter().take(2 * MAX_LISTED).flat_map(describe_node_or_route));
    warnings.extend(others.into_iter().flat_map(|view| view.warnings));

    let events = events(&state, call.caller, job, &nodes, at);
    let name = job.map_or(why.target.clone(), |record| record.key.to_string());
    let subject = if job.is_some() { name.clone() } else { format!("--node {name}") };
    let search =
        format!("minijob logs {subject} --since {} --until {}", at.shifted(-60_000), at.shifted(60_000));
    Ok(Explanation {
        headline: headline(&name, job, &events, at),
        past: event_lines(&state, events, at),
        present: present.into_iter().chain(warnings).map(|text| ExplanationLine::new(None, text)).collect(),
        next: vec![ExplanationLine::new(None, format!("read the output with `{search}`"))],
        name,
        revision: state.revision,
    })
}

fn is_close(event: &Event, at: Timestamp) -> bool {
    event.time.0.abs_diff(at.0) <= millis(MARGIN)
}

/// Returns the nodes that the job's events name. A node that is still down provides no history.
fn nodes_of(state: &State, record: &JobRecord, at: Timestamp) -> BTreeSet<String> {
    let nodes =
        record.events.iter().filter(|event| is_close(event, at)).filter_map(|event| event.subject.node);
    nodes.map(|node| state.node_name(node)).collect()
}

/// Returns the important events of the job or of all jobs on the node, and those of the nodes and the cluster.
fn events<'s>(
    state: &'s State,
    caller: &Caller,
    job: Option<&JobRecord>,
    nodes: &BTreeSet<String>,
    at: Timestamp,
) -> Vec<&'s Event> {
    let is_related = |event: &Event| {
        let is_on_node = event.subject.node.map(|node| nodes.contains(&state.node_name(node)));
        match (event.subject.job_key(), job) {
            (Some(key), Some(job)) => key == *job.key,
            (Some(key), None) => is_on_node == Some(true) && caller.can_see(&key),
            (None, _) => is_on_node != Some(false) && !caller.is_scoped(),
        }
    };
    let all = state.all_events().map(AsRef::as_ref);
    all.filter(|it: &&Event| is_close(it, at) && it.is_important() && is_related(it)).collect()
}

fn event_lines(state: &State, mut events: Vec<&Event>, at: Timestamp) -> Vec<ExplanationLine> {
    let (all, mut seen, mut tails) = (events.len(), BTreeSet::new(), BTreeSet::new());
    events.sort_by_key(|event| event.time.0.abs_diff(at.0));
    let (mut shown, repeated): (Vec<_>, Vec<_>) =
        events.into_iter().partition(|event| seen.insert(event.kind));
    shown.extend(repeated.into_iter().take(MAX_EVENTS.saturating_sub(shown.len())));
    shown.sort_by_key(|event| (event.revision, event.ordinal));
    let more =
        (all > shown.len()).then(|| format!("and {} more; `minijob events` lists them", all - shown.len()));
    let lines = shown.into_iter().map(|event| ExplanationLine {
        tail: if tails.insert(&event.tail) { event.tail.clone() } else { String::new() },
        ..ExplanationLine::new(Some(event.time), views::event(state, event).message)
    });
    lines.chain(more.map(|text| ExplanationLine::new(None, text))).collect()
}

fn headline(name: &str, job: Option<&JobRecord>, events: &[&Event], at: Timestamp) -> String {
    let problems = match events.iter().filter(|event| event.severity > Severity::Info).count() {
        0 => "no problem".to_owned(),
        number => count(number, "problem"),
    };
    let around = format!("the events within 15 minutes show {problems}");
    match job.map(|record| record.health.iter().rev().find(|interval| interval.since <= at)) {
        Some(Some(interval)) if interval.health.is_down() => {
            // The message of an interval describes its latest incident, which may be much later.
            format!("{name} was down; {around}")
        }
        _ if job.is_some_and(|record| at.plus(MARGIN) < record.created_at) => {
            format!("{name} did not exist yet")
        }
        _ => format!("{name}: {around}"),
    }
}

fn describe(usage: &UsagePoint) -> String {
    let of = |limit: Option<String>| limit.map(|limit| format!(" of {limit}")).unwrap_or_default();
    let (cores, memory) =
        (of(usage.limit_cpu_millis.map(|it| format!("{it}m"))), of(usage.limit_bytes.map(size)));
    let cpu = format!("CPU {}m on average and up to {}m{cores}", usage.cpu_millis, usage.peak_cpu_millis);
    let parts = [
        (usage.sampled_ms, cpu),
        (usage.throttled_percent, format!("throttled {}% of the time", usage.throttled_percent)),
        (usage.sampled_ms, format!("memory up to {}{memory}", size(usage.peak_bytes))),
        (usage.oom_kills, count(usage.oom_kills as usize, "OOM kill")),
    ];
    Vec::from_iter(parts.into_iter().filter(|(value, _)| *value > 0).map(|(_, text)| text)).join(", ")
}

fn host_of(view: &UsageView) -> Option<&UsageSeries> {
    view.series.iter().find(|series| series.job.is_empty() && series.name == series.node)
}

fn describe_node_or_route(view: &UsageView) -> Vec<String> {
    let Some(UsageSeries { name, total, .. }) = host_of(view) else {
        let route = |UsageSeries { name, total: it, .. }: &UsageSeries| {
            let [mean, peak] = [it.latency_us, it.peak_latency_us].map(|micros| micros.div_ceil(1000));
            let (requests, errors) = (it.requests, it.server_errors);
            format!(
                "route {name}: {requests} requests, {errors} 5xx, latency {mean} ms on average and up to {peak} ms"
            )
        };
        return view.series.iter().filter(|it| it.total.requests > 0).map(route).collect();
    };
    let largest = |rank: fn(&UsagePoint) -> u64, show: fn(&UsagePoint) -> String| {
        let mut tasks: Vec<_> =
            view.series.iter().filter(|it| !it.job.is_empty() && rank(&it.total) > 0).collect();
        tasks.sort_by_key(|task| Reverse(rank(&task.total)));
        let listed =
            tasks.iter().take(MAX_NEIGHBORS).map(|it| format!("{} (up to {})", it.name, show(&it.total)));
        Vec::from_iter(listed).join(", ")
    };
    let cpu = largest(
        |it| it.cpu_millis.saturating_mul(it.sampled_ms),
        |it| format!("{}m, {}m on average", it.peak_cpu_millis, it.cpu_millis),
    );
    let memory = largest(|it| it.peak_bytes, |it| size(it.peak_bytes));
    let neighbors = [("CPU", cpu), ("memory", memory)].into_iter().filter(|(_, tasks)| !tasks.is_empty());
    let neighbors = neighbors.map(|(resource, tasks)| format!("most {resource} on {name}: {tasks}"));
    [format!("node {name}: {}", describe(total))].into_iter().chain(neighbors).collect()
}
