//! The TCP sockets of the proxy: their options, and the layer below TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::{SETUP_TIMEOUT, Stream, within};

/// The size of one read during a bulk transfer.
pub const CHUNK: usize = 64 << 10;
/// Keepalives hold the state of firewalls, and find a peer that has vanished. Unlike `TCP_USER_TIMEOUT`, they never end
/// a connection whose reader is slow.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// One side of a proxied connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {
    fn tcp(&self) -> &TcpStream;

    /// Returns whether the other end must close the TCP connection first.
    fn closes_last(&self) -> bool {
        false
    }

    /// Returns whether the other end is known to have closed its socket. Call it only after its stream has ended.
    fn is_closed(&self) -> bool {
        false
    }
}

impl Socket for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl Socket for Stream {
    fn tcp(&self) -> &TcpStream {
        &self.get_ref().0.tcp
    }

    fn closes_last(&self) -> bool {
        self.get_ref().0.is_dialed
    }

    fn is_closed(&self) -> bool {
        !self.closes_last() && matches!(self.tcp().try_read(&mut [0]), Ok(0))
    }
}

/// Sets the options of a new socket. From now on, closing it sends a reset, even if this process is killed. Only a
/// relay that has forwarded both streams completely undoes that.
pub fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_zero_linger()?;
    socket.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, KEEPALIVE_PROBES)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

/// Connects and calls [`prepare`].
///
/// # Errors
/// Fails if the connect fails or takes longer than [`SETUP_TIMEOUT`].
pub async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = within(SETUP_TIMEOUT, TcpStream::connect(address)).await?;
    prepare(&socket)?;
    Ok(socket)
}

/// The TCP connection below TLS. The TLS library reads only 4 KiB at a time, so this layer reads ahead during a bulk
/// transfer. An idle connection holds no buffer.
#[derive(Debug)]
pub struct Wire {
    tcp: TcpStream,
    /// The dialing side ends its stream only in TLS. The accepting side then gets the `TIME_WAIT` state, which uses up
    /// no local port there.
    is_dialed: bool,
    /// Whether the last read filled its buffer.
    is_bulk: bool,
    /// The bytes that were read ahead. The first `consumed` of them have been returned.
    ahead: Vec<u8>,
    consumed: usize,
}

impl Wire {
    #[must_use]
    pub const fn accepted(tcp: TcpStream) -> Self {
        Self { tcp, is_dialed: false, is_bulk: false, ahead: Vec::new(), consumed: 0 }
    }

    pub(super) fn dialed(tcp: TcpStream) -> Self {
        Self { is_dialed: true, ..Self::accepted(tcp) }
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.ahead.is_empty() {
            if !this.is_bulk {
                ready!(Pin::new(&mut this.tcp).poll_read(context, to))?;
                this.is_bulk = to.remaining() == 0;
                return Poll::Ready(Ok(()));
            }

            let mut ahead = Vec::with_capacity(CHUNK);
            let count = ready!(pin!(this.tcp.read_buf(&mut ahead)).poll(context))?;
            this.ahead = ahead;
            this.is_bulk = count >= to.remaining();
        }

        let rest = &this.ahead[this.consumed..];
        let count = rest.len().min(to.remaining());
        to.put_slice(&rest[..count]);
        this.consumed += count;
        if this.consumed == this.ahead.len() {
            // Unlike `clear`, this frees the buffer.
            this.ahead = Vec::new();
            this.consumed = 0;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_dialed { Poll::Ready(Ok(())) } else { Pin::new(&mut self.tcp).poll_shutdown(context) }
    }
}
