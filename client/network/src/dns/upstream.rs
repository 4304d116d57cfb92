//! Forwards requests to other name servers, unchanged and over the caller's protocol.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::message::is_server_failure;
use crate::callers::Protocol;

/// The default timeout of glibc, musl and Go.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server may stay silent before the next one is asked too.
const FAILOVER_DELAY: Duration = Duration::from_secs(1);

/// Returns the first useful response, or else the last failure that a server reported.
pub(super) async fn forward(protocol: Protocol, servers: &[SocketAddr], request: &[u8]) -> Option<Vec<u8>> {
    let mut servers = servers.iter();
    let mut pending = JoinSet::new();
    let mut last_failure = None;
    loop {
        if let Some(&server) = servers.next() {
            pending.spawn(timeout(TIMEOUT, exchange(protocol, server, request.to_vec())));
        }

        // After a silence or an error, the next server is asked. The earlier exchanges continue.
        let Ok(finished) = timeout(FAILOVER_DELAY, pending.join_next()).await else { continue };
        let Some(outcome) = finished else { return last_failure };
        let Ok(Ok(Ok(response))) = outcome else { continue };

        if is_server_failure(&response) {
            last_failure = Some(response);
        } else {
            return Some(response);
        }
    }
}

async fn exchange(protocol: Protocol, server: SocketAddr, request: Vec<u8>) -> io::Result<Vec<u8>> {
    if protocol == Protocol::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_frame(&mut stream, &request).await?;
        return read_frame(&mut stream).await;
    }

    // Each request has its own socket, so its port is random and no caller can receive another's response.
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&request).await?;

    loop {
        // The buffer is allocated only when a datagram or an error has arrived.
        socket.peek(&mut [0]).await?;
        let mut response = Vec::with_capacity(u16::MAX.into());
        socket.recv_buf(&mut response).await?;
        // The first two bytes are the ID of the message.
        if response.first_chunk::<2>() == request.first_chunk() {
            response.shrink_to_fit();
            return Ok(response);
        }
    }
}

/// Reads a message with its length prefix. Memory is allocated only for the bytes that arrive.
pub(super) async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut message = Vec::new();
    let received = stream.take(length.into()).read_to_end(&mut message).await?;
    if received == usize::from(length) { Ok(message) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

pub(super) async fn write_frame(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(message.len() as u16).to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::ResponseCode;
    use hickory_proto::rr::RecordType;

    use super::*;
    use crate::dns::message::Request;
    use crate::dns::message::tests::query;

    /// Starts a server that sends a datagram with a wrong ID before each response.
    async fn server(code: ResponseCode) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
                let response = Request::parse(&buffer[..length]).unwrap().error(code).unwrap();
                socket.send_to(&[0xff; 12], peer).await.unwrap();
                socket.send_to(&response, peer).await.unwrap();
            }
        });
        address
    }

    #[tokio::test]
    async fn silent_closed_and_failing_servers_are_skipped() {
        let question = query("example.com.", RecordType::A);
        let response = |code| Request::parse(&question).unwrap().error(code);
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let closed: SocketAddr = "127.0.0.1:1".parse().unwrap();
        let (failing, working) = (server(ResponseCode::Refused).await, server(ResponseCode::NXDomain).await);
        let servers = [silent.local_addr().unwrap(), closed, failing, working];
        assert_eq!(forward(Protocol::Udp, &servers, &question).await, response(ResponseCode::NXDomain));
        assert_eq!(
            forward(Protocol::Udp, &[failing, closed], &question).await,
            response(ResponseCode::Refused)
        );
        let at_once = timeout(TIMEOUT / 2, forward(Protocol::Udp, &[closed], &question)).await;
        assert_eq!(at_once, Ok(None));
    }
}
