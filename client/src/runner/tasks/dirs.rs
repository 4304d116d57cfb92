//! Directory layout of an allocation under `DATA_DIR/allocs/<id>`.
//!
//! `tasks/<task>` is a task's working directory, `shared` is visible to all tasks, `logs` holds their output,
//! `files` holds files that are mounted into containers, and `renderings` holds the agent's copies of
//! rendered templates.

use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use client_core::spec::Spec;

use crate::drivers::UserIds;

/// Closes an allocation's directory to other users, which protects the world-writable directories and the files
/// of containers in it. Processes that do not run as the agent's user enter it through the job's group.
///
/// # Errors
/// If the owner or the mode cannot be changed.
pub fn restrict(alloc: &Path, spec: &Spec) -> io::Result<()> {
    let job_gid = super::user::job_uid(spec);
    let has_process = spec.group.tasks.values().any(|task| task.container().is_none());
    if job_gid.is_none() && has_process && nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    std::fs::create_dir_all(alloc)?;
    chown(alloc, None, job_gid)?;
    std::fs::set_permissions(alloc, PermissionsExt::from_mode(if job_gid.is_some() { 0o710 } else { 0o700 }))
}

/// Creates the link `logs@NAMESPACE.JOB.GROUP.INDEX` to the logs, from whose name a log shipper takes its labels.
pub fn link_logs(alloc: &Path, spec: &Spec) {
    let name = format!("logs@{}.{}.{}.{}", spec.namespace, spec.job, spec.group_name, spec.index);
    // The link may exist from an earlier start, and no task depends on it.
    std::os::unix::fs::symlink("logs", alloc.join(name)).ok();
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskDirs {
    /// The task's private working directory.
    pub task: PathBuf,
    /// Shared by all tasks of the allocation. It is world-writable, because they may run as different users.
    pub shared: PathBuf,
    /// Output of all tasks. It belongs to the driver, not the tasks.
    pub logs: PathBuf,
    /// Staging directory for files that are mounted into a container at absolute paths.
    pub files: PathBuf,
    /// See [`super::renderings`].
    pub renderings: PathBuf,
    /// See [`super::artifacts`]. Only the agent can enter it.
    pub artifacts: PathBuf,
}

impl TaskDirs {
    #[must_use]
    pub fn new(alloc: &Path, task: &str) -> Self {
        Self {
            task: alloc.join("tasks").join(task),
            shared: alloc.join("shared"),
            logs: alloc.join("logs"),
            files: alloc.join("files").join(task),
            renderings: alloc.join("renderings").join(task),
            artifacts: alloc.join("artifacts").join(task),
        }
    }

    /// Creates the directories for a container. The task directory is world-writable, because the image
    /// decides which users exist. On the host, [`restrict`] protects it. It has no sticky bit, with which
    /// `fs.protected_symlinks` would let only the job's UID follow the links of an artifact.
    ///
    /// # Errors
    /// Returns the directory that could not be created.
    pub fn create_for_container(&self) -> Result<(), (PathBuf, io::Error)> {
        self.create(None)?;
        let world_writable = std::fs::Permissions::from_mode(0o777);
        let result = std::fs::set_permissions(&self.task, world_writable)
            .and_then(|()| std::fs::create_dir_all(&self.files));
        result.map_err(|error| (self.task.clone(), error))
    }

    /// Creates missing directories, and makes `user` the owner of the task directory. Idempotent.
    ///
    /// # Errors
    /// Returns the directory that could not be created.
    pub fn create(&self, user: Option<&UserIds>) -> Result<(), (PathBuf, io::Error)> {
        let with_path =
            |path: &Path, result: io::Result<()>| result.map_err(|error| (path.to_owned(), error));
        for path in [&self.task, &self.shared, &self.logs] {
            with_path(path, std::fs::create_dir_all(path))?;
        }
        let tasks = self.task.parent().unwrap_or(&self.task).to_owned();
        for (path, mode) in
            [(&tasks, 0o755), (&self.task, 0o700), (&self.shared, self.shared_mode()), (&self.logs, 0o700)]
        {
            with_path(path, std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode)))?;
        }
        if let Some(user) = user {
            with_path(&self.task, chown(&self.task, Some(user.uid), Some(user.gid)))?;
        }
        Ok(())
    }

    /// With the sticky bit, `fs.protected_regular` and `fs.protected_symlinks` keep a task from using the files of a task
    /// with another user. The bit is therefore set only where [`restrict`] cannot keep the node's other users out.
    fn shared_mode(&self) -> u32 {
        let alloc = self.shared.parent().and_then(|dir| dir.metadata().ok());
        let is_closed = alloc.is_some_and(|dir| dir.permissions().mode() & 0o007 == 0);
        if is_closed { 0o777 } else { 0o1777 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn creating_directories_is_idempotent() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let dirs = TaskDirs::new(dir.path(), "logs");
        dirs.create(None).expect("first create succeeds");
        std::fs::write(dirs.task.join("data"), "kept").expect("write file");
        dirs.create(None).expect("second create succeeds");
        assert_eq!(std::fs::read_to_string(dirs.task.join("data")).expect("read file"), "kept");
    }

    #[test]
    fn shared_directory_is_sticky_only_if_other_users_can_reach_it() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let dirs = TaskDirs::new(dir.path(), "web");

        for (alloc_mode, expected) in [(0o711, 0o1777), (0o710, 0o777), (0o700, 0o777)] {
            std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(alloc_mode))
                .expect("set the mode");
            dirs.create(None).expect("create the directories");
            assert_eq!(dirs.shared.metadata().expect("it exists").permissions().mode() & 0o7777, expected);
        }
    }

    #[test]
    fn error_names_directory_that_cannot_be_created() {
        let dir = tempfile::tempdir().expect("create temp dir");
        std::fs::write(dir.path().join("tasks"), "a file in the way").expect("write file");
        let dirs = TaskDirs::new(dir.path(), "web");
        let (path, _) = dirs.create(None).expect_err("a file blocks the directory");
        assert_eq!(path, dirs.task);
    }
}
