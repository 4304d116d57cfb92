//! Sends operations and reads their responses. Also has the reads that several commands share.

use std::time::Duration;

use futures::future::BoxFuture;
use proto::api::cluster::ListServers;
use proto::api::grpc::Prepared;
use proto::api::jobs::{ExportJob, GetAlloc, GetJob, GetRebalance, GetRun, JobHistory, ListJobs, ListRuns};
use proto::api::nodes::ListNodes;
use proto::api::{DurationParam, Mode, Operation};
use proto::error::Error;
use proto::ids::{JobKey, Revision};
use proto::view::{
    AllocView, Export, History, JobList, JobStatus, NodeList, RebalanceView, RunList, RunView, ServerList,
};
use proto::wire::v1;
use serde::de::DeserializeOwned;

use super::Servers;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;
use crate::runtime;

/// Wait time of a blocking read. It is below the usual idle timeouts of proxies.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// A JSON response from a server.
#[derive(Debug)]
pub struct Document<T> {
    /// The original bytes. `--json` prints them unchanged, which preserves fields unknown to this version.
    pub raw: bytes::Bytes,
    pub view: T,
}

impl<T> Document<T> {
    /// Prints the server's JSON with `--json`, and otherwise lets `show` print the view.
    pub fn print(
        &self,
        global: &Global,
        show: impl FnOnce(&mut Out, &T) -> Result<(), Failure>,
    ) -> Result<Exit, Failure> {
        let mut out = Out::new(global);
        if out.json { out.write_raw_json(&self.raw) } else { show(&mut out, &self.view) }?;
        Ok(Exit::SUCCESS)
    }

    /// Parses the original bytes, including the fields that are unknown to this version.
    pub fn to_value(&self) -> Result<serde_json::Value, Error> {
        let message = |cause| format!("invalid JSON in the server's response: {cause}");
        serde_json::from_slice(&self.raw).map_err(|cause| Error::internal(message(cause)))
    }
}

impl Servers {
    /// Sends an operation and returns its response. Retries reuse one request ID, so a write is applied once.
    ///
    /// # Errors
    /// See [`Servers::call`] and [`parse_document`].
    pub async fn send<O: Operation>(&self, operation: &O) -> Result<O::Response, Error> {
        Ok(self.fetch(operation).await?.view)
    }

    /// Like [`Servers::send`], but also returns the JSON of the response.
    pub async fn fetch<O: Operation>(&self, operation: &O) -> Result<Document<O::Response>, Error> {
        self.fetch_with_wait(operation, None).await
    }

    /// Like [`Servers::fetch`], for a read that the server may hold for up to `wait`.
    async fn fetch_with_wait<O: Operation>(
        &self,
        operation: &O,
        wait: Option<DurationParam>,
    ) -> Result<Document<O::Response>, Error> {
        parse_document(self.send_prepared(Prepared::new(operation)?, O::MODE, wait).await?)
    }

    /// The future is boxed, because every command would otherwise contain and drop its own copy of that state.
    fn send_prepared(
        &self,
        request: Prepared,
        mode: Mode,
        wait: Option<DurationParam>,
    ) -> BoxFuture<'_, Result<v1::Document, Error>> {
        let wait = wait.map_or(Duration::ZERO, |wait| wait.0);
        let is_write = matches!(mode, Mode::LeaderWrite | Mode::LocalWrite);
        Box::pin(async move { self.call_with_wait(is_write, wait, |client| request.send(client)).await })
    }
}

/// Runs a client command on the calling thread, with the servers that the global options select.
pub fn with_servers<T>(
    global: &Global,
    command: impl AsyncFnOnce(Servers) -> Result<T, Failure>,
) -> Result<T, Failure> {
    runtime::single_threaded(async { command(Servers::new(global)?).await })
}

/// Like [`Servers::send`], for a command that makes one request and has no async runtime.
pub fn send<O: Operation>(global: &Global, operation: &O) -> Result<O::Response, Failure> {
    Ok(fetch(global, operation)?.view)
}

/// Like [`Servers::fetch`], for a command that makes one request and has no async runtime.
pub fn fetch<O: Operation>(global: &Global, operation: &O) -> Result<Document<O::Response>, Failure> {
    runtime::single_threaded(async { Ok(Servers::new(global)?.fetch(operation).await?) })
}

/// Lists jobs. An empty namespace selects all namespaces that the token may read.
pub async fn jobs(servers: &Servers, namespace: &str) -> Result<Document<JobList>, Error> {
    servers.fetch(&ListJobs { namespace: namespace.to_owned(), ..ListJobs::default() }).await
}

