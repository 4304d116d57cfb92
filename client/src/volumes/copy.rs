//! The two ends of a move: the connection between the nodes, and the passes over all volumes.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use network::tunnel::{self, Answer, SETUP_TIMEOUT, Wire, within};
use pki::tls::PeerTls;
use proto::ids::NodeId;
use proto::model::Volume;
use proto::volumes::{Input, Pass, Progress, Reply, Ticket};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream};
use tokio::net::{TcpListener, UnixListener};

use super::mirror::{self, PassOptions, Sender, receive, send};
use super::place::Writers;
use super::tree::{Root, at};
use super::{Inputs, Work, unexpected_input};
use crate::drivers::docker::volume_data::VolumeLabels;

const BUFFER_BYTES: usize = 64 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Ends a copy whose receiver acknowledges nothing, in milliseconds. Keepalives cover only an idle connection.
const STALL_TIMEOUT_MS: u32 = 60_000;
/// The pause after a connection that was not the sender's.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Precedes the files of each volume in a pass.
#[derive(Serialize, Deserialize)]
struct Header {
    pass: Pass,
    /// A volume is missing if no task has mounted it yet.
    exists: bool,
    labels: VolumeLabels,
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A blocking connection to the other node.
struct Link<'w> {
    work: &'w Work,
    stream: BufStream<Box<dyn Stream>>,
}

impl Read for Link<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.work.wait(self.stream.read(buffer)).map_err(broken)?;
        if count == 0 {
            return Err(broken(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(count)
    }
}

impl Write for Link<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.work.wait(self.stream.write(bytes)).map_err(broken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.work.wait(self.stream.flush()).map_err(broken)
    }
}

impl Work {
    /// Runs each pass that the leader asks for.
    pub(super) fn send(&self, to: NodeId, port: u16, ticket: Ticket, mut input: Inputs) -> io::Result<()> {
        let mut link = self.link(self.wait(self.connect(to, port, ticket))?);
        let mut senders: Vec<Sender> = self.request.volumes.iter().map(|_| Sender::default()).collect();

        while let Some(message) = input.blocking_recv() {
            let Input::Pass(pass) = message else { return Err(unexpected_input()) };
            self.send_pass(pass, &mut senders, &mut link)?;
            self.reply(Reply::Progress(Progress::PassDone))?;
        }
        Ok(())
    }

    /// Sends each volume once. The last pass also compares the digests of both nodes. `senders` has one entry
    /// for each volume.
    fn send_pass(&self, pass: Pass, senders: &mut [Sender], link: &mut Link<'_>) -> io::Result<()> {
        let mut read_bytes = 0;
        let mut reported_at = Instant::now();
        let mut progress = |bytes: usize| {
            read_bytes += bytes as u64;
            if reported_at.elapsed() >= PROGRESS_INTERVAL {
                reported_at = Instant::now();
                // A full queue must not slow the copy down, and the next report replaces this one.
                self.output.try_send(Reply::Progress(Progress::Read(read_bytes))).ok();
            }
        };

        // The job itself runs until the last pass.
        let is_last = pass == Pass::Last;
        self.check_unused(if is_last { Writers::All } else { Writers::UnknownToServers })?;

        for (volume, sender) in self.request.volumes.iter().zip(senders) {
            let place = self.permitted_place(volume)?;
            let context = at(volume.source.name());
            let root = place.existing().map_err(&context)?;

            send(link, &Header { pass, exists: root.is_some(), labels: place.labels })?;
            link.flush()?;
            if let Some(root) = &root {
                let options = PassOptions { is_last, cancel: &self.cancel };
                sender.send(root, link, options, &mut progress).map_err(&context)?;
                link.flush()?;
            }

            let own_digest = self.digest(root.as_ref(), pass)?;
            let receiver_digest: Option<[u8; 32]> = receive(link)?;
            if own_digest != receiver_digest {
                let message =
                    "the copy differs from the source; another program may be writing to one of them";
                return Err(context(io::Error::other(message)));
            }
        }
        Ok(())
    }

    /// Receives passes until the operation is canceled.
    pub(super) fn receive(&self, ticket: Ticket) -> io::Result<()> {
        let mut link = self.link(self.wait(self.accept(ticket))?);
        for volume in self.request.volumes.iter().cycle() {
            self.receive_volume(volume, &mut link)?;
        }
        Ok(())
    }

    /// Receives one volume of one pass, and answers with its digest.
    fn receive_volume(&self, volume: &Volume, link: &mut Link<'_>) -> io::Result<()> {
        let Header { pass, exists, labels } = receive(link)?;
        let context = at(volume.source.name());
        self.check_unused(Writers::All)?;

        let root = if exists { Some(self.prepare(volume, &labels)?) } else { None };
        if let Some(root) = &root {
            if root.parent.find(&root.name)?.is_some() {
                root.inode()?.unmark()?;
                // Otherwise the last pass would wait for all earlier ones to reach the disk.
                root.inode()?.sync_file_system()?;
            }

            mirror::receive_tree(root, link, self.missing_grant().as_deref()).map_err(&context)?;
            if pass == Pass::Last {
                root.inode()?.sync_file_system()?;
            }
        } else if self.inspect(volume)?.has_data {
            return Err(context(io::Error::other("it has data here, but does not exist on the source")));
        }

        send(link, &self.digest(root.as_ref(), pass)?)?;
        link.flush()
    }

