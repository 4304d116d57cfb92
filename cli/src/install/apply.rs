//! Applies an installation: writes the files and the cluster key, and starts the services.

use std::path::{Path, PathBuf};

use proto::error::Error;
use proto::key::ClusterKey;

use super::files::{AGENT, File, SERVER, under_root, write_if_needed};
use super::systemd::Systemd;

/// Installs a cluster key file for the services. An installed file is replaced only if the new file contains
/// its current key, as it does during a key rotation. Returns whether the file changed.
///
/// # Errors
/// `Kind::Refused` if a file is invalid or cannot be written, or if a different key is installed. Replacing
/// that key would remove the host from its cluster or undo a rotation.
pub fn install_key(root: &Path, from: &Path, to: &Path) -> Result<bool, Error> {
    let to_error = |error: proto::key::KeyError| Error::refused(error.to_string());
    let keys = ClusterKey::read_all(from).map_err(to_error)?;
    let target = under_root(root, to);
    if target.exists() {
        let existing = ClusterKey::read_all(&target).map_err(to_error)?;
        if existing == keys {
            return Ok(false);
        }
        if keys.contains(&existing[0]) {
            ClusterKey::replace(&keys, &target).map_err(to_error)?;
            return Ok(true);
        }
        let message = format!("{} contains a different key than {}", to.display(), from.display());
        let hint = "to keep this host in its cluster, omit --key-file, or pass the newest key file after a rotation; to move it to \
                    another cluster, run `minijob down --purge`, remove the file, and run `minijob up` again";
        return Err(Error::refused(message).hint(hint));
    }
    let dir = target.parent().unwrap_or(root);
    std::fs::create_dir_all(dir)
        .map_err(|cause| Error::refused(format!("cannot create {}: {cause}", dir.display())))?;
    ClusterKey::replace(&keys, &target).map_err(to_error)?;
    Ok(true)
}

/// Installs a join token for the agent, which reads the file whenever it must enroll. Returns whether the file
/// changed.
///
/// # Errors
/// `Kind::Refused` if the file cannot be written.
pub fn install_join_token(token: &pki::JoinToken, to: &Path) -> Result<bool, Error> {
    let text = format!("{}\n", token.reveal());
    if std::fs::read_to_string(to).is_ok_and(|installed| installed == text) {
        return Ok(false);
    }
    let created = to.parent().map_or(Ok(()), std::fs::create_dir_all);
    let written = created.and_then(|()| proto::fs::write_atomic(to, text.as_bytes(), 0o600));
    written.map(|()| true).map_err(|cause| Error::refused(format!("cannot write {}: {cause}", to.display())))
}

/// Writes missing or outdated files below `root`, then starts or restarts the units as needed. Returns the
/// paths that were written.
///
/// # Errors
/// `Kind::Refused` if a write or a `systemctl` call fails. Calling the function again resumes the
/// installation.
pub fn apply(root: &Path, files: &[File], systemd: Systemd<'_>) -> Result<Vec<PathBuf>, Error> {
    let mut written = Vec::new();
    for file in files {
        let to_error = |cause| Error::refused(format!("cannot write {}: {cause}", file.path.display()));
        if write_if_needed(root, file).map_err(to_error)? {
            written.push(file.path.clone());
        }
    }
    let units =
        || [SERVER, AGENT].into_iter().filter(|unit| files.iter().any(|file| file.path.ends_with(unit)));
    let rewrote = |unit: &str| written.iter().any(|path| path.ends_with(unit));
    if units().any(rewrote) {
        systemd.run(&["daemon-reload"])?;
    }
    for unit in units() {
        if !systemd.is_up(unit) {
            systemd.run(&["enable", "--now", unit])?;
        } else if rewrote(unit) {
            systemd.run(&["restart", unit])?;
        }
    }
    Ok(written)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::install::{Setup, planned_files};

    /// Creates a fake `systemctl` that logs its commands. A unit counts as running once it has been enabled.
    fn systemctl(dir: &Path) -> String {
        let path = dir.join("systemctl");
        let script = format!(
            "#!/bin/sh\ncd {}\ncase \"$1\" in is-*) test -e \"$3\";; *) echo \"$@\" >> orders; \
             if [ \"$1\" = enable ]; then : > \"$3\"; fi;; esac\n",
            dir.display()
        );
        std::fs::write(&path, script).expect("writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).expect("ours");
        path.display().to_string()
    }

    #[test]
    fn apply_is_idempotent_and_restarts_on_binary_move() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = systemctl(dir.path());
        let systemd = Systemd { program: &program };
        let root = dir.path().join("root");
        let commands = || std::fs::read_to_string(dir.path().join("orders")).unwrap_or_default();
        let files = planned_files(Path::new("/usr/bin/minijob"), &Setup::SingleNode);
        assert_eq!(apply(&root, &files, systemd).expect("works").len(), 4);
        let first =
            "daemon-reload\nenable --now minijob-server.service\nenable --now minijob-agent.service\n";
        assert_eq!(commands(), first);
        assert!(apply(&root, &files, systemd).expect("works").is_empty());
        assert_eq!(commands(), first, "no further systemctl commands");
        let moved = planned_files(Path::new("/opt/minijob"), &Setup::SingleNode);
        assert_eq!(apply(&root, &moved, systemd).expect("works").len(), 2);
        let then = "daemon-reload\nrestart minijob-server.service\nrestart minijob-agent.service\n";
        assert_eq!(commands(), format!("{first}{then}"));
    }

    #[test]
    fn agent_only_host_starts_only_the_agent() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = systemctl(dir.path());
        let setup =
            Setup::Cluster { servers: vec!["10.0.0.1:4650".to_owned()], local: None, advertise: None };
        let files = planned_files(Path::new("/usr/bin/minijob"), &setup);
        apply(&dir.path().join("root"), &files, Systemd { program: &program }).expect("works");
        let commands = std::fs::read_to_string(dir.path().join("orders")).expect("ordered");
        assert_eq!(commands, "daemon-reload\nenable --now minijob-agent.service\n");
    }

    #[test]
    fn installed_key_is_replaced_only_by_rotation() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, to) = (dir.path().join("root"), Path::new("/etc/minijob/cluster.key"));
        let (one, other) = (dir.path().join("one"), dir.path().join("other"));
        for path in [&one, &other] {
            ClusterKey::generate().expect("random").write_new(path).expect("written");
        }
        assert_eq!(install_key(&root, &one, to), Ok(true));
        assert_eq!(install_key(&root, &one, to), Ok(false), "the key is already installed");
        let installed = under_root(&root, to);
        assert_eq!(install_key(&root, &installed, to), Ok(false), "the source is the installed file");
        let error = install_key(&root, &other, to).expect_err("another cluster");
        assert!(error.message.contains("different key") && error.hint.contains("down --purge"), "{error:?}");
        let (old, new) = (ClusterKey::read(&one).expect("a key"), ClusterKey::read(&other).expect("a key"));
        ClusterKey::replace(&[new.clone(), old.clone()], &one).expect("written");
        assert_eq!(install_key(&root, &one, to), Ok(true), "a rotation is in progress");
        assert_eq!(ClusterKey::read_all(&installed).expect("both"), [new.clone(), old.clone()]);
        ClusterKey::replace(&[old], &one).expect("written");
        assert!(install_key(&root, &one, to).is_err(), "a rotation cannot be undone");
        assert_eq!(install_key(&root, &other, to), Ok(true), "the old key is retired");
        assert_eq!(ClusterKey::read_all(&installed).expect("one"), [new]);
        let mode = std::fs::metadata(&installed).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
