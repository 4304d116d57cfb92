//! The gRPC service for agents. A streaming call returns immediately and spawns a task that serves the stream.

use std::time::Duration;

use pki::tls::Peer;
use proto::ids::NodeId;
use proto::images::ImageKey;
use proto::wire::v1;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument as _;

use super::{Hub, exec, logs, session};

/// Maximum queued messages per agent. A slower agent is disconnected and gets the complete set when it
/// reconnects.
const SESSION_MESSAGES_QUEUED: usize = 128;

/// Time for an agent to close the connection of a command that has ended or lost its caller.
const EXEC_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// An extension of a request. Canceling the token closes the request's connection.
#[derive(Clone, Debug)]
pub struct CloseConnection(pub CancellationToken);

pub struct Service {
    pub(super) hub: Hub,
}

#[tonic::async_trait]
impl v1::agent_server::Agent for Service {
    type SessionStream = ReceiverStream<Result<v1::ServerMessage, Status>>;
    type LogsStream = ReceiverStream<Result<v1::LogsDown, Status>>;
    type ExecStream = ReceiverStream<Result<v1::ExecInput, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (out, messages) = mpsc::channel(SESSION_MESSAGES_QUEUED);
        let certified = request.extensions().get::<Peer>().and_then(|peer| peer.identity.clone());
        let source = request.remote_addr().map(|addr| addr.ip());
        let session = session::run(self.hub.clone(), certified, source, request.into_inner(), out);
        // The registration records the node's name.
        let span = tracing::error_span!("session", node = tracing::field::Empty);
        tokio::spawn(proto::panic::contain_future(session).instrument(span));
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn logs(
        &self,
        request: Request<Streaming<v1::LogsUp>>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let hub = self.hub.clone();
        // The only message on this stream is a final error.
        let (end, down) = mpsc::channel(1);
        tokio::spawn(async move {
            let served = tokio::select! {
                served = logs::serve(&hub.shared.log_conns, request.into_inner()) => served,
                () = hub.shared.closing.cancelled() => Err(Status::unavailable("the server is stopping")),
            };
            if let Err(status) = served {
                end.try_send(Err(status)).ok();
            }
        });
        Ok(Response::new(ReceiverStream::new(down)))
    }

    async fn fetch_image(
        &self,
        request: Request<v1::FetchImageRequest>,
    ) -> Result<Response<v1::Done>, Status> {
        let certified = request.extensions().get::<Peer>().and_then(|peer| peer.identity.as_ref());
        let node = NodeId(certified.map_or(request.get_ref().node, |certified| certified.member.id));

        let v1::FetchImageRequest { namespace, reference, architecture, .. } = request.into_inner();
        self.hub.fetch_image(node, &ImageKey { namespace, reference }, &architecture).await?;
        Ok(Response::new(v1::Done {}))
    }

    async fn exec(
        &self,
        request: Request<Streaming<v1::ExecUp>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        let connection = request.extensions().get::<CloseConnection>().cloned();
        let mut up = request.into_inner();
        let exec::ExecAgentSide { output, input } = exec::admit(&self.hub.shared.exec_conns, &mut up).await?;
        let hub = self.hub.clone();
        tokio::spawn(async move {
            // If the server stops, the output closes without an exit message.
            tokio::select! {
                () = exec::forward_output(up, output) => {}
                () = hub.shared.closing.cancelled() => return,
            }

            // The end of the stream waits behind any input that the command has not read, but a closed connection
            // reaches the agent at once.
            if let Some(CloseConnection(token)) = connection {
                tokio::time::sleep(EXEC_CLOSE_TIMEOUT).await;
                token.cancel();
            }
        });
        Ok(Response::new(ReceiverStream::new(input)))
    }
}
