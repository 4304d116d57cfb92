//! The log and the snapshot of each cluster version. Old and new servers must compute the same state from them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use proto::encoding::{decode, encode};
use server_core::state::{
    Kind, MAX_CLUSTER_VERSION, State, decode_command, encode_command, read_snapshot, write_snapshot,
};

use crate::summary::summary;
use crate::{history, is_recording, path};

fn snapshot_bytes(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).expect("writing to memory cannot fail");
    bytes
}

/// Concatenates commands, each with a four-byte length prefix.
fn pack(log: &[Vec<u8>]) -> Vec<u8> {
    log.iter()
        .flat_map(|one| (one.len() as u32).to_be_bytes().into_iter().chain(one.iter().copied()))
        .collect()
}

fn unpack(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut log = Vec::new();
    while let Some((length, rest)) = bytes.split_first_chunk::<4>() {
        let (one, rest) = rest.split_at(u32::from_be_bytes(*length) as usize);
        log.push(one);
        bytes = rest;
    }
    log
}

/// Returns the resulting state, and the kinds of commands in the log.
fn replay(log: &[u8]) -> (State, BTreeSet<String>) {
    let (mut state, mut kinds) = (State::default(), BTreeSet::new());
    for bytes in unpack(log) {
        let command = decode_command(bytes).expect("an old command can be read");
        // Servers recognize a retried request by the hash of these bytes.
        assert!(encode_command(&command) == bytes, "the encoding has changed: {command:?}");
        kinds.insert(format!("{:?}", command.kind).split([' ', '(', '{']).next().unwrap().to_owned());
        state.apply(command);
    }
    (state, kinds)
}

/// Returns the names of all variants of [`Kind`], which the decoder lists when it meets an unknown one.
fn all_kinds() -> BTreeSet<String> {
    let error = decode::<Kind>(&encode(&"?")).expect_err("no such command").to_string();
    let (_, names) = error.split_once("expected one of").expect("a list of variants");
    names.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

fn check(dir: &Path) {
    let open = |name: &str| fs::read(dir.join(name)).expect("the cluster version is recorded");
    let (replayed, _) = replay(&open("log"));
    let snapshot = open("snapshot");
    let restored = read_snapshot(&mut snapshot.as_slice()).expect("an old snapshot can be read");
    assert_eq!(restored.check(), vec![]);
    if is_recording() {
        fs::write(dir.join("state.txt"), summary(&restored)).unwrap();
    }
    let expected = String::from_utf8(open("state.txt")).unwrap();
    assert_eq!(summary(&restored), expected, "the snapshot decodes to a different state");
    assert!(snapshot_bytes(&restored) == snapshot, "the encoding of the snapshot has changed");

    // A release may reword what `State::apply` stores for display, so only the digests must be equal.
    if replayed.digest() != restored.digest() {
        assert_eq!(summary(&replayed), expected, "the log replays to a different state");
        panic!("the log replays to a different state, in a part that the summary omits");
    }
}

#[test]
fn log_and_snapshot_of_every_cluster_version_give_the_same_state() {
    let newest = path(&format!("v{MAX_CLUSTER_VERSION}"));
    if is_recording() && !newest.join("log").exists() {
        let history = history();
        fs::create_dir_all(&newest).unwrap();
        fs::write(newest.join("log"), pack(&history.log)).unwrap();
        fs::write(newest.join("snapshot"), snapshot_bytes(&history.state)).unwrap();
    }
    for version in 1..=MAX_CLUSTER_VERSION {
        check(&path(&format!("v{version}")));
    }
}

#[test]
fn newest_log_has_every_kind_of_command() {
    let log =
        fs::read(path(&format!("v{MAX_CLUSTER_VERSION}/log"))).expect("the cluster version is recorded");
    let (_, recorded) = replay(&log);

    let missing = &all_kinds() - &recorded;
    assert!(missing.is_empty(), "add these commands to `history`: {missing:?}");
}
