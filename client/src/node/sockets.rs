//! Tests whether a host port is free, and finds the program that listens on it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use procfs::net::{TcpNetEntry, TcpState};
use procfs::process::{FDTarget, Process};
use proto::model::Protocol;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// Time limit of the search for a socket's process, which reads the file descriptors of all processes.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether no TCP or UDP socket has the port on any address, not even a closed connection.
#[must_use]
pub fn is_unused(port: u16) -> bool {
    is_free_everywhere(port, false)
}

/// Like [`is_unused`], but ignores the closed connections of a server that set `SO_REUSEADDR`. They do not
/// prevent that server from binding the port again.
#[must_use]
pub fn can_rebind(port: u16) -> bool {
    is_free_everywhere(port, true)
}

/// A wildcard address conflicts with every address of its family. Other errors, such as disabled IPv6, do not
/// mean that the port is in use.
fn is_free_everywhere(port: u16, reuse: bool) -> bool {
    let is_free = |ip: IpAddr, kind| bind((ip, port).into(), kind, reuse) != Err(Errno::ADDRINUSE);
    [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
        .into_iter()
        .all(|ip| is_free(ip, SocketType::STREAM) && is_free(ip, SocketType::DGRAM))
}

/// Binds a socket and closes it. It never listens, so it cannot accept a connection.
fn bind(address: SocketAddr, kind: SocketType, reuse: bool) -> Result<(), Errno> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    // With UDP, the option would share the port with a running program.
    sockopt::set_socket_reuseaddr(&socket, reuse && kind == SocketType::STREAM)?;
    rustix::net::bind(&socket, &address)
}

/// A socket that receives the traffic to a port.
#[derive(Debug)]
pub struct Listener {
    /// `None` if `/proc/net` cannot be read.
    inode: Option<u64>,
}

/// Returns the socket that receives the traffic to `port` at `address`. Without an address that the host has,
/// 127.0.0.1 is used, which still finds listeners on all addresses.
///
/// Sockets on other addresses or of another protocol do not count, because a task can run beside them, as a DNS
/// server does beside systemd-resolved. Connections do not count either.
#[must_use]
pub fn listener(address: Option<IpAddr>, port: u16, protocol: Protocol) -> Option<Listener> {
    let is_local = |ip: &IpAddr| bind((*ip, 0).into(), SocketType::DGRAM, false).is_ok();
    let ip = address.filter(is_local).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let find = |kind| {
        // The socket tables are slow to read, but they also tell a privileged port from one that is in use.
        let error = bind((ip, port).into(), kind, true).err()?;
        let Some(sockets) = listening(kind) else {
            return (error == Errno::ADDRINUSE).then_some(Listener { inode: None });
        };
        let overlaps = |other: IpAddr| other == ip || other.is_unspecified() || ip.is_unspecified();
        let found = sockets.into_iter().find(|(at, _)| at.port() == port && overlaps(at.ip().to_canonical()));
        found.map(|(_, inode)| Listener { inode: Some(inode) })
    };
    match protocol {
        Protocol::Tcp => find(SocketType::STREAM),
        Protocol::Udp => find(SocketType::DGRAM),
        Protocol::Both => find(SocketType::STREAM).or_else(|| find(SocketType::DGRAM)),
    }
}

/// Returns the address and inode of each listening TCP socket or unconnected UDP socket.
fn listening(kind: SocketType) -> Option<Vec<(SocketAddr, u64)>> {
    // The IPv6 tables are missing if IPv6 is disabled.
    Some(if kind == SocketType::STREAM {
        let all = procfs::net::tcp().ok()?.into_iter().chain(procfs::net::tcp6().unwrap_or_default());
        all.filter(|it| it.state == TcpState::Listen).map(|it| (it.local_address, it.inode)).collect()
    } else {
        let all = procfs::net::udp().ok()?.into_iter().chain(procfs::net::udp6().unwrap_or_default());
        all.filter(|it| it.remote_address.port() == 0).map(|it| (it.local_address, it.inode)).collect()
    })
}

/// Returns the TCP addresses on which a process and its descendants listen, in their own network namespace. Blocks for
/// up to half a second.
#[must_use]
pub fn of_task(pid: u32) -> Vec<SocketAddr> {
    let Ok(main) = Process::new(pid as i32) else { return Vec::new() };
    let started = Instant::now();
    let is_in_time = || started.elapsed() < SEARCH_TIMEOUT;

    // A parent usually has a lower PID than its children, so one pass finds them.
    let (mut family, mut inodes) = (vec![main.pid], Vec::new());
    for process in
        procfs::process::all_processes().into_iter().flatten().flatten().take_while(|_| is_in_time())
    {
        if process.pid == main.pid || process.stat().is_ok_and(|stat| family.contains(&stat.ppid)) {
            family.push(process.pid);
            for file in process.fd().into_iter().flatten().flatten().take_while(|_| is_in_time()) {
                if let FDTarget::Socket(inode) = file.target {
                    inodes.push(inode);
                }
            }
        }
    }

    let all = [main.tcp(), main.tcp6()].into_iter().flatten().flatten();
    all.filter(|it| it.state == TcpState::Listen && inodes.contains(&it.inode))
        .map(|it| it.local_address)
        .collect()
}

