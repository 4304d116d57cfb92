//! A backup reads back unchanged or gives an error.

use proptest::prelude::*;
use proto::time::Timestamp;

use super::*;
use crate::state::write_snapshot;
use crate::testing::{World, job};

fn state() -> State {
    let mut world = World::new(2);
    world.put(job("web", 3));
    world.settle_healthy();
    world.state
}

fn written(state: &State) -> Vec<u8> {
    write(state, &Meta::new(state, Timestamp(1_700_000_000_000)), Vec::new()).unwrap()
}

#[test]
fn state_and_metadata_round_trip() {
    let state = state();
    let backup = read(written(&state).as_slice()).unwrap();
    assert_eq!(backup.meta, Meta::new(&state, Timestamp(1_700_000_000_000)));
    assert_eq!((backup.meta.jobs, backup.meta.nodes, backup.meta.allocs), (1, 2, 3));
    let bytes = |state: &State| {
        let mut bytes = Vec::new();
        write_snapshot(state, &mut bytes).unwrap();
        bytes
    };
    assert_eq!(bytes(&backup.state), bytes(&state));
    assert_eq!(backup.content_bytes, bytes(&state).len() as u64);
    assert_eq!(backup.state.check(), vec![]);
}

#[test]
fn truncation_and_trailing_data_are_errors() {
    let whole = written(&state());
    for cut in 0..whole.len() {
        assert!(read(&whole[..cut]).is_err(), "cut to {cut} of {} bytes", whole.len());
    }
    for added in [&b"\0"[..], b"\n", b"mjKEPT\r\n"] {
        assert!(matches!(read([&whole, added].concat().as_slice()), Err(Error::Corrupt(_))));
    }
    assert!(read([whole.clone(), whole].concat().as_slice()).is_err());
}

#[test]
fn errors_describe_the_problem() {
    let whole = written(&state());
    let message = |bytes: &[u8]| read(bytes).unwrap_err().to_string();
    assert_eq!(message(b"name: web\n"), "the file is not a minijob snapshot");
    assert_eq!(message(b""), "the file is not a minijob snapshot");
    let mut newer = whole.clone();
    newer[8] = 9;
    assert!(message(&newer).starts_with(
        "the file was written by a newer minijob: it has format 9, but this version reads up to 1"
    ));
    let mut damaged = whole.clone();
    let middle = whole.len() / 2;
    damaged[middle] ^= 1;
    assert_eq!(message(&damaged), "the file is corrupt: checksum mismatch at block 0");
    assert_eq!(message(&whole[..whole.len() - 1]), "the file is corrupt: unexpected end of file at block 1");
    assert_eq!(message(&whole[..15]), "the file is corrupt: the header is truncated");
}

proptest! {
    #[test]
    fn any_flipped_bit_is_an_error(bit: prop::sample::Index) {
        let mut bytes = written(&state());
        let bit = bit.index(bytes.len() * 8);
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(read(bytes.as_slice()).is_err());
    }

    #[test]
    fn garbage_is_an_error(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), with_magic: bool) {
        if with_magic && bytes.len() >= 12 {
            bytes[..8].copy_from_slice(MAGIC);
            bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        }
        prop_assert!(read(bytes.as_slice()).is_err());
    }
}
