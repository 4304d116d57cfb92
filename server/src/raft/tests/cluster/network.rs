//! Connections with injectable faults: partitions, delayed responses and limited bandwidth.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tonic::transport::Channel;
use tower::service_fn;

use crate::raft::{BadAddress, Dial, Purpose, endpoint};

/// Maximum bytes per write on a rate-limited link.
const THROTTLED_WRITE_BYTES: usize = 8 << 10;

/// The fault settings for connections from one server to another.
#[derive(Debug)]
pub(super) struct FaultyLink {
    pub(super) is_cut: AtomicBool,
    /// Whether responses are held back.
    pub(super) holds_responses: AtomicBool,
    /// Like `holds_responses`, but quorum checks still get their responses.
    pub(super) holds_acks: AtomicBool,
    /// Rate limit of the log connection in bytes per second, or 0 for none.
    pub(super) log_rate: AtomicU64,
    /// The same limit for the heartbeat connection.
    pub(super) heartbeat_rate: AtomicU64,
    /// Bytes sent over the snapshot connection.
    pub(super) snapshot_bytes: AtomicU64,
    /// The snapshot connection breaks once, when `snapshot_bytes` reaches this value.
    pub(super) breaks_at: AtomicU64,
}

impl Default for FaultyLink {
    fn default() -> Self {
        Self {
            is_cut: AtomicBool::default(),
            holds_responses: AtomicBool::default(),
            holds_acks: AtomicBool::default(),
            log_rate: AtomicU64::default(),
            heartbeat_rate: AtomicU64::default(),
            snapshot_bytes: AtomicU64::default(),
            breaks_at: AtomicU64::new(u64::MAX),
        }
    }
}

impl FaultyLink {
    fn check(&self) -> io::Result<()> {
        if self.is_cut.load(SeqCst) { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }
}

type Pairs = BTreeMap<(u64, u64), Arc<FaultyLink>>;

/// The links between all test servers. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct TestNetwork {
    links: Arc<Mutex<Pairs>>,
    ids: Arc<Mutex<BTreeMap<SocketAddr, u64>>>,
}

impl TestNetwork {
    pub(super) fn register(&self, id: u64, addr: SocketAddr) {
        self.ids.lock().unwrap().insert(addr, id);
    }

    pub(super) fn link(&self, from: u64, to: u64) -> Arc<FaultyLink> {
        self.links.lock().unwrap().entry((from, to)).or_default().clone()
    }

    /// Cuts or restores both directions between two servers.
    pub(super) fn set_cut(&self, one: u64, other: u64, is_cut: bool) {
        for link in [self.link(one, other), self.link(other, one)] {
            link.is_cut.store(is_cut, SeqCst);
        }
    }

    pub(super) fn dialer(&self, own: u64) -> Arc<dyn Dial> {
        Arc::new(Dialer { own, network: self.clone() })
    }
}

#[derive(Debug)]
struct Dialer {
    own: u64,
    network: TestNetwork,
}

impl Dial for Dialer {
    fn dial(&self, addr: &str, purpose: Purpose) -> Result<Channel, BadAddress> {
        let socket_addr: SocketAddr = addr.parse().unwrap();
        let id = self.network.ids.lock().unwrap()[&socket_addr];
        let link = self.network.link(self.own, id);
        let connector = service_fn(move |_| {
            let link = link.clone();
            async move {
                link.check()?;
                let stream = TcpStream::connect(socket_addr).await?;
                Ok::<_, io::Error>(TokioIo::new(FaultyStream {
                    stream,
                    link,
                    purpose,
                    pause: Box::pin(sleep(Duration::ZERO)),
                }))
            }
        });
        Ok(endpoint(addr)?.connect_with_connector_lazy(connector))
    }
}

/// A TCP stream that applies the faults of its link.
struct FaultyStream {
    stream: TcpStream,
    link: Arc<FaultyLink>,
    purpose: Purpose,
    /// The timer for rate limiting and for polling held responses.
    pause: Pin<Box<Sleep>>,
}

impl AsyncRead for FaultyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.link.check()?;
        let carries_acks = matches!(self.purpose, Purpose::Log | Purpose::Heartbeats);
        while self.link.holds_responses.load(SeqCst) || (carries_acks && self.link.holds_acks.load(SeqCst)) {
            ready!(self.pause.as_mut().poll(context));
            self.pause.as_mut().reset(Instant::now() + Duration::from_millis(1));
        }
        Pin::new(&mut self.stream).poll_read(context, out)
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.link.check()?;
        if self.purpose == Purpose::Snapshots {
            let breaks_at = self.link.breaks_at.load(SeqCst);
            if self.link.snapshot_bytes.load(SeqCst) >= breaks_at {
                self.link.breaks_at.store(u64::MAX, SeqCst);
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
        }
        let rate = match self.purpose {
            Purpose::Log => self.link.log_rate.load(SeqCst),
            Purpose::Heartbeats => self.link.heartbeat_rate.load(SeqCst),
            Purpose::Snapshots | Purpose::Calls => 0,
        };
        if rate > 0 {
            ready!(self.pause.as_mut().poll(context));
        }
        let bytes = if rate > 0 { &bytes[..bytes.len().min(THROTTLED_WRITE_BYTES)] } else { bytes };
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let (Poll::Ready(Ok(count)), true) = (&written, rate > 0) {
            let send_time = Duration::from_secs_f64(*count as f64 / rate as f64);
            self.pause.as_mut().reset(Instant::now() + send_time);
        }
        if let (Poll::Ready(Ok(count)), Purpose::Snapshots) = (&written, self.purpose) {
            self.link.snapshot_bytes.fetch_add(*count as u64, SeqCst);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
