//! The name server of tasks. It responds only to requests that the firewall rules have redirected to it.

pub mod message;
mod resolver;
mod upstream;

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::libc::in_pktinfo;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

use self::message::Request;
use self::resolver::Resolver;
use self::upstream::{read_frame, write_frame};
use crate::callers::{Flow, Origin, Protocol};
use crate::peers::Peers;
use crate::tables::Tables;
use crate::tick;

/// The port is fixed, so that only one agent in a network namespace can bind it and manage the firewall rules.
pub const PORT: u16 = 4653;

/// The destination of a process's queries to an IPv6 name server. Containers always use IPv4.
const IPV6_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V6(Ipv6Addr::LOCALHOST), PORT);

const MAX_DATAGRAM_BYTES: usize = 4096;
/// How long a TCP client may take to send a request, or to read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a zone transfer may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after an error such as a lack of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct Sockets {
    pub udp: std::net::UdpSocket,
    pub tcp: std::net::TcpListener,
}

/// # Errors
/// If another agent or program in this network namespace has the port.
pub fn bind() -> io::Result<Sockets> {
    let address = (Ipv4Addr::UNSPECIFIED, PORT);
    let explain = |error: io::Error| {
        let hint = "if another agent runs on this host, set `names: false` for one of them";
        let message = format!("cannot listen for DNS requests on port {PORT}: {error}; {hint}");
        io::Error::new(error.kind(), message)
    };
    let udp = std::net::UdpSocket::bind(address).map_err(explain)?;
    setsockopt(&udp, sockopt::Ipv4PacketInfo, &true)?;

    Ok(Sockets { udp, tcp: std::net::TcpListener::bind(address).map_err(explain)? })
}

/// Serves requests until the future is dropped. The requests in progress then continue.
///
/// # Errors
/// If the sockets cannot be registered with the runtime.
pub async fn serve(tables: Arc<Tables>, peers: Arc<Peers>, Sockets { udp, tcp }: Sockets) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let udp = Arc::new(UdpSocket::from_std(udp)?);
    let tcp = TcpListener::from_std(tcp)?;

    let resolver = Arc::new(Resolver::new(tables, peers));
    let refresh = async {
        loop {
            tick::wait(REFRESH_INTERVAL).await;
            resolver.refresh();
        }
    };
    let (never, ..): (!, _, _, _) =
        tokio::join!(refresh, serve_udp(&resolver, &udp), serve_tcp(&resolver, &tcp), serve_ipv6(&resolver));
    never
}

async fn serve_ipv6(resolver: &Arc<Resolver>) {
    match bind_ipv6() {
        Ok((udp, tcp)) => tokio::join!(serve_ipv6_udp(resolver, Arc::new(udp)), serve_tcp(resolver, &tcp)).0,
        Err(error) => tracing::info!(%error, "cannot answer DNS requests over IPv6"),
    }
}

/// A host may lack IPv6, so these sockets are not handed over. A successor shares their port instead.
fn bind_ipv6() -> io::Result<(UdpSocket, TcpListener)> {
    use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

    let bind = |kind| {
        let socket =
            net::socket_with(AddressFamily::INET6, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        net::sockopt::set_socket_reuseport(&socket, true)?;
        net::bind(&socket, &IPV6_ADDRESS).map(|()| socket)
    };
    let tcp = bind(SocketType::STREAM)?;
    net::listen(&tcp, nix::libc::SOMAXCONN)?;
    Ok((UdpSocket::from_std(bind(SocketType::DGRAM)?.into())?, TcpListener::from_std(tcp.into())?))
}

async fn serve_ipv6_udp(resolver: &Arc<Resolver>, socket: Arc<UdpSocket>) {
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let Ok((length, peer)) = socket.recv_from(&mut buffer).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };

        // The socket must close with this loop, or it would keep getting a share of its successor's requests.
        let socket = Arc::downgrade(&socket);
        answer(resolver, peer, IPV6_ADDRESS, &buffer[..length], move |response| {
            socket.upgrade().ok_or(io::ErrorKind::NotConnected)?.try_send_to(response, peer)
        });
    }
}

