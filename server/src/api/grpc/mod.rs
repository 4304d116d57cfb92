//! The gRPC `Control` service, which the CLI uses. Each method decodes its request, calls a handler and
//! encodes the result.

mod exec;
mod restore;

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion, RequestId, Revision};
use proto::model::{Addition, Eligibility};
use proto::view::Written;
use proto::wire::job::from_wire;
use proto::wire::v1;
use serde::Serialize;
use tonic::{Request, Response, Status, Streaming};

use super::Context;
use crate::api::handlers::logs::{LogsQuery, Piece, Portion};
use crate::api::handlers::{self, Caller, EventsQuery, PutJob, TaskQuery, Wait};

type Reply<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The service.
pub(super) struct Control {
    context: Context,
}

impl Control {
    pub(super) fn new(context: Context) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl v1::control_server::Control for Control {
    type EventsStream = Streamed<v1::Document>;
    type LogsStream = Streamed<v1::LogChunk>;
    type ExecStream = Streamed<v1::ExecOutput>;
    type GetSnapshotStream = Streamed<v1::SnapshotPart>;

    async fn put_job(&self, request: Request<v1::PutJobRequest>) -> Reply<v1::PutJobReply> {
        let (caller, put) = opened(request)?;
        let job = put.job.ok_or_else(|| Error::new(Kind::Invalid, "the request holds no job"))?;
        let job = from_wire(job).map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        let put = PutJob {
            request: request_id(&put.request_id)?,
            job,
            expected: put.expected_version.map(JobVersion),
            message: put.message,
        };
        let written = handlers::put_job((&self.context.cluster, &self.context.hub), &caller, put).await?;
        Ok(Response::new(v1::PutJobReply {
            changed: written.changed,
            version: written.version.0,
            revision: written.revision.0,
            placement_json: json(&written.placement.unwrap_or_default())?,
            by_tag: written.by_tag,
        }))
    }

    async fn stop_job(&self, request: Request<v1::StopJobRequest>) -> Reply<v1::StopJobReply> {
        let (caller, stop) = opened(request)?;
        let (id, key) = (request_id(&stop.request_id)?, JobKey::new(stop.namespace, stop.name));
        let written = handlers::stop_job(&self.context.cluster, &caller, id, key, stop.purge).await?;
        Ok(Response::new(v1::StopJobReply {
            changed: written.changed,
            version: written.version.0,
            revision: written.revision.0,
        }))
    }

    async fn scale_job(&self, request: Request<v1::ScaleJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (id, key) = (request_id(&ask.request_id)?, JobKey::new(ask.namespace, ask.name));
        reply(handlers::scale_job(&self.context.cluster, &caller, id, &key, &ask.group, ask.count).await?)
    }

    async fn start_job(&self, request: Request<v1::StartJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (id, key) = (request_id(&ask.request_id)?, JobKey::new(ask.namespace, ask.name));
        reply(handlers::start_job(&self.context.cluster, &caller, id, &key).await?)
    }

    async fn revert_job(&self, request: Request<v1::RevertJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (id, key) = (request_id(&ask.request_id)?, JobKey::new(ask.namespace, ask.name));
        reply(handlers::revert_job(&self.context.cluster, &caller, id, &key, JobVersion(ask.version)).await?)
    }

    async fn restart_job(&self, request: Request<v1::RestartJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (id, key) = (request_id(&ask.request_id)?, JobKey::new(ask.namespace, ask.name));
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        reply(match ask.pull {
            true => handlers::renew_images((cluster, hub), &caller, id, &key, ask.at_once).await?,
            false => handlers::restart_job(cluster, &caller, id, &key, ask.at_once).await?,
        })
    }

    async fn restart_alloc(&self, request: Request<v1::RestartAllocRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::restart_alloc(cluster, &caller, id, &ask.namespace, &ask.alloc).await?)
    }

