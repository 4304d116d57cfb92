//! The parts of `operator snapshot` that need no server.

use proto::ids::{ClusterEpoch, Revision};
use proto::time::Timestamp;
use server_core::state::backup::{self, Meta};
use server_core::state::{Epochs, State};

use crate::sandbox::Sandbox;

const FILE: &str = "a.snapshot";

/// Returns a sandbox that contains the snapshot of an empty cluster, and the bytes of that snapshot.
fn setup() -> (Sandbox, Vec<u8>) {
    let sandbox = Sandbox::new();
    let epochs = Epochs { current: Some(ClusterEpoch(5)), ..Epochs::default() };
    let state = State { epochs, revision: Revision(7), ..State::default() };
    let bytes = backup::write(&state, &Meta::new(&state, Timestamp(1_700_000_000_125)), Vec::new());
    let bytes = bytes.expect("writing to memory cannot fail");
    std::fs::write(sandbox.path(FILE), &bytes).expect("written");
    (sandbox, bytes)
}

#[test]
fn inspect_shows_cluster_id_and_contents() {
    let (sandbox, bytes) = setup();
    let output = sandbox.run(&["operator", "snapshot", "inspect", FILE]);
    assert_eq!(output.code, Some(0), "{output:#?}");
    let lines: Vec<&str> = output.stdout.lines().collect();
    assert_eq!(
        lines[0],
        format!("file        a.snapshot, {}, verified", proto::text::size(bytes.len() as u64))
    );
    assert_eq!(lines[1], format!("cluster     {}", ClusterEpoch(5)));
    assert!(lines[2].starts_with("taken       2023-11-14T22:13:20.125Z ("), "{output:#?}");
    assert_eq!(lines[3..5], ["revision    7", "content     0 jobs, 0 nodes, 0 allocations"]);
    let json = sandbox.run(&["operator", "snapshot", "inspect", FILE, "--json"]).json();
    assert_eq!(json["cluster"], ClusterEpoch(5).to_string());
    assert_eq!(
        (&json["taken_at"], &json["bytes"]),
        (&"2023-11-14T22:13:20.125Z".into(), &bytes.len().into())
    );
}

#[test]
fn restore_rejects_invalid_files_before_connecting() {
    let (sandbox, mut bytes) = setup();
    let last = bytes.len() - 10;
    bytes[last] ^= 1;
    std::fs::write(sandbox.path(FILE), &bytes).expect("written");
    let restore = |file| sandbox.run(&["operator", "snapshot", "restore", "--yes", file]);
    let hint = "hint: copy the file again from its source, or use an older snapshot\n";
    let expected = "error: a.snapshot cannot be used: the file is corrupt: checksum mismatch at block 0\n";
    restore(FILE).expect(2, "", &format!("{expected}{hint}"));
    restore("b.snapshot").expect(3, "", "error: file b.snapshot not found\n");
    let file = sandbox.file("web.yml", "name: web\n");
    restore(&file).expect(2, "", "error: web.yml cannot be used: the file is not a minijob snapshot\n");
}

#[test]
fn restore_requires_confirmation() {
    let (sandbox, _) = setup();
    let refused = sandbox.run(&["operator", "snapshot", "restore", FILE]);
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    assert!(
        refused.stderr.contains("0 jobs, 0 nodes, 0 allocations\nhint: pass `--yes` to confirm"),
        "{refused:#?}"
    );
}

#[test]
fn save_needs_force_to_overwrite_and_cleans_up() {
    let (sandbox, bytes) = setup();
    let save = |args: &[&str]| {
        sandbox.run_against("http://127.0.0.1:1", &[&["operator", "snapshot", "save"], args].concat())
    };
    save(&[FILE]).expect(
        1,
        "",
        "error: a.snapshot already exists\nhint: choose another name, or pass `--force` to overwrite it\n",
    );
    for args in [&["--force", FILE][..], &["b.snapshot"]] {
        assert_eq!(save(args).code, Some(4), "no server is running");
    }
    assert_eq!(std::fs::read(sandbox.path(FILE)).expect("exists"), bytes);
    let names = std::fs::read_dir(sandbox.home())
        .expect("readable")
        .map(|entry| entry.expect("readable").file_name());
    assert_eq!(names.collect::<Vec<_>>(), [FILE]);
}
