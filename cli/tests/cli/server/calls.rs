//! The scripted implementation of the `Control` service.

use std::time::Duration;

use proto::error::{Error, Kind};
use proto::view::List;
use proto::wire::v1;
use proto::wire::v1::control_server::Control;
use tonic::{Request, Response, Status};

use super::{Fake, ResponseStream, StreamEnd, document, response_stream};

#[tonic::async_trait]
impl Control for Fake {
    type EventsStream = ResponseStream<v1::Document>;
    type LogsStream = ResponseStream<v1::LogChunk>;
    type ExecStream = ResponseStream<v1::ExecOutput>;
    type GetSnapshotStream = ResponseStream<v1::SnapshotPart>;

    async fn put_job(
        &self,
        request: Request<v1::PutJobRequest>,
    ) -> Result<Response<v1::PutJobReply>, Status> {
        self.script().puts.push(request.into_inner());
        self.inject_fault().await?;
        let default_reply = v1::PutJobReply {
            changed: true,
            version: 1,
            revision: 10,
            placement_json: Vec::new().into(),
            unpinned_images: Default::default(),
        };
        Ok(Response::new(self.script().reply.clone().unwrap_or(default_reply)))
    }

    async fn stop_job(
        &self,
        request: Request<v1::StopJobRequest>,
    ) -> Result<Response<v1::StopJobReply>, Status> {
        self.script().stops.push(request.into_inner());
        self.inject_fault().await?;
        Ok(Response::new(v1::StopJobReply { changed: true, version: 2, revision: 11 }))
    }

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        let mut script = self.script();
        script.list_requests.push(request.into_inner());
        let list = List {
            items: script.jobs.clone(),
            next: None,
            revision: proto::ids::Revision(10),
            warnings: Vec::new(),
        };
        Ok(Response::new(document(&list)))
    }

    async fn job_status(
        &self,
        request: Request<v1::JobStatusRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        let request = request.into_inner();
        let (status, last) = {
            let mut script = self.script();
            if script.lagging > 0 {
                script.lagging -= 1;
                return Err(Error::new(Kind::NotFound, format!("job `{}` not found", request.name)).into());
            }
            let Some(statuses) = script.statuses.get_mut(&request.name) else {
                let error = Error::new(Kind::NotFound, format!("job `{}` not found", request.name));
                return Err(error.hint("did you mean `web`?").into());
            };
            match statuses.len() {
                0 | 1 => (statuses.front().cloned().expect("a document"), true),
                _ => (statuses.pop_front().expect("a document"), false),
            }
        };
        if last && request.wait.is_some_and(|wait| wait.revision >= status.revision.0) {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(Response::new(document(&status)))
    }

    async fn alloc_status(
        &self,
        request: Request<v1::AllocStatusRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        let name = request.into_inner().alloc;
        match self.script().allocs.get(&name) {
            Some(alloc) => Ok(Response::new(document(alloc))),
            None => Err(Error::new(Kind::NotFound, format!("allocation `{name}` not found")).into()),
        }
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_nodes", &())
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        let mut script = self.script();
        script.event_requests.push(request.into_inner());
        let (lists, end) = script.events.pop_front().unwrap_or((Vec::new(), StreamEnd::KeepOpen));
        Ok(Response::new(response_stream(lists.iter().map(document).collect(), end)))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Result<Response<Self::LogsStream>, Status> {
        let mut script = self.script();
        script.log_requests.push(request.into_inner());
        let (chunks, end) = script.logs.pop_front().unwrap_or((Vec::new(), StreamEnd::KeepOpen));
        Ok(Response::new(response_stream(chunks, end)))
    }

    async fn version(&self, _: Request<v1::VersionRequest>) -> Result<Response<v1::VersionReply>, Status> {
        Err(Status::unimplemented("not used by any command"))
    }

    async fn scale_job(
        &self,
        request: Request<v1::ScaleJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::ScaleJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "scale_job",
            &v1::ScaleJobRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn start_job(
        &self,
        request: Request<v1::StartJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::StartJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "start_job",
            &v1::StartJobRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn revert_job(
        &self,
        request: Request<v1::RevertJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::RevertJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "revert_job",
            &v1::RevertJobRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn change_deployment(
        &self,
        request: Request<v1::ChangeDeploymentRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "every write has a request ID");
        self.handle_write("change_deployment", request.get_ref()).await
    }

    async fn list_deployments(
        &self,
        request: Request<v1::ListDeploymentsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_deployments", request.get_ref())
    }

    async fn get_deployment(
        &self,
        request: Request<v1::GetDeploymentRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("get_deployment", request.get_ref())
    }

    async fn restart_job(
        &self,
        request: Request<v1::RestartJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::RestartJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "restart_job",
            &v1::RestartJobRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn restart_alloc(
        &self,
        request: Request<v1::RestartAllocRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::RestartAllocRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "restart_alloc",
            &v1::RestartAllocRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn release_volume(
        &self,
        request: Request<v1::ReleaseVolumeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "every write has a request ID");
        let recorded = v1::ReleaseVolumeRequest { request_id: Default::default(), ..request.into_inner() };
        self.handle_write("release_volume", &recorded).await
    }

    async fn move_volume(
        &self,
        request: Request<v1::MoveVolumeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "every write has a request ID");
        let recorded = v1::MoveVolumeRequest { request_id: Default::default(), ..request.into_inner() };
        self.handle_write("move_volume", &recorded).await
    }

    async fn remove_volume(
        &self,
        _: Request<v1::RemoveVolumeRequest>,
    ) -> Result<Response<v1::RemoveVolumeReply>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn set_eligibility(
        &self,
        request: Request<v1::SetEligibilityRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::SetEligibilityRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "set_eligibility",
            &v1::SetEligibilityRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn purge_node(
        &self,
        request: Request<v1::PurgeNodeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::PurgeNodeRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "purge_node",
            &v1::PurgeNodeRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn stop_unknown(
        &self,
        request: Request<v1::StopUnknownRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("stop_unknown", &request.into_inner().node).await
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::DrainNodeRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        self.handle_write(
            "drain_node",
            &v1::DrainNodeRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn set_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::SetSettingsRequest { request_id, changes } = request.into_inner();
        assert_eq!(request_id.len(), 16, "every write has a request ID");
        let pairs: Vec<String> =
            changes.into_iter().map(|change| format!("{}={}", change.name, change.value)).collect();
        self.handle_write("set_settings", &pairs).await
    }

    async fn list_settings(
        &self,
        request: Request<v1::ListSettingsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_settings", &request.into_inner())
    }

    async fn get_setting(
        &self,
        request: Request<v1::GetSettingRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("get_setting", &request.into_inner())
    }

    async fn plan_job(&self, request: Request<v1::PlanJobRequest>) -> Result<Response<v1::Document>, Status> {
        self.handle_read("plan_job", &request.into_inner())
    }

    async fn plan_loss(
        &self,
        request: Request<v1::PlanLossRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("plan_loss", &request.into_inner())
    }

    async fn job_history(
        &self,
        request: Request<v1::JobHistoryRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("job_history", &request.into_inner())
    }

    async fn list_uptime(
        &self,
        request: Request<v1::ListUptimeRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_uptime", &request.into_inner())
    }

    async fn list_alerts(
        &self,
        request: Request<v1::ListAlertsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_alerts", &request.into_inner())
    }

    async fn put_alerts(
        &self,
        request: Request<v1::PutAlertsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("put_alerts", &request.into_inner()).await
    }

    async fn test_channel(
        &self,
        request: Request<v1::TestChannelRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("test_channel", &request.into_inner()).await
    }

    async fn list_chats(
        &self,
        request: Request<v1::ListChatsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_chats", &request.into_inner())
    }

    async fn acknowledge_alert(
        &self,
        request: Request<v1::AcknowledgeAlertRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("acknowledge_alert", &request.into_inner()).await
    }

    async fn mute_alerts(
        &self,
        request: Request<v1::MuteAlertsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("mute_alerts", &request.into_inner()).await
    }

    async fn export_job(
        &self,
        request: Request<v1::ExportJobRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("export_job", &request.into_inner())
    }

    async fn why(&self, request: Request<v1::WhyRequest>) -> Result<Response<v1::Document>, Status> {
        self.handle_read("why", &request.into_inner())
    }

    async fn node_status(
        &self,
        request: Request<v1::NodeStatusRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("node_status", &request.into_inner())
    }

    async fn list_servers(
        &self,
        request: Request<v1::ListServersRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_servers", &request.into_inner())
    }

    async fn resume_rescheduling(
        &self,
        request: Request<v1::ResumeReschedulingRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "every write has a request ID");
        self.handle_write("resume_rescheduling", &v1::ResumeReschedulingRequest::default()).await
    }

    async fn remove_server(
        &self,
        request: Request<v1::RemoveServerRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("remove_server", &request.into_inner()).await
    }

    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_volumes", &())
    }

    async fn list_members(
        &self,
        _: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.handle_read("list_members", &())
    }

    async fn revoke_member(
        &self,
        request: Request<v1::RevokeMemberRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("revoke_member", &request.into_inner()).await
    }

    async fn reinstate_member(
        &self,
        request: Request<v1::ReinstateMemberRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("reinstate_member", &request.into_inner()).await
    }

    async fn get_keys(&self, _: Request<v1::GetKeysRequest>) -> Result<Response<v1::Document>, Status> {
        self.handle_read("get_keys", &())
    }

    async fn set_operator_token(
        &self,
        request: Request<v1::SetOperatorTokenRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.handle_write("set_operator_token", &request.into_inner()).await
    }

    async fn signal(&self, _: Request<v1::SignalRequest>) -> Result<Response<v1::SignalReply>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn list_monitored(
        &self,
        _: Request<v1::ListMonitoredRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        let empty_list = serde_json::json!({"items": [], "next": null, "revision": 1});
        Ok(Response::new(v1::Document { json: empty_list.to_string().into() }))
    }

    async fn set_service(&self, _: Request<v1::SetServiceRequest>) -> Result<Response<v1::Document>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn get_snapshot(
        &self,
        _: Request<v1::GetSnapshotRequest>,
    ) -> Result<Response<Self::GetSnapshotStream>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn restore_snapshot(
        &self,
        _: Request<tonic::Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn exec(
        &self,
        _: Request<tonic::Streaming<v1::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }
}
