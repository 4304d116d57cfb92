//! Removes the namespaces, processes, mounts and directories of killed runs. Their names identify the owning
//! process.

use std::path::Path;

use nix::mount::{MntFlags, umount2};
use support::process::is_alive;

use super::PREFIX;
use super::netns::{NETNS_DIR, Netns};

/// Removes the leftovers of all runs whose process has exited.
pub(super) fn sweep() {
    let mut names = names_in(Path::new(NETNS_DIR));
    names.extend(names_in(&std::env::temp_dir()));
    let mut dead: Vec<String> = names.iter().filter_map(|name| run_of(name)).collect();
    dead.sort();
    dead.dedup();
    for run in dead.iter().filter(|run| has_ended(run)) {
        remove(&std::env::temp_dir().join(run));
    }

    // A run with its own `/run` and `/tmp` leaves only cgroups behind.
    crate::systemd_host::sweep(has_ended);
}

fn has_ended(run: &str) -> bool {
    owner(run).is_some_and(|pid| !is_alive(pid))
}

/// Removes the processes, namespaces, mounts and files of the run that owns `dir`.
pub(super) fn remove(dir: &Path) {
    let run = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let is_of_run = |name: &str| run_of(name).as_ref() == Some(&run);
    for netns in names_in(Path::new(NETNS_DIR)).iter().filter(|name| is_of_run(name)) {
        Netns::from_name(netns).remove();
    }
    crate::systemd_host::sweep(is_of_run);
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let below = |path: &&str| Path::new(path).starts_with(dir);
    for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)).filter(below) {
        umount2(path, MntFlags::MNT_DETACH).ok();
    }
    std::fs::remove_dir_all(dir).ok();
}

/// Extracts the run ID from a name: the prefix, the owner's PID and the run number.
fn run_of(name: &str) -> Option<String> {
    let rest = name.strip_prefix(PREFIX)?;
    let mut parts = rest.splitn(3, '-');
    let (pid, number) = (parts.next()?, parts.next()?);
    pid.parse::<u32>().ok()?;
    number.parse::<u32>().ok()?;
    Some(format!("{PREFIX}{pid}-{number}"))
}

fn owner(run: &str) -> Option<u32> {
    run.strip_prefix(PREFIX)?.split('-').next()?.parse().ok()
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

#[test]
fn name_identifies_its_run_and_owner() {
    let run = format!("{PREFIX}17-3");
    for name in [run.clone(), format!("{run}-m0"), format!("{run}-switch")] {
        assert_eq!(run_of(&name), Some(run.clone()));
    }
    assert_eq!(owner(&run), Some(17));
    assert_eq!([run_of("minijob-faults-x-1"), run_of("minijob-e2e-1-1"), run_of(PREFIX)], [None, None, None]);
}
