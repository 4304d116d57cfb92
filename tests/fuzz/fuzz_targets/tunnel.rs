//! Fuzzes the messages that another node can send after the TLS handshake. Decoded messages must round-trip, and no
//! series of announcements may exceed the limit of the ready set.
#![no_main]

use client_core::names::access::{Connect, Refusal};
use client_core::names::{CopyStatus, CopyStatuses};
use futures::FutureExt as _;
use fuzz::seed;
use libfuzzer_sys::fuzz_target;
use network::tunnel::{self, Announcement, Answer, MAX_ANNOUNCED, Request};
use proto::ids::{AllocId, JobKey};

/// Reads one message from a slice, which never blocks.
macro_rules! read {
    ($type:ty, $from:expr) => {
        tunnel::read::<$type>($from).now_or_never().expect("a slice is always ready").ok()
    };
}

macro_rules! encode {
    ($message:expr) => {{
        let mut bytes = Vec::new();
        tunnel::write(&mut bytes, &$message)
            .now_or_never()
            .expect("a vector is always ready")
            .expect("it fits");
        bytes
    }};
}

fuzz_target!(init: seed(seeds), |input: &[u8]| {
    if let Some(request) = read!(Request, &mut &*input) {
        assert_eq!(proto::encoding::decode(&proto::encoding::encode(&request)).ok(), Some(request));
    }
    if let Some(answer) = read!(Answer, &mut &*input) {
        assert_eq!(read!(Answer, &mut &*encode!(answer)), Some(answer));
    }
    let (mut rest, mut ready) = (input, CopyStatuses::new());
    while read!(Announcement, &mut rest).is_some_and(|announcement| announcement.apply(&mut ready).is_ok()) {
        assert!(ready.len() <= MAX_ANNOUNCED);
    }
    let mut copy = CopyStatuses::new();
    for announcement in Announcement::between(&CopyStatuses::new(), &ready) {
        let decoded = read!(Announcement, &mut &*encode!(announcement)).expect("an encoded announcement decodes");
        decoded.apply(&mut copy).expect("the set is within the limit");
    }
    assert_eq!(copy, ready);
});

fn seeds() -> Vec<Vec<u8>> {
    let connect = Connect {
        caller: JobKey::new("default", "web"),
        alloc: AllocId(7),
        selector: proto::catalog::Selector::Group,
        accepts_slow: false,
        port: client_core::names::access::PortRef::Number(80),
    };
    let ids = |range: std::ops::Range<u64>| range.map(|id| (AllocId(id), CopyStatus::READY)).collect();
    let announcements = Announcement::between(&ids(0..50), &ids(40..100));
    vec![
        encode!(Request::Connect(connect)),
        encode!(Request::Link),
        encode!(Answer::Ok(())),
        encode!(Answer::Err(Refusal::Denied)),
        announcements.iter().flat_map(|announcement| encode!(announcement)).collect(),
    ]
}
