//! Reads and changes the sets of the table. Running `nft` for that would take most of an idle node's CPU time.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::net::netlink::NETFILTER;

use super::rules::{LEASE_SECONDS, TABLE};
use crate::netlink::{self, attribute, nested, netfilter_message_for};

// From `linux/netlink.h`, `linux/netfilter.h` and `linux/netfilter/nf_tables.h`.
const NLM_F_DUMP: u16 = 0x300;
const NFPROTO_INET: u8 = 1;
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;
const NFT_MSG_NEWSETELEM: u16 = 0xa0c;
const NFT_MSG_GETSETELEM: u16 = 0xa0d;
const NFT_MSG_DELSETELEM: u16 = 0xa0e;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_TIMEOUT: u16 = 4;
const NFTA_DATA_VALUE: u16 = 1;

/// An error repeats its request, so a request must fit into the buffer for the response.
const ELEMENTS_PER_MESSAGE: usize = 256;
const RESPONSE_BYTES: usize = 8192;

/// After an error, the socket may hold further responses, and must not be used again.
#[derive(Debug)]
pub(super) struct Sets(Arc<OwnedFd>);

impl Sets {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self(Arc::new(netlink::open(Some(NETFILTER), 0)?)))
    }

    /// Changes the live addresses and renews the lease, in one transaction.
    pub(super) async fn update(
        &self,
        added: &BTreeSet<Ipv4Addr>,
        removed: &BTreeSet<Ipv4Addr>,
    ) -> io::Result<()> {
        let mut messages = Vec::new();
        for (kind, addresses) in [(NFT_MSG_NEWSETELEM, added), (NFT_MSG_DELSETELEM, removed)] {
            let elements = Vec::from_iter(
                addresses.iter().map(|address| nested(NFTA_LIST_ELEM, &[key(&address.octets())])),
            );
            messages.extend(elements.chunks(ELEMENTS_PER_MESSAGE).map(|part| message(kind, 0, "live", part)));
        }

        let timeout = attribute(NFTA_SET_ELEM_TIMEOUT, &(LEASE_SECONDS * 1000).to_be_bytes());
        let lease = [NFPROTO_IPV4, NFPROTO_IPV6]
            .map(|family| nested(NFTA_LIST_ELEM, &[key(&[family]), timeout.clone()]));
        messages.push(message(NFT_MSG_DELSETELEM, 0, "lease", &[]));
        messages.push(message(NFT_MSG_NEWSETELEM, netlink::NLM_F_ACK, "lease", &lease));

        // The kernel makes this wait for the transactions of other programs.
        let socket = self.0.clone();
        let commit = move || {
            netlink::request(&socket, &netlink::transaction(&messages), &mut [0; RESPONSE_BYTES]).map(drop)
        };
        tokio::task::spawn_blocking(commit).await?
    }

    /// Returns the keys of a set's elements, as far as they fit into one datagram.
    pub(super) fn into_keys(self, set: &str) -> io::Result<Vec<Vec<u8>>> {
        let mut buffer = [0; RESPONSE_BYTES];
        let response =
            netlink::request(&self.0, &message(NFT_MSG_GETSETELEM, NLM_F_DUMP, set, &[]), &mut buffer)?;

        let lists = netlink::messages(response)
            .filter_map(|(_, body)| netlink::find(body, &[NFTA_SET_ELEM_LIST_ELEMENTS]));
        let key_of = |(_, element)| {
            [NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE].into_iter().try_fold(element, netlink::find_attribute)
        };
        Ok(lists.flat_map(netlink::attributes).filter_map(key_of).map(Vec::from).collect())
    }
}

fn key(value: &[u8]) -> Vec<u8> {
    nested(NFTA_SET_ELEM_KEY, &[attribute(NFTA_DATA_VALUE, value)])
}

/// Without `elements`, the message applies to the whole set.
fn message(kind: u16, flags: u16, set: &str, elements: &[Vec<u8>]) -> Vec<u8> {
    let mut attributes =
        vec![netlink::text(NFTA_SET_ELEM_LIST_TABLE, TABLE), netlink::text(NFTA_SET_ELEM_LIST_SET, set)];
    if !elements.is_empty() {
        attributes.push(nested(NFTA_SET_ELEM_LIST_ELEMENTS, elements));
    }
    netfilter_message_for(NFPROTO_INET, kind, flags, 0, &attributes)
}