    /// Returns the hash of a volume's metadata that the nodes compare. Returns `None` for a missing volume,
    /// and before the last pass, when the source may still change.
    fn digest(&self, root: Option<&Root>, pass: Pass) -> io::Result<Option<[u8; 32]>> {
        match (root, pass) {
            (Some(root), Pass::Last) => mirror::digest(root, &self.cancel).map(Some),
            _ => Ok(None),
        }
    }

    fn link(&self, stream: Box<dyn Stream>) -> Link<'_> {
        Link { work: self, stream: BufStream::with_capacity(BUFFER_BYTES, BUFFER_BYTES, stream) }
    }

    fn tls(&self) -> io::Result<&PeerTls> {
        let message = "the agent has no certificate, so use `minijob volume export`, `restore` and `import`";
        self.node.tls.as_ref().ok_or_else(|| io::Error::other(message))
    }

    /// Opens a TLS connection to the receiving node, and sends the ticket's secret.
    async fn connect(&self, to: NodeId, port: u16, ticket: Ticket) -> io::Result<Box<dyn Stream>> {
        let peer = self.node.tasks.catalog.current().nodes().get(&to).cloned();
        let peer = peer.ok_or_else(|| io::Error::other("the agent does not know the other node yet"))?;

        let connect = async {
            let address = tokio::net::lookup_host((peer.address.as_str(), port)).await?.next();
            let mut stream =
                tunnel::open(self.tls()?, to, peer.key, address.ok_or(io::ErrorKind::NotFound)?).await?;
            rustix::net::sockopt::set_tcp_user_timeout(tunnel::Socket::tcp(&*stream), STALL_TIMEOUT_MS)?;

            let request = tunnel::Request::Transfer(ticket.id);
            within(SETUP_TIMEOUT, tunnel::request(&mut stream, &request)).await?.map_err(io::Error::other)?;
            tunnel::write(&mut stream, &ticket.secret).await?;
            Ok(stream as Box<dyn Stream>)
        };

        let context = at(format!("cannot reach {} at {} on TCP port {port}", peer.name, peer.address));
        connect.await.map_err(context)
    }

    /// Waits for the sender to connect. If the node runs the network process, that process forwards the
    /// connection from its tunnel port to a Unix socket, so the firewall needs no further open port.
    /// Otherwise the agent listens on a temporary TCP port.
    async fn accept(&self, ticket: Ticket) -> io::Result<Box<dyn Stream>> {
        let tls = self.tls()?;

        let names_port = self.settings.node.attributes.get(proto::model::NodeIdentity::NAMES_PORT);
        if let Some(port) = names_port.and_then(|port| port.parse().ok()) {
            let listener = UnixListener::bind(tunnel::transfer_socket(ticket.id))?;
            let next = async || Ok(Box::new(listener.accept().await?.0) as _);
            return self.await_secret(port, ticket, next).await;
        }

        // The IPv4 address is the fallback for a node without IPv6.
        let any = [(Ipv6Addr::UNSPECIFIED, 0).into(), (Ipv4Addr::UNSPECIFIED, 0).into()];
        let listener = TcpListener::bind::<&[std::net::SocketAddr]>(&any).await?;
        let next = async || {
            let (socket, _) = listener.accept().await?;
            tunnel::prepare(&socket)?;
            let (mut stream, _) = within(SETUP_TIMEOUT, tls.accept(Wire::accepted(socket))).await?;
            within(SETUP_TIMEOUT, tunnel::read::<tunnel::Request>(&mut stream)).await?;
            tunnel::write(&mut stream, &Answer::Ok(())).await?;
            Ok(Box::new(stream) as _)
        };
        self.await_secret(listener.local_addr()?.port(), ticket, next).await
    }

    /// Reports `port` to the leader, and returns the first connection from `next` that sends the ticket's secret.
    async fn await_secret(
        &self,
        port: u16,
        ticket: Ticket,
        next: impl AsyncFn() -> io::Result<Box<dyn Stream>>,
    ) -> io::Result<Box<dyn Stream>> {
        self.output.send(Reply::Port(port)).await.map_err(io::Error::other)?;

        loop {
            // Anyone can connect, so a failed connection must not end the move.
            if let Ok(mut stream) = next().await
                && within(SETUP_TIMEOUT, tunnel::read(&mut stream)).await.ok() == Some(ticket.secret)
            {
                return Ok(stream);
            }
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
        }
    }
}

/// Gives an error the kind that the leader sees as an interruption.
fn broken(error: io::Error) -> io::Error {
    let message = format!("the connection between the nodes broke: {error}");
    io::Error::new(io::ErrorKind::ConnectionAborted, message)
}
