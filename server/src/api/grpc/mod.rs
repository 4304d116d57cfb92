//! The gRPC `Control` service, which the CLI uses. Each method decodes its request, calls a handler and
//! encodes the result.

pub(super) mod audit;
mod codec;
mod exec;
pub(super) mod join_tokens;
mod restore;
pub(super) mod runs;
pub(super) mod secrets;
pub(super) mod tokens;

use std::pin::Pin;
use std::time::Duration;

use futures::{Stream, StreamExt};
use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion, Revision};
use proto::model::{Eligibility, ServiceOverlay};
use proto::wire::job::from_wire;
use proto::wire::v1;
use tonic::{Request, Response, Status, Streaming};

use super::Context;
use crate::api::handlers::logs::{LogRange, LogsQuery};
use crate::api::handlers::{self, EventsQuery, PutJob, TaskQuery};
use codec::{Reply, chunk, deployment_action, document, json, reply, request_id, split_request, wait};

type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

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
        let (caller, put) = split_request(request)?;
        let job = put.job.ok_or_else(|| Error::new(Kind::Invalid, "the request contains no job"))?;
        let job = from_wire(job).map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        let put = PutJob {
            request: request_id(&put.request_id)?,
            job,
            expected: put.expected_version.map(JobVersion),
            message: put.message,
        };
        let result = handlers::put_job((&self.context.cluster, &self.context.hub), &caller, put).await?;
        Ok(Response::new(v1::PutJobReply {
            changed: result.changed,
            version: result.version.0,
            revision: result.revision.0,
            placement_json: json(&result.placement.unwrap_or_default())?,
            unpinned_images: result.unpinned_images,
        }))
    }

    async fn stop_job(&self, request: Request<v1::StopJobRequest>) -> Reply<v1::StopJobReply> {
        let (caller, stop) = split_request(request)?;
        let (id, key) = (request_id(&stop.request_id)?, JobKey::new(stop.namespace, stop.name));
        let result = handlers::stop_job(&self.context.cluster, &caller, id, key, stop.purge).await?;
        Ok(Response::new(v1::StopJobReply {
            changed: result.changed,
            version: result.version.0,
            revision: result.revision.0,
        }))
    }

    async fn scale_job(&self, request: Request<v1::ScaleJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        reply(handlers::scale_job(&self.context.cluster, &caller, id, &key, &body.group, body.count).await?)
    }

    async fn start_job(&self, request: Request<v1::StartJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        reply(handlers::start_job(&self.context.cluster, &caller, id, &key).await?)
    }

    async fn revert_job(&self, request: Request<v1::RevertJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        reply(
            handlers::revert_job(&self.context.cluster, &caller, id, &key, body.version.map(JobVersion))
                .await?,
        )
    }

    async fn change_deployment(
        &self,
        request: Request<v1::ChangeDeploymentRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (version, action) = (body.version.map(JobVersion), deployment_action(body.action())?);
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        reply(handlers::change_deployment(&self.context.cluster, &caller, id, &key, version, action).await?)
    }

    async fn list_deployments(&self, request: Request<v1::ListDeploymentsRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::list_deployments(&self.context.cluster, &caller, &body.namespace, &body.name)?)
    }

    async fn get_deployment(&self, request: Request<v1::GetDeploymentRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let key = JobKey::new(body.namespace, body.name);
        document(&handlers::deployment(&self.context.cluster, &caller, &key, body.version.map(JobVersion))?)
    }

    async fn restart_job(&self, request: Request<v1::RestartJobRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (id, key) = (request_id(&body.request_id)?, JobKey::new(body.namespace, body.name));
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        reply(match body.pull {
            true => {
                handlers::renew_images((cluster, hub), &caller, id, &key, body.group, body.at_once).await?
            }
            false => handlers::restart_job(cluster, &caller, id, &key, body.group, body.at_once).await?,
        })
    }

    async fn restart_alloc(&self, request: Request<v1::RestartAllocRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::restart_alloc(cluster, &caller, id, &body.namespace, &body.alloc).await?)
    }

    async fn release_volume(&self, request: Request<v1::ReleaseVolumeRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::release_volume(cluster, &caller, id, (&body.namespace, &body.target)).await?)
    }

    async fn move_volume(&self, request: Request<v1::MoveVolumeRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let cluster = &self.context.cluster;
        reply(handlers::move_volume(cluster, &caller, id, (&body.namespace, &body.target), &body.node).await?)
    }

    async fn remove_volume(&self, request: Request<v1::RemoveVolumeRequest>) -> Reply<v1::RemoveVolumeReply> {
        let (caller, body) = split_request(request)?;
        let (id, Context { cluster, hub, .. }) = (request_id(&body.request_id)?, &self.context);
        let node_name = handlers::remove_volume(cluster, hub, &caller, id, &body.name, &body.node).await?;
        Ok(Response::new(v1::RemoveVolumeReply { node_name }))
    }

    async fn set_eligibility(&self, request: Request<v1::SetEligibilityRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let eligibility = if body.eligible { Eligibility::Eligible } else { Eligibility::Cordoned };
        reply(handlers::set_eligibility(&self.context.cluster, &caller, id, &body.node, eligibility).await?)
    }

    async fn purge_node(&self, request: Request<v1::PurgeNodeRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        reply(handlers::purge_node(&self.context.cluster, &caller, id, &body.node).await?)
    }

    async fn stop_unknown(&self, request: Request<v1::StopUnknownRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        reply(handlers::stop_unknown(&self.context.cluster, &caller, id, &body.node).await?)
    }

    async fn drain_node(&self, request: Request<v1::DrainNodeRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let (cluster, deadline) = (&self.context.cluster, body.deadline_ms.map(Duration::from_millis));
        reply(match body.cancel {
            true => handlers::cancel_drain(cluster, &caller, id, &body.node).await?,
            false => {
                let drain =
                    handlers::Drain { deadline, no_deadline: body.no_deadline, message: body.message };
                handlers::drain_node(cluster, &caller, id, &body.node, drain).await?
            }
        })
    }

    async fn resume_rescheduling(
        &self,
        request: Request<v1::ResumeReschedulingRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        reply(handlers::resume_rescheduling(&self.context.cluster, &caller, id).await?)
    }

    async fn set_settings(&self, request: Request<v1::SetSettingsRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let pairs: Vec<_> = body.changes.into_iter().map(|change| (change.name, change.value)).collect();
        reply(handlers::set_settings(&self.context.cluster, &caller, id, &pairs).await?)
    }

    async fn list_settings(&self, request: Request<v1::ListSettingsRequest>) -> Reply<v1::Document> {
        let (caller, _) = split_request(request)?;
        document(&handlers::list_settings(&self.context.cluster, &caller)?)
    }

    async fn get_setting(&self, request: Request<v1::GetSettingRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::setting(&self.context.cluster, &caller, &body.name)?)
    }

    async fn plan_job(&self, request: Request<v1::PlanJobRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let job = body.job.ok_or_else(|| Error::new(Kind::Invalid, "the request contains no job"))?;
        let job = from_wire(job).map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        document(&handlers::plan_job(&self.context.cluster, &caller, job).await?)
    }

    async fn plan_loss(&self, request: Request<v1::PlanLossRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let lost = handlers::LostNodes { nodes: body.nodes, domains: body.failure_domains };
        let jobs = body.jobs.into_iter().map(from_wire).collect::<Result<Vec<_>, _>>();
        let jobs = jobs.map_err(|error| Error::new(Kind::Invalid, error.to_string()))?;
        document(&handlers::plan_loss(&self.context.cluster, &caller, &lost, jobs).await?)
    }

    async fn job_history(&self, request: Request<v1::JobHistoryRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let key = JobKey::new(body.namespace, body.name);
        document(&handlers::job_history(&self.context.cluster, &caller, &key)?)
    }

    async fn export_job(&self, request: Request<v1::ExportJobRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let key = JobKey::new(body.namespace, body.name);
        document(&handlers::export_job(&self.context.cluster, &caller, &key, body.version.map(JobVersion))?)
    }

    async fn why(&self, request: Request<v1::WhyRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::why(&self.context.cluster, &caller, &body.namespace, &body.target)?)
    }

    async fn node_status(&self, request: Request<v1::NodeStatusRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::node_status(&self.context.cluster, &caller, &body.node)?)
    }

    async fn list_servers(&self, request: Request<v1::ListServersRequest>) -> Reply<v1::Document> {
        let (caller, _) = split_request(request)?;
        let Context { cluster, membership, name, address, .. } = &self.context;
        document(&handlers::list_servers(cluster, membership.as_ref(), &caller, name, address).await?)
    }

    async fn remove_server(&self, request: Request<v1::RemoveServerRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let Context { cluster, membership, .. } = &self.context;
        reply(handlers::remove_server(cluster, membership.as_ref(), &caller, &body.server).await?)
    }

    async fn list_volumes(&self, request: Request<v1::ListVolumesRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::list_volumes(&self.context.cluster, &caller, &body.namespace)?)
    }

    async fn list_members(&self, request: Request<v1::ListMembersRequest>) -> Reply<v1::Document> {
        let (caller, _) = split_request(request)?;
        document(&handlers::list_members(&self.context.cluster, &caller)?)
    }

    async fn revoke_member(&self, request: Request<v1::RevokeMemberRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (Context { cluster, membership, .. }, id) = (&self.context, request_id(&body.request_id)?);
        reply(handlers::revoke_member(cluster, membership.as_ref(), &caller, id, &body.member).await?)
    }

    async fn reinstate_member(&self, request: Request<v1::ReinstateMemberRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        reply(handlers::reinstate_member(&self.context.cluster, &caller, id, &body.member).await?)
    }

    async fn get_keys(&self, request: Request<v1::GetKeysRequest>) -> Reply<v1::Document> {
        let (caller, _) = split_request(request)?;
        document(
            &handlers::key_status(&self.context.cluster, self.context.membership.as_ref(), &caller).await?,
        )
    }

    async fn set_operator_token(
        &self,
        request: Request<v1::SetOperatorTokenRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (cluster, id) = (&self.context.cluster, request_id(&body.request_id)?);
        let has_key = self.context.membership.is_some();
        reply(handlers::set_operator_token(cluster, has_key, &caller, id, &body.hash).await?)
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Reply<v1::Document> {
        let (caller, list) = split_request(request)?;
        let jobs = handlers::list_jobs(&self.context.cluster, &caller, &list.namespace, wait(list.wait));
        document(&jobs.await?)
    }

    async fn job_status(&self, request: Request<v1::JobStatusRequest>) -> Reply<v1::Document> {
        let (caller, status) = split_request(request)?;
        let key = JobKey::new(status.namespace, status.name);
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        let status = handlers::job_status(cluster, &caller, key, wait(status.wait)).await?;
        document(&handlers::add_progress(cluster, hub, status).await)
    }

    async fn alloc_status(&self, request: Request<v1::AllocStatusRequest>) -> Reply<v1::Document> {
        let (caller, status) = split_request(request)?;
        let view = handlers::alloc_status(&self.context.cluster, &caller, &status.namespace, &status.alloc)?;
        document(&handlers::add_usage(&self.context.hub, view).await)
    }

    async fn list_nodes(&self, request: Request<v1::ListNodesRequest>) -> Reply<v1::Document> {
        let (caller, list) = split_request(request)?;
        document(&handlers::list_nodes(&self.context.cluster, &caller, wait(list.wait)).await?)
    }

    async fn list_uptime(&self, request: Request<v1::ListUptimeRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        document(&handlers::list_uptime(&self.context.cluster, &caller, &body.namespace, &body.name)?)
    }

    async fn list_alerts(&self, request: Request<v1::ListAlertsRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        if body.require_file {
            caller.require(handlers::Capability::Operator)?;
        }
        document(&handlers::list_alerts(&self.context.cluster, &caller)?)
    }

    async fn put_alerts(&self, request: Request<v1::PutAlertsRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let (Context { cluster, secret_store, .. }, id) = (&self.context, request_id(&body.request_id)?);
        let file = (body.file, body.secrets.into_iter().collect());
        reply(handlers::put_alerts(cluster, secret_store, &caller, id, file, body.expected_version).await?)
    }

    async fn test_channel(&self, request: Request<v1::TestChannelRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let Context { cluster, secret_store, .. } = &self.context;
        reply(handlers::test_channel(cluster, secret_store, &caller, &body.channel).await?)
    }

    async fn list_chats(&self, request: Request<v1::ListChatsRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let cluster = &self.context.cluster;
        document(&handlers::list_chats(cluster, &caller, &body.token, &body.api_url, &body.proxy).await?)
    }

    async fn acknowledge_alert(
        &self,
        request: Request<v1::AcknowledgeAlertRequest>,
    ) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        reply(handlers::acknowledge_alert(&self.context.cluster, &caller, id, body.alert).await?)
    }

    async fn mute_alerts(&self, request: Request<v1::MuteAlertsRequest>) -> Reply<v1::WriteReply> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let time = (body.for_ms > 0).then(|| Duration::from_millis(body.for_ms));
        let target = (body.namespace.as_str(), body.target.as_str());
        reply(handlers::mute_alerts(&self.context.cluster, &caller, id, target, time).await?)
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> Reply<Self::EventsStream> {
        let (caller, body) = split_request(request)?;
        let query = EventsQuery {
            namespace: body.namespace,
            subject: body.subject,
            follow: body.follow,
            after: Revision(body.after),
            limit: body.limit as usize,
            severity: body.severity,
            kinds: body.kinds,
            last: body.last_ms.map(Duration::from_millis),
        };
        let lists = handlers::events(&self.context.cluster, &caller, query)?;
        Ok(Response::new(Box::pin(lists.map(|list| Ok(v1::Document { json: json(&list)? })))))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Reply<Self::LogsStream> {
        let (caller, body) = split_request(request)?;
        let query = LogsQuery {
            namespace: body.namespace,
            target: body.target,
            task: body.task,
            follow: body.follow,
            range: LogRange { tail: body.tail, last: body.last_ms.map(Duration::from_millis) },
            stdout: body.stdout,
            stderr: body.stderr,
            all: body.all,
            omit_quietly: false,
            timestamps: body.times,
            run: body.run,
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
        let (caller, body) = split_request(request)?;
        let (id, query) = (
            request_id(&body.request_id)?,
            TaskQuery { namespace: body.namespace, alloc: body.alloc, task: body.task },
        );
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        let sent = handlers::signal(cluster, hub, &caller, id, &query, &body.signal).await?;
        Ok(Response::new(v1::SignalReply { alloc_id: sent.alloc.0, task: sent.task, signal: sent.signal }))
    }

    async fn list_monitored(&self, request: Request<v1::ListMonitoredRequest>) -> Reply<v1::Document> {
        let (caller, _) = split_request(request)?;
        document(&handlers::list_monitored(&self.context.cluster, &caller)?)
    }

    async fn set_service(&self, request: Request<v1::SetServiceRequest>) -> Reply<v1::Document> {
        let (caller, body) = split_request(request)?;
        let id = request_id(&body.request_id)?;
        let query = TaskQuery { namespace: body.namespace, alloc: body.alloc, task: String::new() };
        let addition = ServiceOverlay { tags: body.tags, meta: body.meta };
        let (cluster, hub) = (&self.context.cluster, &self.context.hub);
        document(&handlers::set_service(cluster, hub, &caller, id, &query, &body.service, addition).await?)
    }

    async fn exec(&self, request: Request<Streaming<v1::ExecRequest>>) -> Reply<Self::ExecStream> {
        let (caller, inbound) = split_request(request)?;
        Ok(Response::new(Box::pin(exec::run(&self.context, &caller, inbound).await?)))
    }

    async fn get_snapshot(&self, request: Request<v1::GetSnapshotRequest>) -> Reply<Self::GetSnapshotStream> {
        let (caller, _) = split_request(request)?;
        let parts = handlers::save_snapshot(&self.context.cluster, &caller).await?;
        Ok(Response::new(Box::pin(parts.map(|part| Ok(v1::SnapshotPart { data: part? })))))
    }

    async fn restore_snapshot(
        &self,
        request: Request<Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Reply<v1::WriteReply> {
        let (caller, inbound) = split_request(request)?;
        reply(restore::restore(&self.context, &caller, inbound).await?)
    }
}
