//! The two ends of a move: the connection between the nodes, and the passes over all volumes.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use network::tunnel::{self, Answer, SETUP_TIMEOUT, Wire, within};
use pki::tls::PeerTls;
use proto::ids::NodeId;
use proto::volumes::{Input, Pass, Progress, Reply, Ticket};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufStream};
use tokio::net::{TcpListener, UnixListener};

use super::mirror::{self, Sender, receive, send};
use super::tree::{Root, at};
use super::{Inputs, Work, unexpected_input};
use crate::drivers::docker::volume_data::VolumeLabels;

const BUFFER_BYTES: usize = 64 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// Ends a copy whose receiver acknowledges nothing, in milliseconds. Keepalives cover only an idle connection.
const STALL_TIMEOUT_MS: u32 = 60_000;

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
struct Link<'w>(&'w Work, BufStream<Box<dyn Stream>>);

impl Read for Link<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.wait(self.1.read(buffer)).map_err(broken)?;
        if count == 0 { Err(broken(io::ErrorKind::UnexpectedEof.into())) } else { Ok(count) }
    }
}

impl Write for Link<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.wait(self.1.write(bytes)).map_err(broken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.wait(self.1.flush()).map_err(broken)
    }
}

impl Work {
    pub(super) fn send(
        &self,
        (to, port): (NodeId, u16),
        ticket: Ticket,
        mut input: Inputs,
    ) -> io::Result<()> {
        let mut link = self.link(self.wait(self.connect(to, port, ticket))?);
        let mut senders: Vec<_> =
            self.request.volumes.iter().map(|volume| (volume, Sender::default())).collect();
        while let Some(message) = input.blocking_recv() {
            let Input::Pass(pass) = message else { return Err(unexpected_input()) };
            let (is_last, mut read, mut reported) = (pass == Pass::Last, 0, Instant::now());
            let mut progress = |bytes: usize| {
                read += bytes as u64;
                if reported.elapsed() >= PROGRESS_INTERVAL {
                    reported = Instant::now();
                    self.output.try_send(Reply::Progress(Progress::Read(read))).ok();
                }
            };
            self.check_unused(is_last)?;
            for (volume, sender) in &mut senders {
                let (place, context) = (self.locate(volume)?, at(volume.source.name()));
                let root = place.existing().map_err(&context)?;
                send(&mut link, &Header { pass, exists: root.is_some(), labels: place.labels })?;
                link.flush()?;
                if let Some(root) = &root {
                    sender.send(root, &mut link, (is_last, &self.cancel), &mut progress).map_err(&context)?;
                    link.flush()?;
                }
                if self.digest(root.as_ref(), pass)? != receive(&mut link)? {
                    let message =
                        "the copy differs from the source; another program may be writing to one of them";
                    return Err(context(io::Error::other(message)));
                }
            }
            self.reply(Reply::Progress(Progress::PassDone))?;
        }
        Ok(())
    }

    /// Receives passes until the operation is canceled.
    pub(super) fn receive(&self, ticket: Ticket) -> io::Result<()> {
        let mut link = self.link(self.wait(self.accept(ticket))?);
        for volume in self.request.volumes.iter().cycle() {
            let (Header { pass, exists, labels }, context) = (receive(&mut link)?, at(volume.source.name()));
            self.check_unused(true)?;
            let root = exists.then(|| self.prepare(volume, &labels)).transpose()?;
            if let Some(root) = &root {
                if root.parent.find(&root.name)?.is_some() {
                    root.inode()?.unmark()?;
                    // Otherwise the last pass would wait for all earlier ones to reach the disk.
                    root.inode()?.sync_file_system()?;
                }
                mirror::receive_tree(root, &mut link, self.missing_grant().as_deref()).map_err(&context)?;
                if pass == Pass::Last {
                    root.inode()?.sync_file_system()?;
                }
            } else if self.inspect(volume)?.has_data {
                return Err(context(io::Error::other("it has data here, but does not exist on the source")));
            }
            send(&mut link, &self.digest(root.as_ref(), pass)?)?;
            link.flush()?;
        }
        Ok(())
    }

    fn digest(&self, root: Option<&Root>, pass: Pass) -> io::Result<Option<[u8; 32]>> {
        root.filter(|_| pass == Pass::Last).map(|root| mirror::digest(root, &self.cancel)).transpose()
    }

    fn link(&self, stream: Box<dyn Stream>) -> Link<'_> {
        Link(self, BufStream::with_capacity(BUFFER_BYTES, BUFFER_BYTES, stream))
    }

    fn tls(&self) -> io::Result<&PeerTls> {
        let message = "the agent has no certificate, so use `minijob volume export`, `restore` and `import`";
        self.node.tls.as_ref().ok_or_else(|| io::Error::other(message))
    }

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

    /// Waits for the sender. The network process passes its connection on, so that no further port must be open. A node
    /// without that process listens on a port of its own.
    async fn accept(&self, ticket: Ticket) -> io::Result<Box<dyn Stream>> {
        let tls = self.tls()?;
        let names_port = self.settings.node.attributes.get(proto::model::NodeIdentity::NAMES_PORT);
        if let Some(port) = names_port.and_then(|it| it.parse().ok()) {
            let listener = UnixListener::bind(tunnel::transfer_socket(ticket.id))?;
            let next = async || Ok(Box::new(listener.accept().await?.0) as _);
            return self.await_secret(port, ticket, next).await;
        }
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

    async fn await_secret(
        &self,
        port: u16,
        ticket: Ticket,
        next: impl AsyncFn() -> io::Result<Box<dyn Stream>>,
    ) -> io::Result<Box<dyn Stream>> {
        self.output.send(Reply::Port(port)).await.map_err(io::Error::other)?;
        loop {
            if let Ok(mut stream) = next().await
                && within(SETUP_TIMEOUT, tunnel::read(&mut stream)).await.ok() == Some(ticket.secret)
            {
                return Ok(stream);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn broken(error: io::Error) -> io::Error {
    let message = format!("the connection between the nodes broke: {error}");
    io::Error::new(io::ErrorKind::ConnectionAborted, message)
}
