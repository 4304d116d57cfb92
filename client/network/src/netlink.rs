//! The few netlink operations that are too frequent for a child process, or that need a lasting socket.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

/// The size of `struct nlmsghdr`: the length, type, flags, sequence number and port ID.
const HEADER_BYTES: usize = 16;
/// The size of `struct nlattr`: the length and the type.
const ATTRIBUTE_HEADER_BYTES: usize = 4;
/// Messages and attributes are padded to a multiple of this size.
const ALIGNMENT: usize = 4;
/// The size of `struct nfgenmsg`, which precedes the attributes of a netfilter message.
const NETFILTER_HEADER_BYTES: usize = 4;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const NLA_F_NESTED: u16 = 0x8000;
const NFPROTO_IPV4: u8 = 2;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;
pub(crate) const NLM_F_ACK: u16 = 0x4;

/// Opens a non-blocking socket that receives the multicast groups in the bit mask. `None` is the routing protocol.
pub(crate) fn open(protocol: Option<Protocol>, groups: u32) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
    rustix::net::bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Sends a request and returns the first datagram of the response. The kernel responds before `send` returns.
pub(crate) fn request<'b>(socket: &OwnedFd, bytes: &[u8], buffer: &'b mut [u8]) -> io::Result<&'b [u8]> {
    rustix::net::send(socket, bytes, SendFlags::empty())?;
    let response = receive(socket, buffer)?;

    // An acknowledgment is an error message with the code 0.
    let error = messages(response).find(|(kind, _)| *kind == NLMSG_ERROR);
    match error.and_then(|(_, body)| body.first_chunk()).map(|code| i32::from_ne_bytes(*code)) {
        Some(code) if code < 0 => Err(io::Error::from_raw_os_error(-code)),
        _ => Ok(response),
    }
}

pub(crate) fn receive(socket: impl AsFd, buffer: &mut [u8]) -> io::Result<&[u8]> {
    let (length, _) = rustix::net::recv(socket, &mut *buffer, RecvFlags::empty())?;
    Ok(&buffer[..length])
}

/// Encodes a netfilter request for IPv4.
pub(crate) fn netfilter_message(kind: u16, flags: u16, resource: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    netfilter_message_for(NFPROTO_IPV4, kind, flags, resource, attributes)
}

pub(crate) fn netfilter_message_for(
    family: u8,
    kind: u16,
    flags: u16,
    resource: u16,
    attributes: &[Vec<u8>],
) -> Vec<u8> {
    // `nfgenmsg` has the family, version 0 and a resource ID.
    let body = [&[family, 0], &resource.to_be_bytes(), attributes.concat().as_slice()].concat();
    message(kind, flags, &body)
}

/// Encodes an nftables transaction. Only its last message should have [`NLM_F_ACK`].
pub(crate) fn transaction(messages: &[Vec<u8>]) -> Vec<u8> {
    let marker = |kind| netfilter_message(kind, 0, NFNL_SUBSYS_NFTABLES, &[]);
    [marker(NFNL_MSG_BATCH_BEGIN), messages.concat(), marker(NFNL_MSG_BATCH_END)].concat()
}

pub(crate) fn message(kind: u16, flags: u16, body: &[u8]) -> Vec<u8> {
    // `nlmsghdr` ends with a sequence number and a port ID, which may both be 0.
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = flags | NLM_F_REQUEST;
    [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat()
}

pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = (ATTRIBUTE_HEADER_BYTES + value.len()) as u16;
    let mut bytes = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(ALIGNMENT), 0);
    bytes
}

pub(crate) fn text(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, format!("{text}\0").as_bytes())
}

pub(crate) fn nested(kind: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, &attributes.concat())
}

/// Returns the type and the body of each message in a datagram.
pub(crate) fn messages(mut datagram: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(*datagram.first_chunk()?) as usize;
        let body = datagram.get(HEADER_BYTES..length)?;
        let kind = u16::from_ne_bytes([datagram[4], datagram[5]]);
        datagram = datagram.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        Some((kind, body))
    })
}

/// Returns the value at a path of nested attributes in the body of a netfilter message.
pub(crate) fn find<'m>(body: &'m [u8], path: &[u16]) -> Option<&'m [u8]> {
    path.iter().copied().try_fold(body.get(NETFILTER_HEADER_BYTES..)?, find_attribute)
}

pub(crate) fn find_attribute(bytes: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(kind, _)| *kind == wanted).map(|(_, value)| value)
}

/// Returns the type and the value of each attribute.
pub(crate) fn attributes(mut attributes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let value = attributes.get(ATTRIBUTE_HEADER_BYTES..length)?;
        let kind = u16::from_ne_bytes([attributes[2], attributes[3]]) & !NLA_F_NESTED;
        attributes = attributes.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        Some((kind, value))
    })
}
