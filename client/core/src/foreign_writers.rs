//! Decides whether a container that minijob did not start can write to the data of a job.

use std::path::{Path, PathBuf};

/// A container with this label is never reported. Its owner knows that it writes to a job's volume.
pub const IGNORE_LABEL: &str = "minijob.allow_writes";

/// Directories that monitoring tools mount to see the whole host.
const SYSTEM_PARENTS: [&str; 4] = ["/", "/tmp", "/var", "/var/lib"];

/// Directories that hold sockets, devices, logs and settings, which many containers share.
const SYSTEM_TREES: [&str; 7] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/log", "/var/run"];

/// A running container that minijob did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignContainer {
    pub name: String,
    /// The sources of its writable mounts.
    pub writes: Vec<Storage>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    Volume(String),
    Path(PathBuf),
}

impl Storage {
    /// Returns whether a writable mount of `self` gives access to `data`. Paths must not contain symbolic links.
    #[must_use]
    pub fn exposes(&self, data: &Self, docker_root: &Path) -> bool {
        match (self, data) {
            (Self::Volume(mounted), Self::Volume(name)) => mounted == name,
            // Tools such as Portainer mount the directory of all volumes.
            (Self::Path(mounted), Self::Volume(name)) => {
                mounted.starts_with(docker_root.join("volumes").join(name))
            }
            (Self::Path(mounted), Self::Path(path)) => {
                let overlaps = mounted.starts_with(path) || path.starts_with(mounted);
                overlaps && mounted.is_absolute() && !is_system(mounted) && !is_system(path)
            }
            (Self::Volume(_), Self::Path(_)) => false,
        }
    }
}

impl std::fmt::Display for Storage {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Volume(name) => write!(out, "volume {name}"),
            Self::Path(path) => path.display().fmt(out),
        }
    }
}

fn is_system(path: &Path) -> bool {
    SYSTEM_PARENTS.iter().any(|parent| path == Path::new(parent))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree))
        || path.extension().is_some_and(|extension| extension == "sock")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_that_reach_the_data_count() {
        let storage = |text: &str| match text.starts_with('/') {
            true => Storage::Path(text.into()),
            false => Storage::Volume(text.into()),
        };
        for (mounted, data, expected) in [
            ("pg", "pg", true),
            ("pg2", "pg", false),
            ("/var/lib/docker/volumes/pg/_data", "pg", true),
            ("/var/lib/docker/volumes/pg2/_data", "pg", false),
            ("/var/lib/docker/volumes", "pg", false),
            ("/", "pg", false),
            ("/srv/shop/db", "/srv/shop/db", true),
            ("/srv/shop/db/pg_wal", "/srv/shop/db", true),
            ("/srv/shop", "/srv/shop/db", true),
            ("/srv/shop/db2", "/srv/shop/db", false),
            ("/", "/srv/shop/db", false),
            ("/var/lib", "/var/lib/mysql", false),
            ("/var/lib/mysql", "/var/lib/mysql", true),
            ("/srv/shop", "/", false),
            ("/run/docker.sock", "/run/docker.sock", false),
            ("/home/me/docker.sock", "/home/me/docker.sock", false),
            ("/etc/localtime", "/etc/localtime", false),
        ] {
            let exposes = storage(mounted).exposes(&storage(data), Path::new("/var/lib/docker"));
            assert_eq!(exposes, expected, "{mounted} and {data}");
        }
    }
}
