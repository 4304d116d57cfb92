//! Handles small server requests, such as signals and usage queries, on the session stream.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use proto::error::Error;
use proto::ids::AllocId;
use proto::model::{Auth, CheckResult, ServiceOverlay};
use proto::view::ImagePull;
use proto::wire::v1::agent_response::Kind as Response;
use proto::wire::v1::{self, AgentRequest, AgentResponse, agent_message, agent_request};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::task_ops::{TaskOps, admit, error_to_wire, not_running, owner_of};
use super::uplink::Uplink;
use crate::discovery::lookup::LookupError;
use crate::drivers::{RefusalKind, Usage};
use crate::runner::checks::CheckOutcome;
use crate::runner::tasks::additions;
use crate::runner::tasks::perform::attempt_id;

/// Timeout for resolving image tags to digests. A job submission waits for this, and continues without the
/// digests.
pub const DIGEST_TIMEOUT: Duration = Duration::from_secs(4);

const MAX_DIGEST_LOOKUPS: usize = 32;
/// How long a query of the history waits for its turn. The server does not wait much longer.
const HISTORY_WAIT: Duration = Duration::from_secs(3);

const DONE: Response = Response::Done(v1::Done {});

/// Handles one request in the background. A request with a known request ID gets the cached response and is
/// not executed again.
pub(super) fn serve(ops: &Arc<TaskOps>, uplink: &Uplink, request: AgentRequest) {
    let number = request.number;
    let (ops, uplink) = (ops.clone(), uplink.clone());
    let tracker = ops.tasks.tracker.clone();
    // This task outlives the session, so the request completes and its response is cached for a retry.
    let respond = async move {
        let kind = match admit(&ops.tasks.limits.requests, request.requester.as_ref()) {
            Ok(_permit) => {
                ops.response_cell(&request.request_id).get_or_init(|| handle(&ops, request)).await.clone()
            }
            Err(error) => Response::Error(error_to_wire(error)),
        };
        // The session may have ended.
        let _ = uplink.send(agent_message::Kind::Response(AgentResponse { number, kind: Some(kind) })).await;
    };
    tracker.spawn(respond.in_current_span());
}

/// Serves a request for a log or exec connection. If `serve` opens no connection, sends its error on the session.
pub(super) async fn serve_connection(
    uplink: Uplink,
    ticket: u64,
    serve: impl Future<Output = Result<(), Error>>,
) {
    if let Err(error) = serve.await {
        let response = AgentResponse { number: ticket, kind: Some(Response::Error(error_to_wire(error))) };
        // The session may have ended.
        let _ = uplink.send(agent_message::Kind::Response(response)).await;
    }
}

async fn handle(ops: &TaskOps, request: AgentRequest) -> Response {
    let id = AllocId(request.alloc_id);
    let response = match request.kind {
        Some(agent_request::Kind::Signal(request)) => signal(ops, id, request).await,
        Some(agent_request::Kind::Ping(_)) => Ok(DONE),
        Some(agent_request::Kind::RemoveVolume(name)) => {
            ops.driver().containers().remove_volume(name).await.map(|()| DONE)
        }
        Some(agent_request::Kind::Usage(_)) => usage(ops, id).await,
        Some(agent_request::Kind::History(query)) => history(ops, query, request.requester).await,
        Some(agent_request::Kind::SetService(request)) => set_service(ops, id, request).await,
        Some(agent_request::Kind::TryRoleCheck(check)) => try_role_check(ops, id, &check).await,
        Some(agent_request::Kind::Digests(query)) => Ok(digests(ops, query.images).await),
        Some(agent_request::Kind::ListImages(_)) => {
            in_image_store(ops, |store| Ok(Response::Images(proto::encoding::encode(&store.list()).into())))
                .await
        }
        Some(agent_request::Kind::RemoveImages(keys)) => {
            let keys: Vec<_> = proto::encoding::decode(&keys).unwrap_or_default();
            in_image_store(ops, move |store| {
                store.remove(&keys, proto::images::UNUSED_RETENTION).map(|()| DONE)
            })
            .await
        }
        None => Err(Error::refused("this agent does not support the request").hint("upgrade the agent")),
    };
    response.unwrap_or_else(|error| Response::Error(error_to_wire(error)))
}

async fn in_image_store(
    ops: &TaskOps,
    work: impl FnOnce(&images::Store) -> std::io::Result<Response> + Send + 'static,
) -> Result<Response, Error> {
    let (images, _) =
        ops.driver().containers().images().ok_or_else(|| Error::refused("the node runs no containers"))?;
    images.in_store(work).await.map_err(|error| Error::refused(error.to_string()))
}

