//! Read requests. Each returns the raw JSON document together with its parsed form.

use std::time::Duration;

use proto::error::{Error, Kind};
use proto::ids::{JobKey, Revision};
use proto::view::{
    AllocView, History, JobList, JobStatus, MonitoredList, NodeList, RunList, RunView, ServerList,
};
use proto::wire::v1;
use serde::de::DeserializeOwned;

use super::{Client, Servers};

/// Wait time of a blocking read. It is below the usual idle timeouts of proxies.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// A JSON response from a server.
#[derive(Debug)]
pub struct Document<T> {
    /// The original bytes. `--json` prints them unchanged, which preserves fields unknown to this version.
    pub raw: bytes::Bytes,
    /// The parsed response.
    pub view: T,
}

/// Lists jobs. An empty namespace selects all namespaces that the token may read.
///
/// # Errors
/// See [`Servers::call`].
pub async fn jobs(servers: &Servers, namespace: &str) -> Result<Document<JobList>, Error> {
    let request = v1::ListJobsRequest { namespace: namespace.to_owned(), wait: None };
    parse_document(
        servers
            .call(|mut client: Client| {
                let request = request.clone();
                async move { client.list_jobs(request).await }
            })
            .await?,
    )
}

/// Lists the external services and node conditions that the agents monitor.
///
/// # Errors
/// See [`Servers::call`].
pub async fn monitored(servers: &Servers) -> Result<Document<MonitoredList>, Error> {
    let call = |mut client: Client| async move { client.list_monitored(v1::ListMonitoredRequest {}).await };
    parse_document(servers.call(call).await?)
}

/// Lists the servers, which works without a leader. A server that sees no leader may be partitioned, so the
/// others are tried as well.
///
/// # Errors
/// See [`Servers::call`].
pub async fn servers(servers: &Servers) -> Result<Document<ServerList>, Error> {
    let call =
        |mut client: Client| async move { client.list_servers(v1::ListServersRequest::default()).await };
    let has_leader = |document: &v1::Document| {
        let list = serde_json::from_slice::<ServerList>(&document.json);
        list.is_ok_and(|list| list.items.iter().any(|server| server.leader && server.reachable))
    };
    parse_document(servers.call_until(call, has_leader).await?)
}

/// Lists the nodes. With `after`, blocks until the state passes that revision or [`MAX_WAIT`] elapses.
///
/// # Errors
/// See [`Servers::call`].
pub async fn nodes(servers: &Servers, after: Option<Revision>) -> Result<Document<NodeList>, Error> {
    let (wait, length) = wait_params(after);
    let call = |mut client: Client| async move { client.list_nodes(v1::ListNodesRequest { wait }).await };
    parse_document(servers.call_with_wait(length, call).await?)
}

/// Fetches the status of a job. With `after`, blocks until the state passes that revision or [`MAX_WAIT`]
/// elapses.
///
/// # Errors
/// See [`Servers::call`].
pub async fn job_status(
    servers: &Servers,
    namespace: &str,
    name: &str,
    after: Option<Revision>,
) -> Result<Document<JobStatus>, Error> {
    let (wait, length) = wait_params(after);
    let request = v1::JobStatusRequest { namespace: namespace.to_owned(), name: name.to_owned(), wait };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.job_status(request).await }
    };
    parse_document(servers.call_with_wait(length, call).await?)
}

/// Lists the retained versions of a job, newest first.
///
/// # Errors
/// See [`Servers::call`].
pub async fn history(servers: &Servers, namespace: &str, name: &str) -> Result<Document<History>, Error> {
    let request = v1::JobHistoryRequest { namespace: namespace.to_owned(), name: name.to_owned() };
    let call = |mut client: Client| {
        let request = request.clone();
        async move { client.job_history(request).await }
    };
    parse_document(servers.call(call).await?)
}

/// Lists secrets. An empty namespace selects all namespaces that the token may read.
///
/// # Errors
/// See [`Servers::call`].
pub async fn secrets(servers: &Servers, namespace: &str) -> Result<Document<proto::view::SecretList>, Error> {
    let call = |client: Client| async move {
        let request = v1::ListSecretsRequest { namespace: namespace.to_owned() };
        v1::secrets_client::SecretsClient::new(client.transport).list_secrets(request).await
    };
    parse_document(servers.call(call).await?)
}

/// Fetches one run of a job. With `after`, blocks until the state passes that revision or [`MAX_WAIT`] elapses.
///
/// # Errors
/// See [`Servers::call`].
pub async fn run(
    servers: &Servers,
    job: &JobKey,
    id: u64,
    after: Option<Revision>,
) -> Result<Document<RunView>, Error> {
    let (wait, length) = wait_params(after);
    let call = |client: Client| async move {
        let request =
            v1::GetRunRequest { namespace: job.namespace.clone(), name: job.name.clone(), id, wait };
        v1::runs_client::RunsClient::new(client.transport).get_run(request).await
    };
    parse_document(servers.call_with_wait(length, call).await?)
}

/// Lists the runs of a job, newest first.
///
/// # Errors
/// See [`Servers::call`].
pub async fn runs(servers: &Servers, job: &JobKey, limit: Option<u32>) -> Result<Document<RunList>, Error> {
    let call = |client: Client| async move {
        let request = v1::ListRunsRequest { namespace: job.namespace.clone(), name: job.name.clone(), limit };
        let client = v1::runs_client::RunsClient::new(client.transport);
        client.max_decoding_message_size(proto::wire::MESSAGE_BYTES).list_runs(request).await
    };
    parse_document(servers.call(call).await?)
}

/// Returns the `wait` field of a blocking read and the maximum time that the server may block.
fn wait_params(after: Option<Revision>) -> (Option<v1::Wait>, Duration) {
    let wait = after.map(|revision| v1::Wait { revision: revision.0, wait_ms: MAX_WAIT.as_millis() as u64 });
    (wait, after.map_or(Duration::ZERO, |_| MAX_WAIT))
}

/// Fetches an allocation by its ID, a unique ID prefix, or `job.group.index`.
///
/// # Errors
/// See [`Servers::call`].
pub async fn alloc(servers: &Servers, namespace: &str, alloc: &str) -> Result<Document<AllocView>, Error> {
    let request = v1::AllocStatusRequest { alloc: alloc.to_owned(), namespace: namespace.to_owned() };
    parse_document(
        servers
            .call(|mut client: Client| {
                let request = request.clone();
                async move { client.alloc_status(request).await }
            })
            .await?,
    )
}

/// Parses the JSON document of a response or a stream item.
///
/// # Errors
/// [`Kind::Internal`] if the document does not match `T`, usually because the server is a newer version.
pub fn parse_document<T: DeserializeOwned>(document: v1::Document) -> Result<Document<T>, Error> {
    match serde_json::from_slice(&document.json) {
        Ok(view) => Ok(Document { raw: document.json, view }),
        Err(cause) => {
            let message = format!("cannot parse the server's response: {cause}");
            let hint = "the server may be newer than this CLI: compare its version with `minijob version`, or use --json";
            Err(Error::new(Kind::Internal, message).hint(hint))
        }
    }
}
