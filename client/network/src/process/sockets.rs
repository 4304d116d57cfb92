//! The listening sockets. A new process receives them from its predecessor, so that an upgrade refuses no connection.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use proto::model::Route;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags,
};
use tokio::io::Interest;
use tokio::net::{TcpSocket, UnixStream};

use crate::control::{self, IngressAddresses, Request, Settings, Started};
use crate::dns;

/// The port to which the firewall redirects connections. It is fixed, so that the rules stay valid after a crash.
pub(super) const PROXY_PORT: u16 = 4654;

/// The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: u32 = 4096;

/// An ingress process has the most: HTTP, HTTPS and the TCP routes. The kernel passes up to 253 in one message.
const MAX_SOCKETS: usize = 2 + Route::MAX_TCP_ROUTES;

/// `tunnel` is `None` in a cluster without TLS.
#[derive(Debug)]
pub(super) enum Sockets {
    Names { dns: dns::Sockets, proxy: TcpListener, tunnel: Option<TcpListener> },
    Ingress { http: TcpListener, https: Option<TcpListener>, tcp: Vec<TcpListener> },
}

impl Sockets {
    /// Binds the sockets that `inherited` lacks. It is empty, or the [`Self::descriptors`] of a predecessor.
    pub(super) fn complete(inherited: Vec<OwnedFd>, settings: &Settings) -> Result<Self, Started> {
        if let Some(addresses) = settings.ingress {
            return Self::complete_ingress(inherited, addresses, &settings.tcp_ports);
        }

        let mut inherited = inherited.into_iter();
        let dns = match inherited.next().zip(inherited.next()) {
            Some((udp, tcp)) => dns::Sockets { udp: udp.into(), tcp: tcp.into() },
            None => dns::bind().map_err(|error| Started::Failed(error.to_string()))?,
        };
        let proxy = listener(inherited.next(), (Ipv4Addr::UNSPECIFIED, PROXY_PORT).into())?;
        let tunnel = match settings.port {
            0 => None,
            port => Some(listener(inherited.next(), (Ipv6Addr::UNSPECIFIED, port).into())?),
        };
        Ok(Self::Names { dns, proxy, tunnel })
    }

    fn complete_ingress(
        inherited: Vec<OwnedFd>,
        IngressAddresses { http, https }: IngressAddresses,
        tcp_ports: &BTreeSet<u16>,
    ) -> Result<Self, Started> {
        let with_port = |socket: TcpListener| Some((socket.local_addr().ok()?.port(), socket.into()));
        let mut by_port: BTreeMap<u16, OwnedFd> =
            inherited.into_iter().map(TcpListener::from).filter_map(with_port).collect();
        let mut open = |address: SocketAddr| listener(by_port.remove(&address.port()), address);

        let tcp = tcp_ports.iter().map(|port| open((http.ip(), *port).into())).collect::<Result<_, _>>()?;
        Ok(Self::Ingress { http: open(http)?, https: https.map(open).transpose()?, tcp })
    }

    /// Returns duplicates of the sockets, for a successor. [`Self::complete`] relies on the order of those for names.
    pub(super) fn descriptors(&self) -> io::Result<Arc<[OwnedFd]>> {
        let (required, optional) = match self {
            Self::Names { dns, proxy, tunnel } => {
                (vec![dns.udp.as_fd(), dns.tcp.as_fd(), proxy.as_fd()], tunnel)
            }
            Self::Ingress { http, https, tcp } => {
                (tcp.iter().chain([http]).map(TcpListener::as_fd).collect(), https)
            }
        };
        let sockets = required.into_iter().chain(optional.as_ref().map(TcpListener::as_fd));
        sockets.map(|socket| socket.try_clone_to_owned()).collect()
    }
}

/// Answers [`Request::ShareSockets`].
pub(super) async fn share(descriptors: Arc<[OwnedFd]>, successor: &UnixStream) -> io::Result<()> {
    let fds: Vec<_> = descriptors.iter().map(OwnedFd::as_fd).collect();
    let send = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&fds));
        // Descriptors can only be sent together with at least one byte of data.
        Ok(rustix::net::sendmsg(successor, &[IoSlice::new(&[0])], &mut rights, SendFlags::NOSIGNAL)?)
    };
    successor.async_io(Interest::WRITABLE, send).await.map(drop)
}

/// Requests the sockets of another process. Fails if that process has retired.
pub(super) async fn inherit(predecessor: &mut UnixStream) -> io::Result<Vec<OwnedFd>> {
    control::send(predecessor, &Request::ShareSockets).await?;

    let receive = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_SOCKETS))];
        let mut rights = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let mut data = [IoSliceMut::new(&mut byte)];
        rustix::net::recvmsg(&*predecessor, &mut data, &mut rights, RecvFlags::CMSG_CLOEXEC)?;
        Ok(match rights.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(fds)) => fds.collect::<Vec<OwnedFd>>(),
            _ => Vec::new(),
        })
    };

    let fds = predecessor.async_io(Interest::READABLE, receive).await?;
    if fds.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(fds) }
}

/// Finds out whether a new process could listen on an address.
///
/// # Errors
/// What that process would report.
pub fn try_port(address: SocketAddr) -> Result<(), Started> {
    listener(None, address).map(drop)
}

/// Returns `inherited` if it has this address, and otherwise a new socket. On a host without IPv6, `[::]` is `0.0.0.0`.
fn listener(inherited: Option<OwnedFd>, address: SocketAddr) -> Result<TcpListener, Started> {
    let fallback =
        (address.ip() == Ipv6Addr::UNSPECIFIED).then(|| (Ipv4Addr::UNSPECIFIED, address.port()).into());
    let fits =
        |socket: &TcpListener| socket.local_addr().is_ok_and(|own| own == address || Some(own) == fallback);

    let bound = match inherited.map(TcpListener::from) {
        Some(socket) if fits(&socket) => Ok(socket),
        unfit => {
            // The old socket may have the same port on another address.
            drop(unfit);
            listen(address)
        }
    };
    let bound = bound.or_else(|error| match fallback {
        Some(fallback) if error.kind() != io::ErrorKind::AddrInUse => listen(fallback),
        _ => Err(error),
    });

    bound.map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Started::PortInUse(address.port()),
        _ => Started::Failed(format!("cannot listen on TCP port {}: {error}", address.port())),
    })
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
