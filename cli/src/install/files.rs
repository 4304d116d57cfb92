//! The installed files: two units, which `up` overwrites, and two configuration files, which it only creates.

use std::path::{Path, PathBuf};

use super::setup::Setup;
use crate::config::SYSTEM_DIR;

pub const SERVER: &str = "minijob-server.service";
pub const AGENT: &str = "minijob-agent.service";

/// The path of the binary in the unit files, which the packages install unchanged.
const PACKAGED_PROGRAM: &str = "/usr/bin/minijob";

const SERVER_UNIT: &str = include_str!("minijob-server.service");
const AGENT_UNIT: &str = include_str!("minijob-agent.service");

/// Both units, in the order in which they start.
const ALL: [&str; 2] = [SERVER, AGENT];

const UNIT_DIR: &str = "/etc/systemd/system";

/// Where the packages install the units. A copy in [`UNIT_DIR`] would hide those of later packages.
const PACKAGE_UNIT_DIR: &str = "/usr/lib/systemd/system";

/// Determines whether an existing file is overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A systemd unit, which is overwritten whenever its contents differ.
    Unit,
    /// A configuration file, which is created if missing and then belongs to the operator.
    Config,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    pub path: PathBuf,
    pub text: String,
    pub kind: Kind,
}

/// Returns the files to install for services that run the binary at `program`.
#[must_use]
pub fn planned_files(program: &Path, setup: &Setup) -> Vec<File> {
    let (server, agent) = (format!("{SYSTEM_DIR}/server.yml"), format!("{SYSTEM_DIR}/agent.yml"));
    let unit = |name: &str, text| File { path: Path::new(UNIT_DIR).join(name), text, kind: Kind::Unit };
    let config = |path: &str, text: String| File { path: path.into(), text, kind: Kind::Config };
    let server_yml = setup.server_yml();
    let server_unit = server_yml.as_ref().map(|_| unit(SERVER, for_program(SERVER_UNIT, program)));
    let configs = server_yml.map(|text| config(&server, text)).into_iter();
    let configs = configs.chain([config(&agent, setup.agent_yml())]);
    configs.chain(server_unit).chain([unit(AGENT, for_program(AGENT_UNIT, program))]).collect()
}

/// Writes a file atomically below `root`, unless it is up to date. Returns whether it was written.
pub fn write_if_needed(root: &Path, file: &File) -> std::io::Result<bool> {
    let path = under_root(root, &file.path);
    let existing = match std::fs::read(&path) {
        Ok(existing) => Some(existing),
        Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => None,
        Err(cause) => return Err(cause),
    };
    let packaged =
        || std::fs::read(under_root(root, Path::new(PACKAGE_UNIT_DIR)).join(path.file_name()?)).ok();
    let is_up_to_date = match file.kind {
        Kind::Unit => existing.or_else(packaged).as_deref() == Some(file.text.as_bytes()),
        Kind::Config => existing.is_some(),
    };
    if is_up_to_date {
        return Ok(false);
    }
    let dir = path.parent().unwrap_or(root);
    std::fs::create_dir_all(dir)?;
    proto::fs::write_atomic(&path, file.text.as_bytes(), 0o644)?;
    Ok(true)
}

/// Removes the units below `root`, ignoring missing ones. Returns the removed paths.
///
/// # Errors
/// Any other I/O error.
pub fn remove_units(root: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut removed = Vec::new();
    for name in ALL {
        let path = Path::new(UNIT_DIR).join(name);
        match std::fs::remove_file(under_root(root, &path)) {
            Ok(()) => removed.push(path),
            Err(cause) if cause.kind() == std::io::ErrorKind::NotFound => {}
            Err(cause) => return Err(cause),
        }
    }
    Ok(removed)
}

/// Returns the candidates that are minijob data directories. Symbolic links and directories without any of
/// minijob's files are excluded, even if a configuration file names them.
#[must_use]
pub fn data_dirs(candidates: &[PathBuf]) -> Vec<PathBuf> {
    const MARKER_FILES: [&str; 4] = ["node_id", "allocs", "raft", "token"];
    let is_data_dir = |path: &&PathBuf| {
        let is_dir = std::fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir());
        is_dir && MARKER_FILES.iter().any(|name| path.join(name).exists())
    };
    candidates.iter().filter(is_data_dir).cloned().collect()
}

