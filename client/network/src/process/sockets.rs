//! The listening sockets. A new process receives them from its predecessor, so that an upgrade refuses no connection.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use tokio::io::Interest;
use tokio::net::{TcpSocket, UnixStream};

use crate::control::{self, Request, Started};
use crate::dns;

/// The port to which the firewall redirects connections. It is fixed, so that the rules stay valid after a crash.
pub(super) const PROXY_PORT: u16 = 4654;

/// The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: u32 = 4096;

const MAX_SOCKETS: usize = 4;

#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) dns: dns::Sockets,
    pub(super) proxy: TcpListener,
    /// `None` in a cluster without TLS.
    pub(super) tunnel: Option<TcpListener>,
}

impl Sockets {
    /// Binds the sockets that `inherited` lacks. A `tunnel_port` of 0 means no tunnel.
    pub(super) fn complete(inherited: Option<Self>, tunnel_port: u16) -> Result<Self, Started> {
        let failed =
            |port, error: io::Error| Started::Failed(format!("cannot listen on TCP port {port}: {error}"));
        let mut sockets = match inherited {
            Some(sockets) => sockets,
            None => Self {
                dns: dns::bind().map_err(|error| Started::Failed(error.to_string()))?,
                proxy: listen((Ipv4Addr::UNSPECIFIED, PROXY_PORT).into())
                    .map_err(|it| failed(PROXY_PORT, it))?,
                tunnel: None,
            },
        };
        sockets
            .tunnel
            .take_if(|tunnel| !tunnel.local_addr().is_ok_and(|address| address.port() == tunnel_port));
        if sockets.tunnel.is_none() && tunnel_port != 0 {
            // The host may have no IPv6.
            let tunnel =
                listen((Ipv6Addr::UNSPECIFIED, tunnel_port).into()).or_else(|error| match error.kind() {
                    io::ErrorKind::AddrInUse => Err(error),
                    _ => listen((Ipv4Addr::UNSPECIFIED, tunnel_port).into()),
                });
            sockets.tunnel = Some(tunnel.map_err(|error| match error.kind() {
                io::ErrorKind::AddrInUse => Started::PortInUse,
                _ => failed(tunnel_port, error),
            })?);
        }
        Ok(sockets)
    }

    pub(super) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            dns: dns::Sockets { udp: self.dns.udp.try_clone()?, tcp: self.dns.tcp.try_clone()? },
            proxy: self.proxy.try_clone()?,
            tunnel: self.tunnel.as_ref().map(TcpListener::try_clone).transpose()?,
        })
    }

    /// Answers [`Request::ShareSockets`].
    pub(super) async fn share(self, successor: &UnixStream) -> io::Result<()> {
        let mut fds = vec![self.dns.udp.as_fd(), self.dns.tcp.as_fd(), self.proxy.as_fd()];
        fds.extend(self.tunnel.as_ref().map(TcpListener::as_fd));
        let send = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
            let mut rights = SendAncillaryBuffer::new(&mut space);
            rights.push(SendAncillaryMessage::ScmRights(&fds));
            Ok(rustix::net::sendmsg(successor, &[IoSlice::new(&[0])], &mut rights, SendFlags::NOSIGNAL)?)
        };
        successor.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    /// Requests the sockets of another network process. Fails if that process has retired.
    pub(super) async fn inherit(predecessor: &mut UnixStream) -> io::Result<Self> {
        control::send(predecessor, &Request::ShareSockets).await?;
        let receive = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
            let (mut rights, mut byte) = (RecvAncillaryBuffer::new(&mut space), [0]);
            let mut data = [IoSliceMut::new(&mut byte)];
            rustix::net::recvmsg(&*predecessor, &mut data, &mut rights, RecvFlags::CMSG_CLOEXEC)?;
            Ok(match rights.drain().next() {
                Some(RecvAncillaryMessage::ScmRights(fds)) => fds.collect::<Vec<OwnedFd>>(),
                _ => Vec::new(),
            })
        };
        let mut fds = predecessor.async_io(Interest::READABLE, receive).await?.into_iter();
        let mut next = || fds.next().ok_or(io::ErrorKind::UnexpectedEof);
        let dns = dns::Sockets { udp: next()?.into(), tcp: next()?.into() };
        Ok(Self { dns, proxy: next()?.into(), tunnel: next().ok().map(TcpListener::from) })
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}
