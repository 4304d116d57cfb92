//! Fuzzes DNS requests. Every accepted request gets a small response with its ID, which is never taken for a request.
#![no_main]

use std::net::Ipv4Addr;

use client_core::names::resolve::{Resolution, resolve};
use libfuzzer_sys::fuzz_target;
use network::dns::message::Request;
use proto::catalog::{Catalog, Change, GroupEntry, GroupKey};
use proto::ids::JobKey;

const HEADER: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0";
const NAMES: [&[u8]; 3] = [b"\x02db", b"\x04db-0\x04prod\x08internal", b"\x02db\x04corp\x07example"];

fuzz_target!(init: fuzz::seed(|| NAMES.map(|name| [HEADER, name, b"\0\0\x01\0\x01"].concat()).into()), |bytes: &[u8]| {
    let Some(request) = Request::parse(bytes) else { return };
    let (key, address) = (GroupKey { job: JobKey::new("prod", "db"), group: "db".into() }, Ipv4Addr::new(198, 18, 0, 1));
    let mut catalog = Catalog::default();
    let entry = GroupEntry { address: Some(address), slots: vec![address], ..GroupEntry::default() };
    catalog.apply(Change::Group(key.clone(), Some(entry)));
    let labels = request.labels();
    if let Resolution::Address(_) = resolve(&catalog, Some(&key), &labels, Some("corp.example")) {
        assert!(labels[0].to_ascii_lowercase().starts_with(b"db"), "{labels:?}");
    }
    let response = request.answer(address).expect("a question that was decoded can be encoded");
    assert!(response.len() <= 512 && response[..2] == bytes[..2]);
    assert!(Request::parse(&response).is_none());
});
