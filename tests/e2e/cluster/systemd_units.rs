//! The units that `minijob up` installs are valid.

use std::process::Command;

use support::command::{CommandOutput, clean_command};

#[test]
fn systemd_analyze_accepts_the_units() {
    let planned = CommandOutput::from(clean_command(&["up", "--dry-run"]).output().expect("minijob runs"));
    assert_eq!(planned.code, 0, "{planned:?}");
    let dir = tempfile::tempdir().expect("a directory");
    let mut units = Vec::new();
    for file in planned.stdout.split("## /etc/systemd/system/").skip(1) {
        let (name, rest) = file.split_once('\n').expect("a file has a heading");
        let path = dir.path().join(name);
        std::fs::write(&path, rest.split("\n## ").next().unwrap_or(rest)).expect("written");
        units.push(path);
    }
    assert_eq!(units.len(), 2, "{planned:?}");
    let verified = Command::new("systemd-analyze").arg("verify").args(&units).output();
    let verified = CommandOutput::from(verified.expect("systemd-analyze is installed"));
    assert!(verified.code == 0 && !verified.stderr.contains("minijob"), "{verified:?}");
}
