//! Queries agents for resource usage and image pull progress on demand. The results are not stored.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use proto::ids::JobKey;
use proto::view::{AllocView, ImagePull, JobStatus, TaskPhaseView, TaskUsage};
use proto::wire::v1::{self, agent_request, agent_response};

use super::Call;

/// How long a status request waits for resource usage before it omits it.
const USAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a job status waits for image pull progress. Short, because clients poll it.
const PULL_PROGRESS_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum allocations per job whose pull progress is queried.
const MAX_PULLS_QUERIED: usize = 16;

/// Adds resource usage and image pull progress to an allocation's view. They are omitted if the node is not
/// connected to this server or does not respond within 1 s.
pub async fn add_usage(call: Call<'_>, mut view: AllocView) -> AllocView {
    if view.tasks.iter().all(|task| task.pid.is_none()) && !is_starting(&view) {
        return view;
    }
    let mut report = usage(call, &view, USAGE_TIMEOUT).await.unwrap_or_default();
    for task in &mut view.tasks {
        task.usage = report.tasks.remove(&task.name).map(usage_view);
    }
    add_pulls(&mut view, &report);
    view
}

/// Adds image pull progress to a job's status. Queries at most `MAX_PULLS_QUERIED` starting allocations, and
/// skips nodes that do not respond within `PULL_PROGRESS_TIMEOUT`.
pub async fn add_progress(call: Call<'_>, mut status: JobStatus) -> JobStatus {
    if !status.allocs.iter().any(is_starting) {
        return status;
    }
    let with_downloads: BTreeSet<String> = {
        let (state, summary) = (call.cluster.snapshot(), &status.summary);
        let record = state.jobs.get(&JobKey::new(&summary.namespace, &summary.name));
        let groups = record.into_iter().flat_map(|record| &record.current().job.groups);
        let has_artifacts =
            |group: &proto::model::Group| group.tasks.values().any(|it| !it.artifacts.is_empty());
        let groups = groups.filter(|(_, group)| group.has_containers() || has_artifacts(group));
        groups.map(|(name, _)| name.clone()).collect()
    };
    let start =
        status.allocs.iter_mut().filter(|one| is_starting(one) && with_downloads.contains(&one.group));
    let queries = start.take(MAX_PULLS_QUERIED).map(|alloc| async move {
        if let Some(report) = usage(call, alloc, PULL_PROGRESS_TIMEOUT).await {
            add_pulls(alloc, &report);
        }
    });
    join_all(queries).await;
    status
}

fn is_starting(alloc: &AllocView) -> bool {
    !alloc.state.is_terminal()
        && !alloc.lost
        && alloc.tasks.iter().any(|task| task.phase == TaskPhaseView::Starting)
}

fn add_pulls(view: &mut AllocView, report: &v1::Usage) {
    for task in &mut view.tasks {
        task.pull = report.pulls.get(&task.name).map(|pull| {
            let v1::ImagePull { layers_done, layers, bytes_done, bytes, is_artifact } = *pull;
            ImagePull { layers_done, layers, bytes_done, bytes, is_artifact }
        });
    }
}

async fn usage(call: Call<'_>, view: &AllocView, timeout: Duration) -> Option<v1::Usage> {
    let kind = agent_request::Kind::Usage(v1::ReadUsage {});
    let request = v1::AgentRequest { alloc_id: view.id.0, ..call.agent_read(kind) };
    match call.context.hub.call(view.node, request, timeout).await {
        Ok(agent_response::Kind::Usage(usage)) => Some(usage),
        _ => None,
    }
}

fn usage_view(usage: v1::TaskUsage) -> TaskUsage {
    TaskUsage {
        memory_bytes: usage.memory_bytes,
        memory_peak_bytes: usage.memory_peak_bytes,
        cpu_ms: usage.cpu_us.map(|micros| micros / 1000),
        processes: usage.processes,
    }
}
