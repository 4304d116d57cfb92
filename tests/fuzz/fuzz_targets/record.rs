//! Fuzzes the agent's allocation records. Bytes with a valid checksum decode to a record or an error without
//! a panic, and decoded records must round-trip.
#![no_main]

use std::collections::BTreeMap;

use client::store::record::Record;
use client_core::spec::Spec;
use fuzz::{job, seed};
use libfuzzer_sys::fuzz_target;
use proto::ids::{AllocId, ClusterEpoch, JobVersion};
use proto::time::{BootTime, Timestamp};

/// The length of the header: magic number, version, length and checksum.
const HEAD_BYTES: usize = 16;

fuzz_target!(init: seed(seeds), |body: &[u8]| {
    // Decode the raw input, then the input with a valid header.
    let _ = Record::decode(body);
    let bytes = [b"MJAL", &1u32.to_be_bytes()[..], &proto::record::encode(body)].concat();
    let Ok(mut record) = Record::decode(&bytes) else { return };
    assert_eq!(Record::decode(&record.encode()).expect("an encoded record decodes"), record);
    record.update_boot("another", BootTime(1));
    assert_eq!(Record::decode(&record.encode()).expect("an encoded record decodes"), record);
});

fn seeds() -> Vec<Vec<u8>> {
    let job = job("web", 1);
    let spec = Spec {
        namespace: "default".into(),
        job: "web".into(),
        version: JobVersion(1),
        group_name: "web".into(),
        index: 0,
        kind: job.kind,
        meta: job.meta,
        group: job.groups["web"].as_ref().clone(),
        ports: BTreeMap::from([("http".to_owned(), 20_000)]),
        hold: false,
        fence: None,
        dependencies: Default::default(),
        uid: Default::default(),
        run: None,
        data: Default::default(),
        one_off: None,
    };
    let fresh = Record::new(AllocId(1), ClusterEpoch(5), spec, "boot".into());
    let mut released = fresh.clone();
    released.released_at = Some(Timestamp(1_000));
    released.flags.stop_requested = true;
    [fresh, released].iter().map(|record| record.encode()[HEAD_BYTES..].to_vec()).collect()
}
