//! Damaged or forged snapshot files. The reader never panics, and a file that it accepts can be written and read again.
#![no_main]

use std::io::Read as _;
use std::path::Path;

use fuzz::seed;
use libfuzzer_sys::fuzz_target;
use server::raft::snapshot::file as snapshot_file;

fuzz_target!(init: seed(seeds), |input: &[u8]| snapshot(input));

/// Creates a temporary directory, in memory if possible, because every write syncs.
fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.expect("a temporary directory")
}

fn snapshot(bytes: &[u8]) {
    let dir = scratch();
    let path = dir.path().join("1.snap");
    std::fs::write(&path, bytes).expect("written");
    let Ok(mut reader) = snapshot_file::Reader::open(&path) else { return };
    let meta = reader.meta().to_vec();
    let mut content = Vec::new();
    if reader.read_to_end(&mut content).is_err() {
        return;
    }
    snapshot_file::write(&path, &meta, |out| out.write_all(&content)).expect("written");
    let mut again = snapshot_file::Reader::open(&path).expect("a written file opens");
    assert_eq!(again.meta(), meta);
    assert_eq!(again.drain().expect("the file is intact"), content.len() as u64);
}

fn seeds() -> Vec<Vec<u8>> {
    let dir = scratch();
    let path = dir.path().join("1.snap");
    snapshot_file::write(&path, b"meta", |out| out.write_all(b"the content")).expect("written");
    vec![std::fs::read(&path).expect("the file exists")]
}
