//! Sends, receives or saves an image for the leader.

use std::io;

use images::Link;
use proto::error::Error;
use proto::images::ImageRequest;
use proto::wire::v1::{ExecInput, exec_end, exec_input, exec_output};
use tonic::Streaming;

use super::{OutputSender, aborted, not_started, send};
use crate::node::problems::Problem;
use crate::session::task_ops::TaskOps;

pub(super) async fn run(
    ops: &TaskOps,
    request: &[u8],
    down: &mut Streaming<ExecInput>,
    up: &OutputSender,
) -> exec_end::Kind {
    let (link, to_link, mut from_link) = Link::new();
    let forward_output = async {
        while let Some(bytes) = from_link.recv().await {
            send(up, exec_output::Kind::Stdout(bytes)).await;
        }
    };
    let forward_input = async {
        while let Ok(Some(ExecInput { kind: Some(exec_input::Kind::Stdin(bytes)) })) = down.message().await {
            // If the request has stopped reading, its result says why.
            to_link.send(bytes).await.ok();
        }
    };

    let result = tokio::select! {
        (result, ()) = futures::future::join(serve(ops, request, link), forward_output) => result,
        () = forward_input => return aborted("the server disconnected"),
    };
    result
        .map_or_else(|error| not_started(0, Error::refused(error.to_string())), |()| exec_end::Kind::Code(0))
}

async fn serve(ops: &TaskOps, request: &[u8], link: Link) -> io::Result<()> {
    let (images, daemon) =
        ops.driver().containers().images().ok_or_else(|| io::Error::other("the node runs no containers"))?;

    let conditions = &ops.tasks.conditions;
    match proto::encoding::decode(request).map_err(io::Error::other)? {
        ImageRequest::Receive { key, id } => {
            let received = images.receive(key, id, link).await;
            let full_disk =
                received.as_ref().err().filter(|error| error.kind() == io::ErrorKind::StorageFull);
            conditions.set(
                "image copies",
                full_disk.map(|error| Problem::one_time(format!("cannot keep a copy of an image: {error}"))),
            );
            received
        }
        ImageRequest::Save(key) => {
            let saved = images.save_copy(&daemon.client().await.map_err(io::Error::other)?, key).await;
            if let Some(error) = saved.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound)
            {
                // Every token can read a node's conditions, so this one does not name the image.
                let message = format!(
                    "cannot copy an image, so its failover needs its registry; the leader's log names it: {error}"
                );
                conditions.raise("image export", Problem::one_time(message));
            }
            saved
        }
        ImageRequest::Send(key) => {
            let missing = io::Error::new(io::ErrorKind::NotFound, "its copy is missing or damaged");
            images.in_store(move |store| link.serve(&mut store.get(&key).ok_or(missing)?)).await
        }
    }
}
