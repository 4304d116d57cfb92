//! Lists the nodes' copies of images, and relays an image between two agents. The leader stores none of its data.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use proto::encoding;
use proto::error::{Error, Kind};
use proto::ids::NodeId;
use proto::images::{ImageKey, ImageRequest, StoredImage};
use proto::wire::v1::{self, agent_request, agent_response, exec_end, exec_input, exec_output};
use server_core::state::images::copies::{self, Inventory};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{ExecChannels, Hub};

const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_LISTS: usize = 64;
/// The longest pause of a transfer. The receiver syncs each layer to its disk before it asks for the next one.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
const SAVE_TIMEOUT: Duration = Duration::from_secs(1800);
/// The relayed images share the leader's bandwidth with Raft.
pub(super) const MAX_RELAYS: usize = 8;

type Input = mpsc::Sender<Result<v1::ExecInput, tonic::Status>>;

/// The party that sends the blobs: an agent, or the CLI.
pub struct ImageSender<P, A> {
    pub parts: P,
    /// Passes on a message of the receiver.
    pub ask: A,
}

impl Hub {
    /// Returns the copies on the nodes that answer.
    pub async fn image_inventory(&self) -> Inventory {
        let lists = self.list_images(copies::docker_nodes(&self.cluster().snapshot()));
        let lists: Vec<_> = lists.collect().await;
        lists.into_iter().filter_map(|(node, images)| Some((node, images.ok()?))).collect()
    }

    fn list_images(
        &self,
        nodes: Vec<NodeId>,
    ) -> impl Stream<Item = (NodeId, Result<Vec<StoredImage>, Error>)> + Unpin {
        let list = move |node| async move {
            let images =
                match self.call_about_images(node, agent_request::Kind::ListImages(v1::NoFields {})).await {
                    Ok(agent_response::Kind::Images(list)) => Ok(encoding::decode(&list).unwrap_or_default()),
                    other => other.map(|_| Vec::new()),
                };
            (node, images)
        };
        futures::stream::iter(nodes).map(list).buffer_unordered(CONCURRENT_LISTS)
    }

    pub async fn remove_images(&self, node: NodeId, keys: &[ImageKey]) -> Result<(), Error> {
        self.call_about_images(node, agent_request::Kind::RemoveImages(encoding::encode(&keys).into()))
            .await
            .map(drop)
    }

    async fn call_about_images(
        &self,
        node: NodeId,
        kind: agent_request::Kind,
    ) -> Result<agent_response::Kind, Error> {
        self.call(node, v1::AgentRequest { kind: Some(kind), ..Default::default() }, LIST_TIMEOUT).await
    }

    /// Copies an image from the store of another node, or else from its Docker daemon, to a node that is about to run it.
    ///
    /// # Errors
    /// `not_found` if no node has a copy, or if no job of the namespace could use it on that node.
    pub(super) async fn fetch_image(
        &self,
        to: NodeId,
        key: &ImageKey,
        architecture: &str,
    ) -> Result<(), Error> {
        let state = self.cluster().snapshot();
        let used = copies::used_images(&state).remove(key).filter(|used| used.runners(&state).contains(&to));
        let holders =
            used.iter().flat_map(|used| used.holders(&state, key)).filter(|node| *node != to).collect();
        let mut copied = self.copy_from_first(holders, to, key, architecture).await;

        // The first allocation of a job can be placed before any node has stored its image.
        let origins = used.map(|used| used.origins(&state, key)).unwrap_or_default();
        for origin in origins.into_iter().filter(|node| *node != to) {
            let has_no_copy = copied.as_ref().is_err_and(|error| error.kind == Kind::NotFound);
            if has_no_copy && self.save_image(key, origin).await.is_ok() {
                copied = self.copy_from_first(vec![origin], to, key, architecture).await;
            }
        }
        copied
    }

    async fn copy_from_first(
        &self,
        holders: Vec<NodeId>,
        to: NodeId,
        key: &ImageKey,
        architecture: &str,
    ) -> Result<(), Error> {
        let mut failure = Error::not_found("no node that is up has a copy");

        let is_wanted =
            |image: &StoredImage| image.key == *key && (key.is_built() || image.architecture == architecture);
        let mut lists = self.list_images(holders);
        while let Some((from, images)) = lists.next().await {
            let copied = match images.map(|images| images.into_iter().find(is_wanted)) {
                Ok(Some(image)) => self.copy_image(key, &image.id, from, to).await,
                Ok(None) => continue,
                Err(error) => Err(error),
            };
            let Err(error) = copied else { return Ok(()) };
            failure = error;
        }
        Err(failure)
    }

