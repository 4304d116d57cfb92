//! Every call, as the script has it.

use std::time::Duration;

use proto::error::{Error, Kind};
use proto::view::List;
use proto::wire::v1;
use proto::wire::v1::control_server::Control;
use tonic::{Request, Response, Status};

use super::{End, Fake, Stream_, document, streamed};

#[tonic::async_trait]
impl Control for Fake {
    type EventsStream = Stream_<v1::Document>;
    type LogsStream = Stream_<v1::LogChunk>;
    type ExecStream = Stream_<v1::ExecOutput>;
    type GetSnapshotStream = Stream_<v1::SnapshotPart>;

    async fn put_job(
        &self,
        request: Request<v1::PutJobRequest>,
    ) -> Result<Response<v1::PutJobReply>, Status> {
        self.script().puts.push(request.into_inner());
        self.suffer().await?;
        let usual = v1::PutJobReply {
            changed: true,
            version: 1,
            revision: 10,
            placement_json: Vec::new().into(),
            by_tag: Default::default(),
        };
        Ok(Response::new(self.script().reply.clone().unwrap_or(usual)))
    }

    async fn stop_job(
        &self,
        request: Request<v1::StopJobRequest>,
    ) -> Result<Response<v1::StopJobReply>, Status> {
        self.script().stops.push(request.into_inner());
        self.suffer().await?;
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
                return Err(Error::new(Kind::NotFound, format!("there is no job `{}`", request.name)).into());
            }
            let Some(statuses) = script.statuses.get_mut(&request.name) else {
                let error = Error::new(Kind::NotFound, format!("there is no job `{}`", request.name));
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
            None => Err(Error::new(Kind::NotFound, format!("there is no allocation `{name}`")).into()),
        }
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::Document>, Status> {
        self.answer("list_nodes", &())
    }

    async fn events(
        &self,
        request: Request<v1::EventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        let mut script = self.script();
        script.event_requests.push(request.into_inner());
        let (lists, end) = script.events.pop_front().unwrap_or((Vec::new(), End::Stay));
        Ok(Response::new(streamed(lists.iter().map(document).collect(), end)))
    }

    async fn logs(&self, request: Request<v1::LogsRequest>) -> Result<Response<Self::LogsStream>, Status> {
        let mut script = self.script();
        script.log_requests.push(request.into_inner());
        let (chunks, end) = script.logs.pop_front().unwrap_or((Vec::new(), End::Stay));
        Ok(Response::new(streamed(chunks, end)))
    }

    async fn version(&self, _: Request<v1::VersionRequest>) -> Result<Response<v1::VersionReply>, Status> {
        Err(Status::unimplemented("no command asks for it"))
    }

    async fn scale_job(
        &self,
        request: Request<v1::ScaleJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::ScaleJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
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
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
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
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
            "revert_job",
            &v1::RevertJobRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn restart_job(
        &self,
        request: Request<v1::RestartJobRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::RestartJobRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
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
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
            "restart_alloc",
            &v1::RestartAllocRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn forget_volume(
        &self,
        request: Request<v1::ForgetVolumeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "a write has a name");
        let asked = v1::ForgetVolumeRequest { request_id: Default::default(), ..request.into_inner() };
        self.written("forget_volume", &asked).await
    }

    async fn move_volume(
        &self,
        request: Request<v1::MoveVolumeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "a write has a name");
        let asked = v1::MoveVolumeRequest { request_id: Default::default(), ..request.into_inner() };
        self.written("move_volume", &asked).await
    }

    async fn set_eligibility(
        &self,
        request: Request<v1::SetEligibilityRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::SetEligibilityRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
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
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
            "purge_node",
            &v1::PurgeNodeRequest { request_id: Default::default(), ..request.into_inner() },
        )
        .await
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        let v1::DrainNodeRequest { request_id, .. } = request.get_ref();
        assert_eq!(request_id.len(), 16, "a write has a name");
        self.written(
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
        assert_eq!(request_id.len(), 16, "a write has a name");
        let pairs: Vec<String> =
            changes.into_iter().map(|change| format!("{}={}", change.name, change.value)).collect();
        self.written("set_settings", &pairs).await
    }

    async fn list_settings(
        &self,
        request: Request<v1::ListSettingsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_settings", &request.into_inner())
    }

    async fn get_setting(
        &self,
        request: Request<v1::GetSettingRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("get_setting", &request.into_inner())
    }

    async fn plan_job(&self, request: Request<v1::PlanJobRequest>) -> Result<Response<v1::Document>, Status> {
        self.answer("plan_job", &request.into_inner())
    }