async fn history(
    ops: &TaskOps,
    query: v1::ReadHistory,
    requester: Option<v1::Requester>,
) -> Result<Response, Error> {
    let (history, owner) = (ops.history.clone(), owner_of(requester.as_ref()));
    let _permit = ops.tasks.limits.history_reads.acquire_within(&owner, 1, HISTORY_WAIT).await?;
    let read = ops.tasks.run_blocking(move || history.read(&query)).await;
    read.map_err(|error| Error::unavailable(error.to_string()))?.map(Response::History)
}

async fn signal(ops: &TaskOps, id: AllocId, request: v1::SendSignal) -> Result<Response, Error> {
    let attempt = ops.attempt(id, &request.task).await?;
    let number = i32::try_from(request.signal).ok().filter(|number| (1..=64).contains(number));
    let number = number.ok_or_else(|| Error::invalid(format!("signal {} does not exist", request.signal)))?;
    match ops.driver().signal(attempt, number).await {
        Ok(Ok(())) => Ok(Response::SignalSent(v1::SignalSent {})),
        Ok(Err(rejection)) if rejection.kind == RefusalKind::Unknown => Err(not_running(&request.task, id)),
        Ok(Err(rejection)) => Err(Error::refused(rejection.message)),
        Err(error) => Err(Error::unavailable(error.to_string())
            .hint("the signal may have been sent; the agent reconnects to its executor automatically")),
    }
}

async fn try_role_check(ops: &TaskOps, id: AllocId, check: &[u8]) -> Result<Response, Error> {
    let check = proto::encoding::decode(check).map_err(|error| Error::invalid(error.to_string()))?;
    let outcome = ops.manager.try_role_check(id, check).await;

    let failure = match outcome.ok_or_else(|| Error::not_found(format!("allocation {id} has ended")))? {
        CheckOutcome::Passed => None,
        CheckOutcome::Failed(output) if !CheckResult::is_timeout(&output) => Some(output),
        CheckOutcome::Failed(output) | CheckOutcome::Unknown(output) => {
            return Err(Error::unavailable(output));
        }
        CheckOutcome::Starting(output) => return Err(Error::unavailable(output.unwrap_or_default())),
    };
    Ok(Response::CheckTried(v1::CheckTried { failure }))
}

async fn set_service(ops: &TaskOps, id: AllocId, request: v1::SetService) -> Result<Response, Error> {
    let v1::SetService { task, service, tags, meta } = request;
    ops.attempt(id, &task).await?;
    if !ops.tasks.lookup.has_consul() {
        return Err(Error::refused(LookupError::NoConsul.to_string()));
    }
    additions::replace(&ops.tasks, id, &task, service, ServiceOverlay { tags, meta }).await?;
    Ok(DONE)
}

/// Resolves image tags to digests. All lookups share one [`DIGEST_TIMEOUT`].
async fn digests(ops: &TaskOps, images: Vec<v1::read_digests::Image>) -> Response {
    let until = Instant::now() + DIGEST_TIMEOUT;
    let lookups = images.into_iter().map(|image| async move {
        let auth = image.auth.map(|v1::Auth { username, password }| Auth { username, password });
        let local =
            timeout_at(until, ops.driver().containers().local_tag(image.name.clone())).await.ok().flatten();
        if image.local_only {
            return (image.name, local, None);
        }
        let result = timeout_at(until, ops.driver().containers().digest(image.name.clone(), auth)).await;
        (image.name, local, Some(result.unwrap_or_else(|_| Err("the registry did not respond".to_owned()))))
    });
    let mut results = stream::iter(lookups).buffer_unordered(MAX_DIGEST_LOOKUPS);
    let mut found = v1::Digests::default();
    while let Some((image, local, result)) = results.next().await {
        found.local.extend(local.map(|local| (image.clone(), local)));
        match result {
            Some(Ok(digest)) => found.resolved.insert(image, digest),
            Some(Err(message)) => found.failed.insert(image, message),
            None => None,
        };
    }
    Response::Digests(found)
}

/// Returns the resource usage of running tasks and the image pull progress of the others. Tasks that cannot
/// be measured are omitted.
async fn usage(ops: &TaskOps, id: AllocId) -> Result<Response, Error> {
    let view = ops.view(id).await?;
    let mut tasks = std::collections::BTreeMap::new();
    for (task, attempt) in view.running {
        if let Ok(Ok(usage)) = ops.driver().stats(attempt_id(id, &task, attempt)).await {
            let Usage { memory_bytes, memory_peak_bytes, cpu_us, processes } = usage;
            tasks.insert(task, v1::TaskUsage { memory_bytes, memory_peak_bytes, cpu_us, processes });
        }
    }
    let pulls = ops.driver().containers().pulls(id).into_iter().chain(ops.tasks.artifacts.progress(id));
    let pulls = pulls.map(|(task, pull)| {
        let ImagePull { layers_done, layers, bytes_done, bytes, is_artifact } = pull;
        (task, v1::ImagePull { layers_done, layers, bytes_done, bytes, is_artifact })
    });
    Ok(Response::Usage(v1::Usage { tasks, pulls: pulls.collect() }))
}