/// Lists the servers, which works without a leader. A server that sees no leader may be partitioned, so the
/// others are tried as well.
pub async fn servers(servers: &Servers) -> Result<Document<ServerList>, Error> {
    let request = Prepared::new(&ListServers {})?;
    let has_leader = |document: &v1::Document| {
        let list = serde_json::from_slice::<ServerList>(&document.json);
        list.is_ok_and(|list| list.items.iter().any(|server| server.leader && server.reachable))
    };
    parse_document(servers.call_until(|client| request.send(client), has_leader).await?)
}

/// Lists the nodes. With `after`, blocks until the state passes that revision or [`MAX_WAIT`] elapses.
pub async fn nodes(servers: &Servers, after: Option<Revision>) -> Result<Document<NodeList>, Error> {
    let (wait, revision) = wait_params(after);
    servers.fetch_with_wait(&ListNodes { wait, revision, ..ListNodes::default() }, wait).await
}

/// Lists the moves in all namespaces, once the state passes the revision `after` or [`MAX_WAIT`] elapses.
pub async fn rebalance(servers: &Servers, after: Revision) -> Result<RebalanceView, Error> {
    let (wait, revision) = wait_params(Some(after));
    Ok(servers.fetch_with_wait(&GetRebalance { namespace: String::new(), wait, revision }, wait).await?.view)
}

/// Fetches the status of a job. With `after`, blocks until the state passes that revision or [`MAX_WAIT`]
/// elapses.
pub async fn job_status(
    servers: &Servers,
    namespace: &str,
    name: &str,
    after: Option<Revision>,
) -> Result<Document<JobStatus>, Error> {
    let (wait, revision) = wait_params(after);
    let request = GetJob { name: name.to_owned(), namespace: namespace.to_owned(), wait, revision };
    servers.fetch_with_wait(&request, wait).await
}

/// Exports the current version of a job.
pub async fn export(servers: &Servers, job: &JobKey) -> Result<Export, Error> {
    servers.send(&ExportJob { name: job.name.clone(), namespace: job.namespace.clone(), version: None }).await
}

/// Lists the retained versions of a job, newest first.
pub async fn history(servers: &Servers, namespace: &str, name: &str) -> Result<Document<History>, Error> {
    servers.fetch(&JobHistory { name: name.to_owned(), namespace: namespace.to_owned() }).await
}

/// Fetches one run of a job. With `after`, blocks until the state passes that revision or [`MAX_WAIT`] elapses.
pub async fn run(
    servers: &Servers,
    job: &JobKey,
    id: u64,
    after: Option<Revision>,
) -> Result<Document<RunView>, Error> {
    let JobKey { namespace, name } = job.clone();
    let (wait, revision) = wait_params(after);
    servers.fetch_with_wait(&GetRun { name, id: id.to_string(), namespace, wait, revision }, wait).await
}

/// Lists the runs of a job, newest first.
pub async fn runs(servers: &Servers, job: &JobKey, limit: Option<u32>) -> Result<Document<RunList>, Error> {
    servers.fetch(&ListRuns { name: job.name.clone(), namespace: job.namespace.clone(), limit }).await
}

/// Returns the fields `wait` and `revision` of a read, which blocks only with `after`.
fn wait_params(after: Option<Revision>) -> (Option<DurationParam>, Revision) {
    (after.map(|_| DurationParam(MAX_WAIT)), after.unwrap_or_default())
}

/// Fetches an allocation by its ID, a unique ID prefix, or `job.group.index`.
pub async fn alloc(servers: &Servers, namespace: &str, alloc: &str) -> Result<Document<AllocView>, Error> {
    servers.fetch(&GetAlloc { id: alloc.to_owned(), namespace: namespace.to_owned() }).await
}

/// Parses the JSON document of a response or a stream item.
///
/// # Errors
/// `Kind::Internal` if the document does not match `T`, usually because the server is a newer version.
pub fn parse_document<T: DeserializeOwned>(document: v1::Document) -> Result<Document<T>, Error> {
    match serde_json::from_slice(&document.json) {
        Ok(view) => Ok(Document { raw: document.json, view }),
        Err(cause) => {
            let message = format!("cannot parse the server's response: {cause}");
            let hint = "the server may be newer than this CLI: compare its version with `minijob version`, or use --json";
            Err(Error::internal(message).hint(hint))
        }
    }
}