    async fn forget_volume(&self, request: Request<v1::ForgetVolumeRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::forget_volume(cluster, &caller, id, (&ask.namespace, &ask.target)).await?)
    }

    async fn move_volume(&self, request: Request<v1::MoveVolumeRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::move_volume(cluster, &caller, id, (&ask.namespace, &ask.target), &ask.node).await?)
    }

    async fn set_eligibility(&self, request: Request<v1::SetEligibilityRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let wanted = if ask.eligible { Eligibility::Eligible } else { Eligibility::Cordoned };
        reply(handlers::set_eligibility(&self.context.cluster, &caller, id, &ask.node, wanted).await?)
    }

    async fn purge_node(&self, request: Request<v1::PurgeNodeRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        reply(handlers::purge_node(&self.context.cluster, &caller, id, &ask.node).await?)
    }

    async fn drain_node(&self, request: Request<v1::DrainNodeRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let (cluster, deadline) = (&self.context.cluster, ask.deadline_ms.map(Duration::from_millis));
        reply(match ask.cancel {
            true => handlers::cancel_drain(cluster, &caller, id, &ask.node).await?,
            false => {
                let wish = handlers::Drain { deadline, no_deadline: ask.no_deadline, message: ask.message };
                handlers::drain_node(cluster, &caller, id, &ask.node, wish).await?
            }
        })
    }

    async fn release_brake(&self, request: Request<v1::ReleaseBrakeRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        reply(handlers::release_brake(&self.context.cluster, &caller, id).await?)
    }

    async fn set_settings(&self, request: Request<v1::SetSettingsRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let pairs: Vec<_> = ask.changes.into_iter().map(|change| (change.name, change.value)).collect();
        reply(handlers::set_settings(&self.context.cluster, &caller, id, &pairs).await?)
    }

    async fn list_settings(&self, request: Request<v1::ListSettingsRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        document(&handlers::list_settings(&self.context.cluster, &caller)?)
    }

    async fn get_setting(&self, request: Request<v1::GetSettingRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        document(&handlers::setting(&self.context.cluster, &caller, &ask.name)?)
    }

    async fn plan_job(&self, request: Request<v1::PlanJobRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        let job = ask.job.ok_or_else(|| Error::new(Kind::Invalid, "the request holds no job"))?;
        let job = from_wire(job).map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        document(&handlers::plan_job(&self.context.cluster, &caller, job).await?)
    }

    async fn plan_loss(&self, request: Request<v1::PlanLossRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        let lost = handlers::Lost { nodes: ask.nodes, domains: ask.failure_domains };
        let jobs = ask.jobs.into_iter().map(from_wire).collect::<Result<Vec<_>, _>>();
        let jobs = jobs.map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        document(&handlers::plan_loss(&self.context.cluster, &caller, &lost, jobs).await?)
    }

    async fn job_history(&self, request: Request<v1::JobHistoryRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        let key = JobKey::new(ask.namespace, ask.name);
        document(&handlers::job_history(&self.context.cluster, &caller, &key)?)
    }

    async fn export_job(&self, request: Request<v1::ExportJobRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        let key = JobKey::new(ask.namespace, ask.name);
        document(&handlers::export_job(&self.context.cluster, &caller, &key, ask.version.map(JobVersion))?)
    }

    async fn why(&self, request: Request<v1::WhyRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        document(&handlers::why(&self.context.cluster, &caller, &ask.namespace, &ask.target)?)
    }

    async fn node_status(&self, request: Request<v1::NodeStatusRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        document(&handlers::node_status(&self.context.cluster, &caller, &ask.node)?)
    }

    async fn list_servers(&self, request: Request<v1::ListServersRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        let Context { cluster, forming, name, address, .. } = &self.context;
        document(&handlers::list_servers(cluster, forming.as_ref(), &caller, name, address).await?)
    }

    async fn remove_server(&self, request: Request<v1::RemoveServerRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let Context { cluster, forming, .. } = &self.context;
        reply(handlers::remove_server(cluster, forming.as_ref(), &caller, &ask.server).await?)
    }

    async fn list_volumes(&self, request: Request<v1::ListVolumesRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        document(&handlers::list_volumes(&self.context.cluster, &caller, &ask.namespace)?)
    }

    async fn list_members(&self, request: Request<v1::ListMembersRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        document(&handlers::list_members(&self.context.cluster, &caller)?)
    }

    async fn deny_member(&self, request: Request<v1::DenyMemberRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (Context { cluster, forming, .. }, id) = (&self.context, request_id(&ask.request_id)?);
        reply(handlers::deny_member(cluster, forming.as_ref(), &caller, id, &ask.member).await?)
    }

    async fn allow_member(&self, request: Request<v1::AllowMemberRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        reply(handlers::allow_member(&self.context.cluster, &caller, id, &ask.member).await?)
    }

    async fn get_keys(&self, request: Request<v1::GetKeysRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        document(&handlers::key_status(&self.context.cluster, self.context.forming.as_ref(), &caller).await?)
    }

    async fn set_operator_token(
        &self,
        request: Request<v1::SetOperatorTokenRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let (cluster, id) = (&self.context.cluster, request_id(&ask.request_id)?);
        let has_key = self.context.forming.is_some();
        reply(handlers::set_operator_token(cluster, has_key, &caller, id, &ask.hash).await?)
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Reply<v1::Document> {
        let (caller, list) = opened(request)?;
        let jobs = handlers::list_jobs(&self.context.cluster, &caller, &list.namespace, wait(list.wait));
        document(&jobs.await?)
    }

    async fn job_status(&self, request: Request<v1::JobStatusRequest>) -> Reply<v1::Document> {
        let (caller, status) = opened(request)?;
        let key = JobKey::new(status.namespace, status.name);
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        let status = handlers::job_status(cluster, &caller, key, wait(status.wait)).await?;
        document(&handlers::add_progress(cluster, hub, status).await)
    }

    async fn alloc_status(&self, request: Request<v1::AllocStatusRequest>) -> Reply<v1::Document> {
        let (caller, status) = opened(request)?;
        let view = handlers::alloc_status(&self.context.cluster, &caller, &status.namespace, &status.alloc)?;
        document(&handlers::add_usage(&self.context.hub, view).await)
    }

    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Reply<v1::Document> {
        let (caller, list) = opened(request)?;
        document(&handlers::list_nodes(&self.context.cluster, &caller, wait(list.wait)).await?)
    }

    async fn list_uptime(&self, request: Request<v1::ListUptimeRequest>) -> Reply<v1::Document> {
        let (caller, asked) = opened(request)?;
        document(&handlers::list_uptime(&self.context.cluster, &caller, &asked.namespace, &asked.name)?)
    }

    async fn list_alerts(&self, request: Request<v1::ListAlertsRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        document(&handlers::list_alerts(&self.context.cluster, &caller)?)
    }

    async fn put_alerts(&self, request: Request<v1::PutAlertsRequest>) -> Reply<v1::WriteReply> {
        let (caller, asked) = opened(request)?;
        let (Context { cluster, vault, .. }, id) = (&self.context, request_id(&asked.request_id)?);
        let file = (asked.file, asked.secrets.into_iter().collect());
        reply(handlers::put_alerts(cluster, vault, &caller, id, file, asked.expected_version).await?)
    }

    async fn test_channel(&self, request: Request<v1::TestChannelRequest>) -> Reply<v1::WriteReply> {
        let (caller, asked) = opened(request)?;
        let Context { cluster, vault, .. } = &self.context;
        reply(handlers::test_channel(cluster, vault, &caller, &asked.channel).await?)
    }

    async fn list_chats(&self, request: Request<v1::ListChatsRequest>) -> Reply<v1::Document> {
        let (caller, ask) = opened(request)?;
        let cluster = &self.context.cluster;
        document(&handlers::list_chats(cluster, &caller, &ask.token, &ask.api_url, &ask.proxy).await?)
    }

    async fn acknowledge_alert(
        &self,
        request: Request<v1::AcknowledgeAlertRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        reply(handlers::acknowledge_alert(&self.context.cluster, &caller, id, ask.alert).await?)
    }

    async fn mute_alerts(&self, request: Request<v1::MuteAlertsRequest>) -> Reply<v1::WriteReply> {
        let (caller, ask) = opened(request)?;
        let id = request_id(&ask.request_id)?;
        let time = (ask.for_ms > 0).then(|| Duration::from_millis(ask.for_ms));
        let target = (ask.namespace.as_str(), ask.target.as_str());
        reply(handlers::mute_alerts(&self.context.cluster, &caller, id, target, time).await?)
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> Reply<Self::EventsStream> {
        let (caller, asked) = opened(request)?;
        let query = EventsQuery {
            namespace: asked.namespace,
            subject: asked.subject,
            follow: asked.follow,
            after: Revision(asked.after),
            limit: asked.limit as usize,
            severity: asked.severity,
            kinds: asked.kinds,
            last: asked.last_ms.map(Duration::from_millis),
        };
        let lists = handlers::events(&self.context.cluster, &caller, query)?;
        Ok(Response::new(Box::pin(lists.map(|list| Ok(v1::Document { json: json(&list)? })))))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Reply<Self::LogsStream> {
        let (caller, asked) = opened(request)?;
        let query = LogsQuery {
            namespace: asked.namespace,
            target: asked.target,
            task: asked.task,
            follow: asked.follow,
            portion: Portion { tail: asked.tail, last: asked.last_ms.map(Duration::from_millis) },
            stdout: asked.stdout,
            stderr: asked.stderr,
            all: asked.all,
            times: asked.times,
        };
        let pieces = handlers::logs::logs(&self.context.cluster, &self.context.sources, &caller, query)?;
        Ok(Response::new(Box::pin(pieces.map(|piece| Ok(chunk(piece))))))
    }

    async fn version(&self, _: Request<v1::VersionRequest>) -> Reply<v1::VersionReply> {
        let version = crate::status::version();
        Ok(Response::new(v1::VersionReply {
            version: version.version,
            wire: version.wire,
            state: version.state,
            disk: version.disk,
        }))
    }

    async fn signal(&self, request: Request<v1::SignalRequest>) -> Reply<v1::SignalReply> {
        let (caller, asked) = opened(request)?;
        let (id, query) = (
            request_id(&asked.request_id)?,
            TaskQuery { namespace: asked.namespace, alloc: asked.alloc, task: asked.task },
        );
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        let sent = handlers::signal(cluster, hub, &caller, id, &query, &asked.signal).await?;
        Ok(Response::new(v1::SignalReply { alloc_id: sent.alloc.0, task: sent.task, signal: sent.signal }))
    }

    async fn list_neighbours(&self, request: Request<v1::ListNeighboursRequest>) -> Reply<v1::Document> {
        let (caller, _) = opened(request)?;
        document(&handlers::list_neighbours(&self.context.cluster, &caller)?)
    }

    async fn set_service(&self, request: Request<v1::SetServiceRequest>) -> Reply<v1::Document> {
        let (caller, asked) = opened(request)?;
        let id = request_id(&asked.request_id)?;
        let query = TaskQuery { namespace: asked.namespace, alloc: asked.alloc, task: String::new() };
        let addition = Addition { tags: asked.tags, meta: asked.meta };
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        document(&handlers::set_service(cluster, hub, &caller, id, &query, &asked.service, addition).await?)
    }

    async fn exec(&self, request: Request<Streaming<v1::ExecRequest>>) -> Reply<Self::ExecStream> {
        let (caller, inbound) = opened(request)?;
        Ok(Response::new(Box::pin(exec::run(&self.context, &caller, inbound).await?)))
    }

    async fn get_snapshot(&self, request: Request<v1::GetSnapshotRequest>) -> Reply<Self::GetSnapshotStream> {
        let (caller, _) = opened(request)?;
        let parts = handlers::save_snapshot(&self.context.cluster, &caller)?;
        Ok(Response::new(Box::pin(parts.map(|part| Ok(v1::SnapshotPart { data: part? })))))
    }

    async fn restore_snapshot(
        &self,
        request: Request<Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Reply<v1::WriteReply> {
        let (caller, inbound) = opened(request)?;
        reply(restore::restore(&self.context.cluster, &caller, inbound).await?)
    }
}

fn reply(written: Written) -> Reply<v1::WriteReply> {
    let placement_json = written.placement.as_ref().map(json).transpose()?.unwrap_or_default();
    Ok(Response::new(v1::WriteReply {
        changed: written.changed,
        version: written.version.0,
        revision: written.revision.0,
        placement_json,
    }))
}

/// Takes a request apart into who asks and what.
fn opened<T>(request: Request<T>) -> Result<(Caller, T), Status> {
    let (_, extensions, message) = request.into_parts();
    // The layer before adds it; without that layer nobody may do anything.
    let caller = extensions.get::<Caller>().cloned();
    let caller = caller.ok_or_else(|| Error::new(Kind::Forbidden, "nobody said who asks"))?;
    Ok((caller, message))
}

/// Reads the name of a write; an empty one means that it has none.
fn request_id(bytes: &[u8]) -> Result<RequestId, Error> {
    if bytes.is_empty() {
        return Ok(RequestId::default());
    }
    let id = <[u8; 16]>::try_from(bytes)
        .map_err(|_| Error::new(Kind::Invalid, format!("`request_id` has {} bytes, not 16", bytes.len())))?;
    Ok(RequestId(u128::from_be_bytes(id)))
}

fn wait(wait: Option<v1::Wait>) -> Wait {
    wait.map_or(Wait::NO, |wait| Wait {
        after: Revision(wait.revision),
        at_most: Duration::from_millis(wait.wait_ms),
    })
}

fn document(document: &impl Serialize) -> Reply<v1::Document> {
    Ok(Response::new(v1::Document { json: json(document)? }))
}

fn json(document: &impl Serialize) -> Result<Bytes, Error> {
    let encoded = serde_json::to_vec(document);
    encoded.map(Bytes::from).map_err(|error| Error::new(Kind::Internal, error.to_string()))
}

fn chunk(piece: Piece) -> v1::LogChunk {
    v1::LogChunk {
        alloc_id: piece.alloc.0,
        group: piece.group,
        index: piece.index,
        task: piece.task,
        stderr: piece.stderr,
        data: piece.data,
        notice: piece.notice,
        at_ms: piece.time.map(|time| time.0),
        node: piece.node,
        missing: piece.missing,
    }
}