/// Responds to a datagram in the background, if it was redirected and its sender is within its limits.
fn answer(
    resolver: &Arc<Resolver>,
    peer: SocketAddr,
    local: SocketAddr,
    request: &[u8],
    send: impl FnOnce(&[u8]) -> io::Result<usize> + Send + 'static,
) {
    let Some(flow) = Flow::find(Protocol::Udp, peer, local) else { return };
    let Some(permit) = resolver.admit(flow) else { return };

    let (resolver, request) = (resolver.clone(), request.to_vec());
    tokio::spawn(async move {
        let _permit = permit;
        let Some(response) = resolver.respond(Protocol::Udp, flow, &request).await else { return };
        if let Err(error) = send(&response) {
            tracing::debug!(%peer, %error, "cannot send a DNS response");
        }
    });
}

async fn serve_udp(resolver: &Arc<Resolver>, socket: &Arc<UdpSocket>) {
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        let received = socket.async_io(Interest::READABLE, || receive(socket, &mut buffer)).await;
        let Ok((length, peer, info)) = received else {
            sleep(RETRY_DELAY).await;
            continue;
        };

        let local = (Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)), PORT).into();
        let socket = socket.clone();
        answer(resolver, (peer.ip(), peer.port()).into(), local, &buffer[..length], move |response| {
            // The kernel reverses the redirect only if the response comes from the address that received the request.
            let info = in_pktinfo { ipi_ifindex: 0, ipi_spec_dst: info.ipi_addr, ..info };
            let data = [IoSlice::new(response)];
            let source = [ControlMessage::Ipv4PacketInfo(&info)];
            Ok(sendmsg(socket.as_raw_fd(), &data, &source, MsgFlags::empty(), Some(&peer))?)
        });
    }
}

/// Returns the length of a datagram, its sender, and the local address that received it.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, SockaddrIn, in_pktinfo)> {
    let mut data = [IoSliceMut::new(buffer)];
    let mut control = nix::cmsg_space!(in_pktinfo);
    let message = recvmsg(socket.as_raw_fd(), &mut data, Some(&mut control), MsgFlags::empty())?;
    match (message.address, message.cmsgs()?.next()) {
        (Some(peer), Some(ControlMessageOwned::Ipv4PacketInfo(info))) => Ok((message.bytes, peer, info)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

async fn serve_tcp(resolver: &Arc<Resolver>, listener: &TcpListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        let Some(flow) = Flow::of_stream(&stream) else { continue };
        let Some(permit) = resolver.admit(flow) else { continue };

        let resolver = resolver.clone();
        tokio::spawn(async move {
            let _permit = permit;
            if let Err(error) = serve_connection(&resolver, flow, stream).await {
                tracing::trace!(%error, "DNS connection ended");
            }
        });
    }
}

async fn serve_connection(resolver: &Resolver, flow: Flow, mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let request = timeout(CLIENT_TIMEOUT, read_frame(&mut stream)).await??;

        // A process could reach its name server without this one, so its zone transfers pass through.
        let is_process = matches!(flow.origin, Origin::Host(_));
        if is_process && Request::parse(&request).is_some_and(|parsed| !parsed.is_lookup()) {
            let mut server = timeout(CLIENT_TIMEOUT, TcpStream::connect(flow.destination)).await??;
            timeout(CLIENT_TIMEOUT, write_frame(&mut server, &request)).await??;
            timeout(TRANSFER_TIMEOUT, tokio::io::copy_bidirectional(&mut stream, &mut server)).await??;
            return Ok(());
        }

        let Some(response) = resolver.respond(Protocol::Tcp, flow, &request).await else { return Ok(()) };
        timeout(CLIENT_TIMEOUT, write_frame(&mut stream, &response)).await??;
    }
}
