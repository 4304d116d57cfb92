//! Passes an image from the CLI to one node, and copies it to a second one.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use proto::api::Capability;
use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_request_id};
use proto::images::{Digest, ImageKey, ImageRequest};
use proto::wire::v1::{self, exec_end, exec_input, exec_output};
use server_core::state::Kind;
use server_core::state::images::copies;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Call, Caller, TaskQuery, logs};
use crate::cluster::Cluster;
use crate::image_copies::{TRIED_NODES, replicate, require_second_node};
use crate::sessions::{ExecChannels, Hub, ImageSender};

const QUEUED_MESSAGES: usize = 4;
/// A client that receives nothing sends a ping. On a slow uplink, that ping would time out behind the image.
const HEARTBEAT_INTERVAL: std::time::Duration = std::time::Duration::from_millis(300);

/// The output has `started` once the first node has the image, and a notice if no second node has taken it.
///
/// # Errors
/// `forbidden` without the right to submit the job, or `refused` if no node with Docker answers.
pub async fn upload_image(
    Call { context, cluster, caller, .. }: Call<'_>,
    query: &TaskQuery,
    options: v1::UploadOptions,
) -> Result<ExecChannels, Error> {
    let job = caller.job_key(&query.namespace, &query.alloc)?;
    caller.require_job(Capability::Submit, &job)?;
    logs::require_leader(cluster, "uploads")?;
    if !proto::names::is_name(&job.namespace) || !proto::names::is_name(&job.name) {
        return Err(Error::invalid("the upload names no valid job"));
    }
    if options.from_nodes {
        let builds =
            copies::node_builds(&super::resolve::job(&cluster.snapshot(), caller, &job)?.current().job);
        return Ok(copy_builds(cluster.clone(), context.hub.clone(), builds));
    }

    let id =
        Digest::try_from(options.id).map_err(|reason| Error::invalid(format!("the image ID is {reason}")))?;
    let key = ImageKey::built(&job, &id);

    let hub = context.hub.clone();
    let inventory = hub.image_inventory().await;
    let runners = options.nodes.into_iter().map(NodeId).collect();
    let rank = |first| copies::rank(&cluster.snapshot(), &key, &runners, &inventory, first);
    let nodes = rank(None);
    let first = *nodes.get(options.attempt as usize % nodes.len().max(1)).ok_or_else(|| {
        Error::refused("no node with Docker has answered").hint("run `minijob node status`")
    })?;
    let others = rank(Some(first));

    cluster.audit(caller, "image upload", format!("{job} {id}")).await?;
    let request = ImageRequest::Receive { key: key.clone(), id: id.clone() };
    let receiver = hub.open_image(first, request, Some(caller.requester())).await?;

    let (input, parts) = mpsc::channel(QUEUED_MESSAGES);
    let (client, output) = mpsc::channel(QUEUED_MESSAGES);
    tokio::spawn(send_heartbeats(client.downgrade()));

    let (cluster, caller) = (cluster.clone(), caller.clone());
    tokio::spawn(async move {
        let parts = ReceiverStream::new(parts).map(data_of);
        let sender = ImageSender { parts, ask: |bytes| send(&client, exec_output::Kind::Stdout(bytes)) };

        let end = match hub.relay_image(sender, first, receiver).await {
            Ok(()) => {
                send(&client, exec_output::Kind::Started(v1::ExecStarted {})).await;
                let copied = add_second_copy(&hub, &key, &id, first, &others).await;
                if let Err(error) = copied.and_then(|()| require_second_node(&cluster, &inventory)) {
                    send(
                        &client,
                        exec_output::Kind::Notice(format!("only one node has the image: {}", error.message)),
                    )
                    .await;
                }

                retry_failed_slots(&cluster, &caller, &job, &key).await;
                exec_end::Kind::Code(0)
            }
            Err(Error { kind, message, hint, .. }) => {
                exec_end::Kind::Aborted(v1::AgentError { kind: kind.as_str().to_owned(), message, hint })
            }
        };
        send(&client, exec_output::Kind::End(v1::ExecEnd { kind: Some(end) })).await;
    });
    Ok(ExecChannels { input, output })
}

/// Copies images that were built on a node to a second one. The output has a notice for each failure.
fn copy_builds(cluster: Cluster, hub: Hub, builds: BTreeSet<ImageKey>) -> ExecChannels {
    let (input, _) = mpsc::channel(1);
    let (client, output) = mpsc::channel(QUEUED_MESSAGES);

    tokio::spawn(async move {
        send(&client, exec_output::Kind::Started(v1::ExecStarted {})).await;
        for key in builds {
            if let Err(error) = replicate(&cluster, &hub, &key).await {
                let notice = format!("cannot copy {} to a second node: {}", key.name(), error.message);
                send(&client, exec_output::Kind::Notice(notice)).await;
            }
        }
        send(&client, exec_output::Kind::End(v1::ExecEnd { kind: Some(exec_end::Kind::Code(0)) })).await;
    });
    ExecChannels { input, output }
}

/// Uploading a lost image again changes no job, so nothing else would end the reschedule delay of its slots.
async fn retry_failed_slots(cluster: &Cluster, caller: &Caller, job: &JobKey, image: &ImageKey) {
    for alloc in copies::failed_without(&cluster.snapshot(), job, image) {
        // The slot may have been rescheduled meanwhile. Otherwise `run` reports its failure.
        cluster.write(caller, random_request_id(), Kind::RestartAlloc { alloc }).await.ok();
    }
}

async fn send_heartbeats(client: mpsc::WeakSender<v1::ExecOutput>) {
    while client.upgrade().map(|client| client.try_send(v1::ExecOutput::default())).is_some() {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

async fn add_second_copy(
    hub: &Hub,
    key: &ImageKey,
    id: &Digest,
    from: NodeId,
    others: &[NodeId],
) -> Result<(), Error> {
    let mut result = Ok(());
    for to in others.iter().take(TRIED_NODES) {
        result = hub.copy_image(key, id, from, *to).await;
        if result.is_ok() {
            break;
        }
    }
    result
}

fn data_of(message: Result<v1::ExecInput, tonic::Status>) -> Result<bytes::Bytes, Error> {
    match message.map_err(|status| Error::invalid(status.message()))?.kind {
        Some(exec_input::Kind::Stdin(bytes)) => Ok(bytes),
        _ => Err(Error::invalid("the upload has ended early")),
    }
}

/// A client that has disconnected also ends its input.
async fn send(client: &mpsc::Sender<v1::ExecOutput>, kind: exec_output::Kind) {
    client.send(v1::ExecOutput { kind: Some(kind) }).await.ok();
}