/// Returns whether a task has exactly one client, and has read all its data. A server that handles one connection at a
/// time is then busy, and keeps nobody waiting. Blocks while it reads the socket tables.
#[must_use]
pub fn serves_only_client(pid: u32, port: u16) -> bool {
    let Ok(main) = Process::new(pid as i32) else { return false };
    let sockets: Vec<TcpNetEntry> = [main.tcp(), main.tcp6()].into_iter().flatten().flatten().collect();

    // A container may listen on another number than the published one. Its namespace has only its own ports.
    let listeners = sockets.iter().filter(|socket| socket.state == TcpState::Listen);
    let mut ports: Vec<u16> = listeners.map(|socket| socket.local_address.port()).collect();
    if ports.contains(&port) {
        ports = vec![port];
    }

    let is_client = |socket: &TcpNetEntry| match socket.state {
        TcpState::Established => true,
        // A health check sends only its FIN, which counts as one byte. A client that gave up has left its request.
        TcpState::CloseWait => socket.rx_queue > 1,
        _ => false,
    };
    let clients: Vec<TcpNetEntry> = sockets
        .into_iter()
        .filter(|socket| ports.contains(&socket.local_address.port()) && is_client(socket))
        .collect();

    // A connection gets its inode when it is accepted.
    matches!(&clients[..], [only] if only.inode != 0 && only.rx_queue == 0)
}

impl Listener {
    /// Returns a process that has the socket open. Blocks for up to half a second. Only root can see the sockets
    /// of other users.
    #[must_use]
    pub fn holder(&self) -> Option<Holder> {
        let (inode, started) = (self.inode?, Instant::now());
        let has_socket = |process: &Process| {
            let mut files = process.fd().into_iter().flatten().flatten();
            files.any(|file| matches!(file.target, FDTarget::Socket(other) if other == inode))
        };
        let processes = procfs::process::all_processes().ok()?.flatten();
        let process = processes.take_while(|_| started.elapsed() < SEARCH_TIMEOUT).find(has_socket)?;
        Some(Holder { pid: process.pid as u32, program: process.stat().ok()?.comm })
    }
}

#[derive(Debug)]
pub struct Holder {
    pub pid: u32,
    pub program: String,
}

impl Holder {
    /// Returns whether the process is certainly outside the cgroup of process `pid`, and so outside its task.
    #[must_use]
    pub fn is_apart_from(&self, pid: u32) -> bool {
        let cgroups = |pid: u32| Process::new(pid as i32).and_then(|process| process.cgroups()).ok();
        let Some((own, other)) = cgroups(self.pid).zip(cgroups(pid)) else { return false };
        own.0.iter().zip(&other.0).any(|(own, other)| !Path::new(&own.pathname).starts_with(&other.pathname))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    const LOCALHOST: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));

    fn listen(address: &str) -> (TcpListener, u16) {
        let listener = TcpListener::bind(address).expect("a port is free");
        let port = listener.local_addr().expect("an address").port();
        (listener, port)
    }

    #[test]
    fn socket_on_any_address_and_protocol_takes_a_dynamic_port() {
        for address in ["0.0.0.0:0", "127.0.0.1:0", "127.0.0.53:0", "[::]:0", "[::1]:0"] {
            let (_tcp, port) = listen(address);
            assert!(!is_unused(port) && !can_rebind(port), "TCP on {address}");
            let udp = UdpSocket::bind(address).expect("a port is free");
            let port = udp.local_addr().expect("an address").port();
            assert!(!is_unused(port) && !can_rebind(port), "UDP on {address}");
        }
    }

    #[test]
    fn listener_that_offers_to_share_its_port_takes_it() {
        for (kind, protocol) in [(SocketType::STREAM, Protocol::Tcp), (SocketType::DGRAM, Protocol::Udp)] {
            let socket = rustix::net::socket(AddressFamily::INET, kind, None).expect("a socket");
            sockopt::set_socket_reuseaddr(&socket, true).expect("supported");
            sockopt::set_socket_reuseport(&socket, true).expect("supported");
            rustix::net::bind(&socket, &SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
                .expect("a port is free");
            if protocol == Protocol::Tcp {
                rustix::net::listen(&socket, 1).expect("the socket is bound");
            }
            let address = rustix::net::getsockname(&socket).expect("an address");
            let port = SocketAddr::try_from(address).expect("an IP address").port();
            assert!(!can_rebind(port) && listener(LOCALHOST, port, protocol).is_some(), "{protocol:?}");
        }
    }

    #[test]
    fn connections_are_not_listeners() {
        let (server, port) = listen("127.0.0.1:0");
        let mut client = TcpStream::connect(("127.0.0.1", port)).expect("the server listens");
        let outgoing = client.local_addr().expect("an address").port();
        assert!(listener(LOCALHOST, outgoing, Protocol::Tcp).is_none());
        // The side that closes first stays in TIME_WAIT.
        drop((server.accept().expect("a connection"), server));
        assert_eq!(client.read(&mut [0]).expect("the end of the stream"), 0);
        drop(client);
        assert!(can_rebind(port) && listener(LOCALHOST, port, Protocol::Tcp).is_none());
    }

    #[test]
    fn static_port_conflicts_only_on_its_address_and_protocol() {
        let (_resolver, port) = listen("127.0.0.53:0");
        assert!(listener(LOCALHOST, port, Protocol::Tcp).is_none());
        assert!(listener(Some(Ipv4Addr::UNSPECIFIED.into()), port, Protocol::Tcp).is_some());

        let (_server, port) = listen("[::]:0");
        assert!(listener(LOCALHOST, port, Protocol::Udp).is_none());
        let behind_nat = Some(Ipv4Addr::new(203, 0, 113, 7).into());
        for address in [LOCALHOST, behind_nat, None] {
            let found = listener(address, port, Protocol::Both).expect("the server listens on all addresses");
            assert!(found.inode.is_some());
        }
    }
}
