use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::raft::storage::sled::SLED_TREE_ENTRIES;
use crate::raft::storage::sled::parts::SLED_PART_BYTES;

fn record(index: u64, len: usize) -> Bytes {
    (0..len).map(|i| (index as usize * 31 + i) as u8).collect()
}

fn append(store: &mut dyn LogStore, from: u64, count: u64, len: usize) {
    let records: Vec<Bytes> = (from..from + count).map(|index| record(index, len)).collect();
    store.append(from, &records).unwrap();
}

/// A simple reference model of the store's content.
#[derive(Clone, Debug, Default)]
struct Model {
    entries: BTreeMap<u64, Bytes>,
    state: State,
}

impl Model {
    fn check(&mut self, store: &dyn LogStore) {
        self.state.first = self.entries.first_key_value().map(|(index, _)| *index);
        self.state.last = self.entries.last_key_value().map(|(index, _)| *index);
        assert_eq!(store.state(), self.state);
        let all: Vec<Bytes> = self.entries.values().cloned().collect();
        assert_eq!(store.read(0..u64::MAX, usize::MAX).unwrap(), all);
        assert_eq!(store.usage().log_bytes, all.iter().map(|record| record.len() as u64).sum::<u64>());
        assert_eq!(store.usage().blobs, 0);
    }

    fn next(&self) -> u64 {
        self.state.next_index().unwrap_or(0)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(Vec<usize>),
    Vote(u8),
    Committed(u8),
    /// Removes this many entries from the end.
    Truncate(u64),
    /// Removes this many entries from the start. The count may exceed the length of the log.
    Purge(u64),
    Sync,
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let len = prop_oneof![20 => 0usize..200, 1 => SLED_PART_BYTES - 1..2 * SLED_PART_BYTES + 2];
    let step = prop_oneof![
        8 => proptest::collection::vec(len, 1..20).prop_map(Step::Append),
        1 => any::<u8>().prop_map(Step::Vote),
        2 => any::<u8>().prop_map(Step::Committed),
        2 => (0u64..30).prop_map(Step::Truncate),
        2 => (1u64..60).prop_map(Step::Purge),
        1 => Just(Step::Sync),
        1 => Just(Step::Reopen),
    ];
    proptest::collection::vec(step, 1..40)
}

fn run(start: u64, steps: Vec<Step>) {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    let mut model = Model::default();
    // Raft saves a vote before any entry and never removes it. Without one, an emptied store would be
    // reported as corrupt.
    store.save_vote(b"first").unwrap();
    model.state.vote = Some(Bytes::from_static(b"first"));
    if start > 0 {
        // Start near the end of a sled tree.
        store.purge_through(start - 1, b"start").unwrap();
        model.state.purged = Some((start - 1, Bytes::from_static(b"start")));
    }
    for step in steps {
        let next = model.next();
        match step {
            Step::Append(lengths) => {
                let records: Vec<Bytes> =
                    (next..).zip(&lengths).map(|(index, len)| record(index, *len)).collect();
                store.append(next, &records).unwrap();
                model.entries.extend((next..).zip(records));
            }
            Step::Vote(vote) => {
                store.save_vote(&[vote]).unwrap();
                model.state.vote = Some(Bytes::copy_from_slice(&[vote]));
            }
            Step::Committed(committed) => {
                store.save_committed(&[committed]).unwrap();
                model.state.committed = Some(Bytes::copy_from_slice(&[committed]));
            }
            Step::Truncate(count) => {
                let purged = model.state.purged.as_ref().map_or(0, |(index, _)| index + 1);
                let from = next.saturating_sub(count).max(purged);
                store.truncate_from(from).unwrap();
                model.entries.split_off(&from);
            }
            Step::Purge(count) => {
                let first = model.entries.first_key_value().map_or(next, |(index, _)| *index);
                let through = first + count - 1;
                store.purge_through(through, &[count as u8]).unwrap();
                model.entries = model.entries.split_off(&(through + 1));
                model.state.purged = Some((through, Bytes::copy_from_slice(&[count as u8])));
            }
            Step::Sync => store.sync().unwrap(),
            Step::Reopen => {
                store.sync().unwrap();
                drop(store);
                store = open(dir.path()).unwrap();
            }
        }
        model.check(&*store);
    }
    store.sync().unwrap();
    drop(store);
    model.check(&*open(dir.path()).unwrap());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn store_matches_reference_model(near_edge: bool, steps in steps()) {
        run(if near_edge { SLED_TREE_ENTRIES - 20 } else { 0 }, steps);
    }
}

#[test]
fn read_respects_byte_limit_but_returns_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    append(&mut *store, 10, 5, 100);
    assert_eq!(store.read(11..15, 250).unwrap(), [record(11, 100), record(12, 100)]);
    assert_eq!(store.read(11..15, 1).unwrap(), [record(11, 100)]);
    assert!(store.read(15..20, 1000).unwrap().is_empty());
    assert!(store.read(0..10, 1000).unwrap().is_empty());
}

