//! Queries agents for resource usage and image pull progress on demand. The results are not stored.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use proto::ids::{AllocId, JobKey, RequestId};
use proto::view::{AllocView, ImagePull, JobStatus, TaskUsage};
use proto::wire::v1::{self, answer, ask};

use crate::cluster::Cluster;
use crate::sessions::{AgentRequest, Hub};

/// How long a status request waits for resource usage before it omits it.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a job status waits for image pull progress. Short, because clients poll it.
const PULL_PROGRESS_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum allocations per job whose pull progress is queried.
const MAX_PULLS_QUERIED: usize = 16;

/// Adds to a document what each running task uses, and how far the images are that others wait for. A node that is not connected here or does
/// not answer within 1 s leaves it out: the rest is true without.
pub async fn add_usage(hub: &Hub, mut view: AllocView) -> AllocView {
    if view.tasks.iter().all(|task| task.pid.is_none()) && !is_starting(&view) {
        return view;
    }
    let mut known = usage(hub, &view, USAGE_TIMEOUT).await.unwrap_or_default();
    for task in &mut view.tasks {
        task.usage = known.tasks.remove(&task.name).map(shown);
    }
    add_pulls(&mut view, &known);
    view
}

/// Adds to a job's document how far the images are that its containers wait for: of the first `MAX_PULLS_QUERIED` allocations that start, of nodes that
/// answer within `PULL_PROGRESS_TIMEOUT`.
pub async fn add_progress(cluster: &Cluster, hub: &Hub, mut status: JobStatus) -> JobStatus {
    if !status.allocs.iter().any(is_starting) {
        return status;
    }
    let with_images: BTreeSet<String> = {
        let (state, summary) = (cluster.snapshot(), &status.summary);
        let record = state.jobs.get(&JobKey::new(&summary.namespace, &summary.name));
        let groups = record.into_iter().flat_map(|record| &record.current().job.groups);
        groups.filter(|(_, group)| group.has_containers()).map(|(name, _)| name.clone()).collect()
    };
    let start = status.allocs.iter_mut().filter(|one| is_starting(one) && with_images.contains(&one.group));
    let asked = start.take(MAX_PULLS_QUERIED).map(|alloc| async move {
        if let Some(known) = usage(hub, alloc, PULL_PROGRESS_TIMEOUT).await {
            add_pulls(alloc, &known);
        }
    });
    join_all(asked).await;
    status
}

fn is_starting(alloc: &AllocView) -> bool {
    !alloc.state.has_ended() && !alloc.lost && alloc.tasks.iter().any(|task| task.phase == "starting")
}

fn add_pulls(view: &mut AllocView, known: &v1::Usage) {
    for task in &mut view.tasks {
        task.pull = known.pulls.get(&task.name).map(|pull| {
            let v1::ImagePull { layers_done, layers, bytes_done, bytes } = *pull;
            ImagePull { layers_done, layers, bytes_done, bytes }
        });
    }
}

async fn usage(hub: &Hub, view: &AllocView, within: Duration) -> Option<v1::Usage> {
    let kind = ask::Kind::Usage(v1::ReadUsage {});
    let question = AgentRequest { alloc: AllocId(view.id.0), request: RequestId::default(), kind };
    match hub.ask(view.node, &question, within).await {
        Ok(answer::Kind::Usage(usage)) => Some(usage),
        _ => None,
    }
}

fn shown(usage: v1::TaskUsage) -> TaskUsage {
    TaskUsage {
        memory_bytes: usage.memory_bytes,
        memory_peak_bytes: usage.memory_peak_bytes,
        cpu_ms: usage.cpu_us.map(|micros| micros / 1000),
        processes: usage.processes,
    }
}
