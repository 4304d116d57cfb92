//! The scripted implementation of the `Control` service.

use std::time::Duration;

use proto::api::grpc::{REQUEST_ID, decode};
use proto::api::jobs::{GetAlloc, GetJob};
use proto::error::Error;
use proto::ids::Revision;
use proto::view::{List, Plan};
use proto::wire::v1::control_server::Control;
use proto::wire::v1::{self, Document};
use tonic::{Request, Response, Status};

use super::{Fake, Recorded, ResponseStream, StreamEnd, document, response_stream, written};

impl Fake {
    /// Answers an operation. A method without an arm of its own is a read if the script has a document for it or if
    /// its name says so, and otherwise a write.
    pub(super) async fn answer(&self, method: &str, request: Request<Document>) -> Result<Document, Status> {
        let id = request.metadata().get(REQUEST_ID).expect("every request has a request ID");
        let (id, request) = (id.to_str().expect("text").to_owned(), request.get_ref());
        let reply = match method {
            "ListJobs" => return self.list_jobs(request),
            "GetJob" => return self.job_status(decode(request)?).await,
            "GetAlloc" => return self.alloc_status(&decode(request)?),
            "ListMonitored" => return Ok(document(&List::<()>::default())),
            "PutJob" => {
                let mut script = self.script();
                script.puts.push(Recorded { id, request: decode(request)? });
                script.reply.clone().unwrap_or(written(true, 1, 10))
            }
            "StopJob" => {
                self.script().stops.push(Recorded { id, request: decode(request)? });
                written(true, 2, 11)
            }
            _ => {
                let mut script = self.script();
                script.requests.push(format!("{method} {}", String::from_utf8_lossy(&request.json)));
                if let Some(value) = script.documents.get(method) {
                    return Ok(document(value));
                }
                if method == "ListNodes" {
                    return Ok(document(&List::<()>::default()));
                }
                if method == "PlanJob" {
                    return Ok(document(&Plan::default()));
                }
                if READS.iter().any(|prefix| method.starts_with(prefix)) {
                    return Err(Error::not_found(format!("no scripted response for {method}")).into());
                }
                script.write.clone().unwrap_or(written(true, 2, 11))
            }
        };
        self.inject_fault().await?;
        Ok(document(&reply))
    }

    fn list_jobs(&self, request: &Document) -> Result<Document, Status> {
        let mut script = self.script();
        script.list_requests.push(decode(request)?);
        let items = script.jobs.clone();
        Ok(document(&List { items, next: None, revision: Revision(10), warnings: Vec::new() }))
    }

    async fn job_status(&self, request: GetJob) -> Result<Document, Status> {
        let (status, last) = {
            let mut script = self.script();
            if script.lagging > 0 {
                script.lagging -= 1;
                return Err(Error::not_found(format!("job `{}` not found", request.name)).into());
            }
            let Some(statuses) = script.statuses.get_mut(&request.name) else {
                let error = Error::not_found(format!("job `{}` not found", request.name));
                return Err(error.hint("did you mean `web`?").into());
            };
            match statuses.len() {
                0 | 1 => (statuses.front().cloned().expect("a document"), true),
                _ => (statuses.pop_front().expect("a document"), false),
            }
        };
        if last && request.wait.is_some() && request.revision >= status.revision {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(document(&status))
    }

    fn alloc_status(&self, GetAlloc { id, .. }: &GetAlloc) -> Result<Document, Status> {
        match self.script().allocs.get(id) {
            Some(alloc) => Ok(document(alloc)),
            None => Err(Error::not_found(format!("allocation `{id}` not found")).into()),
        }
    }
}

/// How the names of reads start.
const READS: [&str; 7] = ["List", "Get", "Plan", "Export", "JobHistory", "Why", "WhoAmI"];

#[tonic::async_trait]
impl Control for Fake {
    type EventsStream = ResponseStream<Document>;
    type ListAuditStream = ResponseStream<Document>;
    type LogsStream = ResponseStream<v1::LogChunk>;
    type ExecStream = ResponseStream<v1::ExecOutput>;
    type UploadImageStream = Self::ExecStream;
    type GetSnapshotStream = ResponseStream<v1::SnapshotPart>;

    async fn events(&self, request: Request<Document>) -> Result<Response<Self::EventsStream>, Status> {
        let mut script = self.script();
        script.event_requests.push(decode(request.get_ref())?);
        let (lists, end) = script.events.pop_front().unwrap_or((Vec::new(), StreamEnd::KeepOpen));
        Ok(Response::new(response_stream(lists.iter().map(document).collect(), end)))
    }

    async fn logs(&self, request: Request<Document>) -> Result<Response<Self::LogsStream>, Status> {
        let mut script = self.script();
        script.log_requests.push(decode(request.get_ref())?);
        let (chunks, end) = script.logs.pop_front().unwrap_or((Vec::new(), StreamEnd::KeepOpen));
        Ok(Response::new(response_stream(chunks, end)))
    }

    async fn list_audit(&self, _: Request<Document>) -> Result<Response<Self::ListAuditStream>, Status> {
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
    ) -> Result<Response<Document>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }

    async fn upload_image(
        &self,
        _: Request<tonic::Streaming<v1::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        Err(Status::unimplemented("uploads are tested with real servers"))
    }

    async fn exec(
        &self,
        _: Request<tonic::Streaming<v1::ExecRequest>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        Err(Status::unimplemented("covered by the end-to-end tests"))
    }
}