    /// Copies an image from the Docker daemon of a node to its store.
    pub async fn save_image(&self, key: &ImageKey, node: NodeId) -> Result<(), Error> {
        let ExecChannels { input: _input, mut output } =
            self.open_image(node, ImageRequest::Save(key.clone()), None).await?;
        let saved = timeout(SAVE_TIMEOUT, self.next_message(node, &mut output)).await;
        saved.map_err(|_| stalled())?.map(drop)
    }

    /// Copies the layers that `to` lacks. `id` is the digest of the configuration, according to `from`.
    pub async fn copy_image(
        &self,
        key: &ImageKey,
        id: &proto::images::Digest,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), Error> {
        let owner = pool::Owner::Job(proto::ids::JobKey::new(&key.namespace, key.name()));
        let _permit = self.shared.image_relays.acquire(&owner, 1).await;

        let ExecChannels { input, output } =
            self.open_image(from, ImageRequest::Send(key.clone()), None).await?;
        let parts = futures::stream::try_unfold(output, |mut output| async move {
            Ok(self.next_message(from, &mut output).await?.map(|part| (part, output)))
        });

        let sender = ImageSender { parts: parts.boxed(), ask: |bytes| send(&input, bytes) };
        let request =
            ImageRequest::Receive { key: key.clone(), id: key.built_id().unwrap_or_else(|| id.clone()) };
        self.relay_image(sender, to, self.open_image(to, request, None).await?).await
    }

    pub async fn open_image(
        &self,
        node: NodeId,
        request: ImageRequest,
        requester: Option<v1::Requester>,
    ) -> Result<ExecChannels, Error> {
        let image = Some(encoding::encode(&request).into());
        self.open_exec(node, v1::OpenExec { image, requester, ..Default::default() }).await
    }

    /// Passes the messages of a transfer in both directions, until the node `to` has stored the image.
    pub async fn relay_image<F: Future<Output = ()>>(
        &self,
        mut sender: ImageSender<impl Stream<Item = Result<Bytes, Error>> + Unpin, impl Fn(Bytes) -> F>,
        to: NodeId,
        mut receiver: ExecChannels,
    ) -> Result<(), Error> {
        loop {
            let step = async {
                tokio::select! {
                    biased;
                    message = self.next_message(to, &mut receiver.output) => match message? {
                        Some(ask) => (sender.ask)(ask).await,
                        None => return Ok(true),
                    },
                    part = sender.parts.next() => {
                        let part = part.ok_or_else(|| Error::unavailable("the sender has disconnected"))??;
                        send(&receiver.input, part).await;
                    }
                }
                Ok::<_, Error>(false)
            };

            let is_stored = timeout(STALL_TIMEOUT, step).await.map_err(|_| stalled())??;
            if is_stored {
                return Ok(());
            }
        }
    }

    /// Returns an agent's next message, or `None` if its request has succeeded. Cancel safe.
    async fn next_message(
        &self,
        node: NodeId,
        output: &mut mpsc::Receiver<v1::ExecOutput>,
    ) -> Result<Option<Bytes>, Error> {
        let end = match output.recv().await.and_then(|output| output.kind) {
            Some(exec_output::Kind::Stdout(bytes)) => return Ok(Some(bytes)),
            Some(exec_output::Kind::End(end)) => end.kind,
            _ => None,
        };

        let (kind, message) = match end {
            Some(exec_end::Kind::Code(0)) => return Ok(None),
            Some(exec_end::Kind::NotStarted(failure)) => {
                (Kind::Refused, failure.error.unwrap_or_default().message)
            }
            _ => (Kind::Unavailable, "the agent has disconnected".to_owned()),
        };
        Err(Error::new(kind, format!("on {}: {message}", self.cluster().snapshot().node_name(node))))
    }
}

/// If the connection is gone, its output reports the cause.
async fn send(input: &Input, bytes: Bytes) {
    input.send(Ok(v1::ExecInput { kind: Some(exec_input::Kind::Stdin(bytes)) })).await.ok();
}

fn stalled() -> Error {
    Error::unavailable("the transfer has stalled")
}
