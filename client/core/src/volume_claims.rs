//! Decides which tasks may use Unix sockets, so that no process and container can meet at a socket in a volume.
//!
//! Over such a socket, the process could pass a directory descriptor through which the container's root user opens
//! any file of the node. The driver that mounts a host path first *claims* it, and a task of the other driver then
//! runs without Unix sockets. Claims never expire, for two reasons: a task can pass its access on to tasks that
//! outlive it, and the outcome must not depend on the order in which tasks restart.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The kind of task that has mounted a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Claimant {
    Process,
    Container,
    /// A task of either driver that has no Unix sockets. It can still link or move the sockets of other tasks.
    WithoutSockets,
}

/// A host path that a task has mounted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// An absolute path without symbolic links.
    pub path: PathBuf,
    pub by: Claimant,
    pub writable: bool,
}

/// The claims of one node. No process and container that they describe can reach the same socket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claims(pub Vec<Claim>);

impl Claims {
    /// Adds the mounts of one task, each a path and whether it is writable. Mounts that an earlier claim covers add
    /// nothing. The cost is quadratic in the number of claims, unless nothing is added.
    ///
    /// # Errors
    /// Returns the path at which a process and a container could meet, and adds nothing. For
    /// [`Claimant::WithoutSockets`], this means that a writable mount spans the paths of both drivers.
    pub fn add(&mut self, by: Claimant, mounts: &[(PathBuf, bool)]) -> Result<(), PathBuf> {
        let known = self.0.len();
        for (path, writable) in mounts.iter().cloned() {
            let covers =
                |old: &Claim| old.by == by && old.writable >= writable && path.starts_with(&old.path);
            if (writable || by != Claimant::WithoutSockets) && !self.0.iter().any(covers) {
                self.0.push(Claim { path, by, writable });
            }
        }
        let Some(path) = (self.0.len() > known).then(|| self.meeting_point(by)).flatten() else {
            return Ok(());
        };
        self.0.truncate(known);
        Err(path)
    }

    /// Returns a path that both drivers reach and one can write to. The path is not claimed by `newcomer`.
    fn meeting_point(&self, newcomer: Claimant) -> Option<PathBuf> {
        let reached_by = |by| -> Vec<(&Claim, &Path)> {
            self.0.iter().filter(|claim| claim.by == by).map(|claim| (claim, self.reach(claim))).collect()
        };
        let containers = reached_by(Claimant::Container);
        reached_by(Claimant::Process).into_iter().find_map(|(process, reach)| {
            let (container, _) = containers.iter().find(|(container, other)| {
                (process.writable || container.writable)
                    && (reach.starts_with(other) || other.starts_with(reach))
            })?;
            Some(if newcomer == Claimant::Container { process } else { container }.path.clone())
        })
    }

    /// Returns the outermost writable path around a claim. A task that mounts it can link a socket anywhere inside.
    fn reach<'a>(&'a self, claim: &'a Claim) -> &'a Path {
        let outer = self.0.iter().filter(|outer| outer.writable && claim.path.starts_with(&outer.path));
        outer.map(|outer| &outer.path).min().unwrap_or(&claim.path)
    }
}

#[cfg(test)]
mod tests {
    use super::Claimant::{Container, Process, WithoutSockets};
    use super::*;

    /// Starts tasks in order, and returns how each one runs. A mount is writable unless it ends with `:ro`.
    fn start(claims: &mut Claims, tasks: &[(Claimant, &str)]) -> Vec<&'static str> {
        let mut start_one = |(by, mounts): &(Claimant, &str)| {
            let parse = |text: &str| (text.trim_end_matches(":ro").into(), !text.ends_with(":ro"));
            let mounts: Vec<_> = mounts.split(' ').map(parse).collect();
            match claims.add(*by, &mounts) {
                Ok(()) => "sockets",
                Err(_) => claims.add(WithoutSockets, &mounts).map_or("refused", |()| "none"),
            }
        };
        tasks.iter().map(&mut start_one).collect()
    }

    fn outcomes(tasks: &[(Claimant, &str)]) -> Vec<&'static str> {
        start(&mut Claims::default(), tasks)
    }

    #[test]
    fn second_driver_at_a_path_has_no_sockets() {
        for (first, second) in [(Process, Container), (Container, Process)] {
            for path in ["/srv/db", "/srv/db:ro", "/srv/db/wal", "/srv:ro", "/other /srv/db/a.sock:ro"] {
                assert_eq!(outcomes(&[(first, "/srv/db"), (second, path)]), ["sockets", "none"], "{path}");
                assert_eq!(outcomes(&[(first, "/srv/db"), (first, path)]), ["sockets", "sockets"], "{path}");
            }
        }
    }

    #[test]
    fn separate_paths_and_two_readers_keep_their_sockets() {
        assert_eq!(outcomes(&[(Process, "/srv/db"), (Container, "/srv/db2")]), ["sockets", "sockets"]);
        let tasks = [(Process, "/srv/tls:ro"), (Container, "/srv/tls:ro"), (Process, "/srv/tls")];
        assert_eq!(outcomes(&tasks), ["sockets", "sockets", "none"]);
    }

    #[test]
    fn no_task_can_link_a_socket_from_one_driver_to_the_other() {
        let tasks = [(Process, "/srv/a"), (Container, "/srv/b"), (Process, "/srv"), (Container, "/srv:ro")];
        assert_eq!(outcomes(&tasks), ["sockets", "sockets", "refused", "none"]);
        let tasks = [(Container, "/srv/b"), (Process, "/srv"), (Process, "/srv/a"), (Container, "/srv/c")];
        assert_eq!(outcomes(&tasks), ["sockets", "none", "none", "sockets"]);
    }

    #[test]
    fn conflict_names_the_path_of_the_other_driver() {
        let mut claims = Claims::default();
        start(&mut claims, &[(Process, "/srv/db")]);
        assert_eq!(claims.add(Container, &[("/srv".into(), false)]), Err("/srv/db".into()));
    }

    proptest::proptest! {
        #[test]
        fn restarts_in_any_order_change_nothing(tasks in proptest::collection::vec(
            (proptest::sample::select(vec![Process, Container]), "(/[ab]){1,3}(:ro)?( (/[ab]){1,3}(:ro)?)?"), 0..8,
        )) {
            let mut tasks: Vec<(Claimant, &str)> = tasks.iter().map(|(by, mounts)| (*by, mounts.as_str())).collect();
            let mut claims = Claims::default();
            let (mut first, after_first) = (start(&mut claims, &tasks), claims.clone());
            tasks.reverse();
            first.reverse();
            assert_eq!((start(&mut claims, &tasks), claims), (first, after_first));
        }
    }
}