    async fn plan_loss(
        &self,
        request: Request<v1::PlanLossRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("plan_loss", &request.into_inner())
    }

    async fn job_history(
        &self,
        request: Request<v1::JobHistoryRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("job_history", &request.into_inner())
    }

    async fn list_uptime(
        &self,
        request: Request<v1::ListUptimeRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_uptime", &request.into_inner())
    }

    async fn list_alerts(
        &self,
        request: Request<v1::ListAlertsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_alerts", &request.into_inner())
    }

    async fn put_alerts(
        &self,
        request: Request<v1::PutAlertsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("put_alerts", &request.into_inner()).await
    }

    async fn test_channel(
        &self,
        request: Request<v1::TestChannelRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("test_channel", &request.into_inner()).await
    }

    async fn list_chats(
        &self,
        request: Request<v1::ListChatsRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_chats", &request.into_inner())
    }

    async fn acknowledge_alert(
        &self,
        request: Request<v1::AcknowledgeAlertRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("acknowledge_alert", &request.into_inner()).await
    }

    async fn mute_alerts(
        &self,
        request: Request<v1::MuteAlertsRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("mute_alerts", &request.into_inner()).await
    }

    async fn export_job(
        &self,
        request: Request<v1::ExportJobRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("export_job", &request.into_inner())
    }

    async fn why(&self, request: Request<v1::WhyRequest>) -> Result<Response<v1::Document>, Status> {
        self.answer("why", &request.into_inner())
    }

    async fn node_status(
        &self,
        request: Request<v1::NodeStatusRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("node_status", &request.into_inner())
    }

    async fn list_servers(
        &self,
        request: Request<v1::ListServersRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_servers", &request.into_inner())
    }

    async fn release_brake(
        &self,
        request: Request<v1::ReleaseBrakeRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        assert_eq!(request.get_ref().request_id.len(), 16, "a write has a name");
        self.written("release_brake", &v1::ReleaseBrakeRequest::default()).await
    }

    async fn remove_server(
        &self,
        request: Request<v1::RemoveServerRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("remove_server", &request.into_inner()).await
    }

    async fn list_volumes(
        &self,
        _: Request<v1::ListVolumesRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_volumes", &())
    }

    async fn list_members(
        &self,
        _: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        self.answer("list_members", &())
    }

    async fn deny_member(
        &self,
        request: Request<v1::DenyMemberRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("deny_member", &request.into_inner()).await
    }

    async fn allow_member(
        &self,
        request: Request<v1::AllowMemberRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("allow_member", &request.into_inner()).await
    }

    async fn get_keys(&self, _: Request<v1::GetKeysRequest>) -> Result<Response<v1::Document>, Status> {
        self.answer("get_keys", &())
    }

    async fn set_operator_token(
        &self,
        request: Request<v1::SetOperatorTokenRequest>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        self.written("set_operator_token", &request.into_inner()).await
    }

    async fn signal(&self, _: Request<v1::SignalRequest>) -> Result<Response<v1::SignalReply>, Status> {
        Err(Status::unimplemented("it is asked for with real tasks, in tests/e2e/reach.rs"))
    }

    async fn list_neighbours(
        &self,
        _: Request<v1::ListNeighboursRequest>,
    ) -> Result<Response<v1::Document>, Status> {
        let nothing = serde_json::json!({"items": [], "next": null, "revision": 1});
        Ok(Response::new(v1::Document { json: nothing.to_string().into() }))
    }

    async fn set_service(&self, _: Request<v1::SetServiceRequest>) -> Result<Response<v1::Document>, Status> {
        Err(Status::unimplemented("it is asked for with real tasks, in tests/e2e/consul.rs"))
    }

    async fn get_snapshot(
        &self,
        _: Request<v1::GetSnapshotRequest>,
    ) -> Result<Response<Self::GetSnapshotStream>, Status> {
        Err(Status::unimplemented("it is asked for with a real state, in tests/e2e/snapshot.rs"))
    }

    async fn restore_snapshot(
        &self,
        _: Request<tonic::Streaming<v1::RestoreSnapshotRequest>>,
    ) -> Result<Response<v1::WriteReply>, Status> {
        Err(Status::unimplemented("it is asked for with a real state, in tests/e2e/snapshot.rs"))
    }

    async fn exec(
        &self,
        _: Request<tonic::Streaming<v1::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        Err(Status::unimplemented("it is asked for with real tasks, in tests/e2e/reach.rs"))
    }
}
