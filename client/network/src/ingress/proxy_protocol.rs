//! Reads the header with which a TCP load balancer names its client. Versions 1 and 2 of HAProxy's PROXY protocol work.

use std::io;
use std::net::IpAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The bytes of version 2 up to and including its length. A header of version 1 is never shorter than its prefix.
const V2_FIXED_BYTES: usize = 16;
const V1_MAX_BYTES: usize = 107;

/// Returns the client, or `None` for a connection of the balancer itself. Reads nothing beyond the header.
///
/// # Errors
/// If the connection ends, or starts with anything else.
pub(super) async fn read(socket: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    socket.read_exact(&mut header).await?;

    let client = if header == v2::PROTOCOL_PREFIX {
        read_binary(socket, header).await?
    } else if header.starts_with(v1::PROTOCOL_PREFIX.as_bytes()) {
        read_text(socket, header).await?
    } else {
        return Err(invalid("the connection has no PROXY header"));
    };
    Ok(client.map(|address| address.to_canonical()))
}

async fn read_binary(
    socket: &mut (impl AsyncRead + Unpin),
    mut bytes: Vec<u8>,
) -> io::Result<Option<IpAddr>> {
    bytes.resize(V2_FIXED_BYTES, 0);
    socket.read_exact(&mut bytes[v2::PROTOCOL_PREFIX.len()..]).await?;

    let length = u16::from_be_bytes([bytes[V2_FIXED_BYTES - 2], bytes[V2_FIXED_BYTES - 1]]);
    bytes.resize(V2_FIXED_BYTES + usize::from(length), 0);
    socket.read_exact(&mut bytes[V2_FIXED_BYTES..]).await?;

    let header = v2::Header::try_from(&bytes[..]).map_err(invalid)?;
    Ok(match (header.command, header.addresses) {
        (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
        (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.into()),
        _ => None,
    })
}

async fn read_text(socket: &mut (impl AsyncRead + Unpin), mut line: Vec<u8>) -> io::Result<Option<IpAddr>> {
    while !line.ends_with(b"\n") && line.len() < V1_MAX_BYTES {
        line.push(socket.read_u8().await?);
    }

    Ok(match v1::Header::try_from(&line[..]).map_err(invalid)?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Unknown => None,
    })
}

fn invalid(cause: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn header_names_the_client_and_the_rest_stays_unread() {
        let binary = |command: u8| {
            [v2::PROTOCOL_PREFIX, &[command, 0x11, 0, 12, 192, 0, 2, 7, 10, 0, 0, 1, 9, 9, 0, 80]].concat()
        };
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 999 80\r\n".to_vec(), Some("192.0.2.7")),
            (b"PROXY TCP6 2001:db8::7 ::1 999 80\r\n".to_vec(), Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n".to_vec(), None),
            (binary(0x21), Some("192.0.2.7")),
            (binary(0x20), None),
        ] {
            let bytes = [&header[..], b"GET"].concat();
            let mut rest = &bytes[..];
            assert_eq!(read(&mut rest).await.unwrap(), client.map(|address| address.parse().unwrap()));
            assert_eq!(rest, b"GET");
        }

        for text in ["GET / HTTP/1.1\r\n", "PROXY TCP4 nonsense\r\n", &"PROXY ".repeat(50)] {
            assert_eq!(read(&mut text.as_bytes()).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
