//! Keeps established connections alive through `nft flush ruleset`.
//!
//! The kernel translates the addresses of tracked connections only while some table has a NAT chain and uses
//! connection tracking. A flush skips the tables that belong to a socket, so an otherwise empty table of that kind keeps
//! both active. The real rules are not in such a table, because they must outlive this process.

use std::io;
use std::os::fd::OwnedFd;

use crate::netlink::{self, NLM_F_ACK, attribute, nested, netfilter_message, text};

// From `linux/netlink.h`, `linux/netfilter/nfnetlink.h` and `linux/netfilter/nf_tables.h`.
const NLM_F_CREATE: u16 = 0x400;
const NFT_MSG_NEWTABLE: u16 = 0xa00;
const NFT_MSG_NEWCHAIN: u16 = 0xa03;
const NFT_MSG_NEWRULE: u16 = 0xa06;
const NFTA_TABLE_FLAGS: u16 = 2;
const NFT_TABLE_F_OWNER: u32 = 2;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_HOOK: u16 = 4;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_HOOK_HOOKNUM: u16 = 1;
const NFTA_HOOK_PRIORITY: u16 = 2;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_EXPR_NAME: u16 = 1;
const NFTA_EXPR_DATA: u16 = 2;
const NFTA_CT_DREG: u16 = 1;
const NFTA_CT_KEY: u16 = 2;
const NFT_REG_1: u32 = 1;
const NFT_CT_STATE: u32 = 0;
const NF_INET_LOCAL_OUT: u32 = 3;

/// `NFTA_TABLE_NAME`, `NFTA_CHAIN_TABLE` and `NFTA_RULE_TABLE` all have this value.
const TABLE_NAME_ATTRIBUTE: u16 = 1;

/// Creates the table. The kernel deletes it when the returned socket is closed.
pub(super) fn hold() -> io::Result<OwnedFd> {
    let number = |kind, number: u32| attribute(kind, &number.to_be_bytes());

    // During an upgrade, two processes have such a table.
    let table = || text(TABLE_NAME_ATTRIBUTE, &format!("minijob-{}", std::process::id()));
    let hook = nested(
        NFTA_CHAIN_HOOK,
        &[number(NFTA_HOOK_HOOKNUM, NF_INET_LOCAL_OUT), number(NFTA_HOOK_PRIORITY, 0)],
    );
    let chain = [table(), text(NFTA_CHAIN_NAME, "hold"), hook, text(NFTA_CHAIN_TYPE, "nat")];

    // The rule's only expression loads the connection's state into a register, and has no effect.
    let operands =
        nested(NFTA_EXPR_DATA, &[number(NFTA_CT_DREG, NFT_REG_1), number(NFTA_CT_KEY, NFT_CT_STATE)]);
    let load_state = nested(NFTA_LIST_ELEM, &[text(NFTA_EXPR_NAME, "ct"), operands]);
    let rule = [table(), text(NFTA_RULE_CHAIN, "hold"), nested(NFTA_RULE_EXPRESSIONS, &[load_state])];

    let batch = [
        netfilter_message(NFT_MSG_NEWTABLE, 0, 0, &[table(), number(NFTA_TABLE_FLAGS, NFT_TABLE_F_OWNER)]),
        netfilter_message(NFT_MSG_NEWCHAIN, NLM_F_CREATE, 0, &chain),
        netfilter_message(NFT_MSG_NEWRULE, NLM_F_CREATE | NLM_F_ACK, 0, &rule),
    ];
    let socket = netlink::open(Some(rustix::net::netlink::NETFILTER), 0)?;
    netlink::request(&socket, &netlink::transaction(&batch), &mut [0; 1024])?;
    Ok(socket)
}