#[test]
fn operation_that_would_leave_a_gap_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    append(&mut *store, 0, 5, 10);
    store.purge_through(2, b"p").unwrap();
    let before = store.state();
    for wrong in [4, 6] {
        assert!(matches!(store.append(wrong, &[record(wrong, 1)]), Err(Error::Misuse { .. })));
    }
    assert!(matches!(store.truncate_from(2), Err(Error::Misuse { .. })));
    let large = Bytes::from(vec![0; RECORD_BYTES_MAX + 1]);
    assert!(matches!(store.append(5, &[large]), Err(Error::Misuse { .. })));
    store.purge_through(1, b"older").unwrap();
    assert_eq!(store.state(), before);
    append(&mut *store, 5, 1, 10);
    store.sync().unwrap();
}

#[test]
fn damaged_database_error_explains_recovery() {
    for damaged in ["conf", "db"] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path()).unwrap();
        append(&mut *store, 0, 50, 100);
        store.sync().unwrap();
        drop(store);
        let path = dir.path().join("log").join(damaged);
        let mut bytes = std::fs::read(&path).unwrap();
        let end = bytes.len().min(1 << 16);
        bytes[10..end].iter_mut().for_each(|byte| *byte ^= 0x55);
        std::fs::write(&path, bytes).unwrap();
        match open(dir.path()) {
            Err(error @ Error::Corrupt { .. }) => {
                let error = error.to_string();
                assert!(error.contains("move the whole data directory aside"), "{error}");
            }
            Err(error) => panic!("{damaged}: {error:?}"),
            Ok(store) => panic!("{damaged} opened with {:?}", store.state()),
        }
    }
}

/// Simulates a full disk with a file size limit in a child process, which makes a write fail halfway.
#[test]
fn a_full_disk_is_fatal_and_the_directory_opens_intact_afterwards() {
    const DIR: &str = "MINIJOB_TEST_FULL_DISK";
    let name = "raft::storage::tests::a_full_disk_is_fatal_and_the_directory_opens_intact_afterwards";
    if let Some(dir) = std::env::var_os(DIR) {
        fill(Path::new(&dir));
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let output = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", name, "--nocapture"])
        .env(DIR, &path)
        .output()
        .unwrap();
    let text =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    let synced: u64 =
        text.lines().find_map(|line| line.split("synced through ").nth(1)).unwrap().trim().parse().unwrap();
    let mut store = open(&path).unwrap();
    let state = store.state();
    assert!(state.last >= Some(synced), "{synced} was synced, {state:?}");
    for (index, found) in store.read(0..u64::MAX, usize::MAX).unwrap().iter().enumerate() {
        assert_eq!(found, &record(index as u64, 10_000));
    }
    let next = state.next_index().unwrap();
    append(&mut *store, next, 3, 100);
    store.sync().unwrap();
}

fn fill(path: &Path) {
    // sled extends its file by whole segments.
    let limit = 20 << 20;
    // SAFETY: These system calls have valid arguments and affect only this process, which was started for
    // this test.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
        let limit = libc::rlimit { rlim_cur: limit, rlim_max: limit };
        assert_eq!(libc::setrlimit(libc::RLIMIT_FSIZE, &limit), 0);
    }
    let mut store = open(path).unwrap();
    for index in 0..10_000 {
        let written = store.append(index, &[record(index, 10_000)]).and_then(|()| store.sync());
        if let Err(error) = written {
            assert!(!matches!(error, Error::Misuse { .. } | Error::Corrupt { .. }), "{error:?}");
            assert!(matches!(store.sync(), Err(Error::Failed)), "a failed sync is not tried again");
            assert!(matches!(store.save_vote(b"v"), Err(Error::Failed)));
            eprintln!("synced through {}", index - 1);
            // Dropping the failed store must neither hang nor panic.
            return;
        }
    }
    panic!("the file size limit was never reached");
}

#[test]
fn interrupted_first_start_is_redone_only_if_nothing_was_stored() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    std::fs::write(dir.path().join("log/conf"), [0; 64]).unwrap();
    let mut store = open(dir.path()).unwrap();
    append(&mut *store, 0, 1, 10);
    store.sync().unwrap();
    drop(store);
    std::fs::write(dir.path().join("log/conf"), [0; 64]).unwrap();
    let error = open(dir.path()).err().unwrap();
    assert!(matches!(error, Error::Corrupt { .. }), "{error}");
}

#[test]
fn opens_after_a_crash_while_sled_wrote_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    append(&mut *store, 0, 1, 10);
    store.sync().unwrap();
    drop(store);
    std::fs::write(dir.path().join("log/snap.00000000FFFFFFFF.generating"), b"").unwrap();
    assert_eq!(open(dir.path()).unwrap().read(0..1, usize::MAX).unwrap(), [record(0, 10)]);
}