#[must_use]
pub fn under_root(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn for_program(unit: &str, program: &Path) -> String {
    unit.replace(PACKAGED_PROGRAM, &quoted(&program.display().to_string()))
}

/// Quotes a path for `ExecStart=`, escaping `%`, `$`, quotes and backslashes.
fn quoted(path: &str) -> String {
    let escaped = path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+%".contains(c);
    if escaped.chars().all(plain) { escaped } else { format!("\"{escaped}\"") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reinstall_changes_nothing_and_keeps_edited_config() {
        let root = tempfile::tempdir().expect("a directory");
        let files = planned_files(Path::new("/usr/bin/minijob"), &Setup::SingleNode);
        let put_all = |files: &[File]| -> Vec<bool> {
            files.iter().map(|file| write_if_needed(root.path(), file).expect("writable")).collect()
        };
        assert_eq!(put_all(&files), [true; 4]);
        assert_eq!(put_all(&files), [false; 4]);
        let config = under_root(root.path(), &files[0].path);
        std::fs::write(&config, "name: mine\n").expect("writable");
        let moved = planned_files(Path::new("/opt/minijob"), &Setup::SingleNode);
        assert_eq!(put_all(&moved), [false, false, true, true], "only the units name the program");
        assert_eq!(std::fs::read_to_string(config).expect("there"), "name: mine\n");
        assert_eq!(remove_units(root.path()).expect("writable").len(), 2);
        assert!(remove_units(root.path()).expect("writable").is_empty());
    }

    #[test]
    fn three_servers_example_matches_the_installed_files() {
        let servers = (1..4).map(|number| format!("10.0.0.{number}:4650")).collect();
        let own =
            super::super::LocalServer { listen: "10.0.0.1:4650".parse().expect("an address"), expect: 3 };
        let setup = Setup::Cluster { servers, local: Some(own), advertise: None };
        let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/three-servers/installed");
        for file in planned_files(Path::new("/usr/local/bin/minijob"), &setup) {
            let shown = example.join(file.path.file_name().expect("a file"));
            let text = std::fs::read_to_string(&shown).unwrap_or_default();
            assert_eq!(
                text,
                file.text,
                "{} must match the file that `up` writes on 10.0.0.1",
                shown.display()
            );
        }
    }

    #[test]
    fn only_minijob_data_directories_are_selected() {
        let root = tempfile::tempdir().expect("a directory");
        let (ours, others, link) =
            (root.path().join("ours"), root.path().join("others"), root.path().join("link"));
        std::fs::create_dir_all(ours.join("allocs")).expect("writable");
        std::fs::create_dir_all(others.join("photos")).expect("writable");
        std::os::unix::fs::symlink(&ours, &link).expect("writable");
        assert_eq!(data_dirs(&[ours.clone(), others, link, root.path().join("none")]), [ours]);
    }

    #[test]
    fn special_characters_in_paths_are_quoted() {
        assert_eq!(quoted("/usr/local/bin/minijob"), "/usr/local/bin/minijob");
        assert_eq!(quoted("/opt/my tools/100%/$x"), "\"/opt/my tools/100%%/$$x\"");
    }

    #[test]
    fn units_restart_always_and_tasks_outlive_the_agent() {
        let (server, agent) =
            (for_program(SERVER_UNIT, Path::new("/b")), for_program(AGENT_UNIT, Path::new("/b")));
        assert!(agent.contains("\nKillMode=process\n") && agent.contains("\nDelegate=yes\n"));
        for unit in [&server, &agent] {
            assert!(unit.contains("\nRestart=always\n") && unit.contains("\nOOMScoreAdjust=-900\n"));
        }
        assert!(server.contains("\nExecStart=/b server --config /etc/minijob/server.yml\n"));
    }
}
