//! Passes secrets to a task, as environment variables, files and the output of templates.
//!
//! Each task has a subdirectory in the memory-backed directory of [`crate::store::secrets`]. It holds `values`, a
//! copy of the allocation's secrets at the task's last start, and the directories `files`, `rendered` and
//! `renderings`. The task directory, which is on a disk, gets only links.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client_core::spec::Spec;
use executor::logs::redact::{Redactor, read_secrets};
use jobspec::template;
use prost::Message as _;
use proto::ids::AllocId;
use proto::model::{ExitReason, SecretRef, Task, TaskFile};
use proto::wire::v1;

use super::dirs::TaskDirs;
use super::files;
use super::perform::Context;
use super::renderings::LastRendering;
use crate::drivers::{Bind, StartSpec, UserIds};
use crate::node::problems::Problem;
use crate::store::secrets::{RECEIVED, find, limit_size, link};

const VALUES: &str = "values";
const FILES: &str = "files";
const RENDERED: &str = "rendered";

/// Maximum number of replaced values that are still redacted in an allocation.
const EARLIER_VALUES: usize = 16;

/// Mount point of `rendered` in a container.
const CONTAINER_RENDERED: &str = "/minijob/rendered";

#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("secret `{name}` is not available on this node: {reason}")]
    Missing { name: String, reason: String },
    #[error("secret `{name}` {problem}; pass it with `file` instead")]
    NotText { name: String, problem: &'static str },
    #[error("cannot write the task's secrets: {0}")]
    Write(#[from] io::Error),
}

impl SecretError {
    #[must_use]
    pub fn reason(&self) -> ExitReason {
        let job_fault = matches!(self, Self::NotText { .. });
        ExitReason::StartFailed { step: "secrets".into(), errno: 0, message: self.to_string(), job_fault }
    }
}

/// The secrets of one task. All methods block briefly.
pub struct TaskSecrets<'a> {
    task: &'a Task,
    dirs: TaskDirs,
    /// The task's memory-backed directory. `None` if the allocation has none.
    dir: Option<PathBuf>,
    /// The same directory through the allocation's link. A container must keep its mounts across a reboot.
    stable_dir: PathBuf,
    values: v1::Assignment,
}

impl<'a> TaskSecrets<'a> {
    /// Loads the values of the task's last start, or the latest values if it has not started.
    #[must_use]
    pub fn load(spec: &'a Spec, alloc_root: &Path, name: &str) -> Self {
        let root = spec.group.has_secrets().then(|| find(alloc_root)).flatten();
        Self {
            task: &spec.group.tasks[name],
            dirs: TaskDirs::new(alloc_root, name),
            values: root.as_ref().map(|root| values_of(root, name)).unwrap_or_default(),
            dir: root.map(|root| root.join(name)),
            stable_dir: link(alloc_root).join(name),
        }
    }

    /// Creates the directories, and selects the latest values for the next start.
    ///
    /// # Errors
    /// If the memory-backed storage is full.
    pub fn refresh(&self) -> Result<(), SecretError> {
        let Some(dir) = &self.dir else { return Ok(()) };
        // The image decides which users a container has, so all can read its files. Other users of the node cannot
        // reach them.
        let outer = if self.task.container().is_some() { 0o700 } else { 0o711 };
        for (path, mode) in [(dir.clone(), outer), (dir.join(FILES), 0o755), (dir.join(RENDERED), 0o755)] {
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            fs::set_permissions(&path, Permissions::from_mode(mode))?;
        }
        // A container's mounts are read-only, and the tasks of a rootless agent have its user anyway.
        if self.task.container().is_none() && rustix::process::geteuid().is_root() {
            let used = [(FILES, self.files_dir().is_some()), (RENDERED, self.has_rendered())];
            for (name, _) in used.into_iter().filter(|(_, is_used)| *is_used) {
                if let Err(error) = limit_size(&dir.join(name)) {
                    tracing::warn!(dir = %dir.display(), %error, "cannot mount a tmpfs to limit the size of a task's secret files");
                }
            }
        }
        let encoding = self.task.templates.iter().filter(|it| it.source.contains("urlencode"));
        Ok(select_values(dir, &encoding.flat_map(|it| template::secret_names(&it.source)).collect())?)
    }

    /// Returns the variables to add to the finished environment. Interpolation and templates must not see them,
    /// because their results are not kept secret.
    ///
    /// # Errors
    /// If a value is missing or cannot be a variable.
    pub fn environment(&self) -> Result<Vec<(String, String)>, SecretError> {
        let variables = self.task.secrets.iter().filter_map(|it| Some((it.env.clone()?, &it.name)));
        let read = |(variable, name): (String, &String)| match self.text(name)? {
            text if text.contains('\0') => {
                Err(SecretError::NotText { name: name.clone(), problem: "contains a NUL byte" })
            }
            text => Ok((variable, text)),
        };
        variables.map(read).collect()
    }

    /// Returns the value of `MINIJOB_SECRETS_DIR`, if the task has secret files.
    #[must_use]
    pub fn files_dir(&self) -> Option<String> {
        let dir = self.dir.as_ref().filter(|_| self.task.secrets.iter().any(|it| it.file.is_some()))?;
        Some(match self.task.container() {
            Some(_) => SecretRef::CONTAINER_DIR.into(),
            None => dir.join(FILES).display().to_string(),
        })
    }

    /// Returns the values that a template reads.
    ///
    /// # Errors
    /// If a value is missing or is not UTF-8.
    pub fn for_template(&self, source: &str) -> Result<BTreeMap<String, String>, SecretError> {
        template::secret_names(source).into_iter().map(|name| Ok((name.clone(), self.text(&name)?))).collect()
    }

    /// Adds the variables, the mounts of a container and the redaction of output to a start request.
    ///
    /// # Errors
    /// If a value is missing or cannot be a variable.
    pub fn add_to(&self, start: &mut StartSpec) -> Result<(), SecretError> {
        self.task.secrets.iter().try_for_each(|secret| self.value(&secret.name).map(drop))?;
        let variables = self.environment()?;
        start.env.retain(|(name, _)| variables.iter().all(|(other, _)| other != name));
        start.env.extend(variables);
        start.secrets_file = self.dir.as_ref().map(|dir| dir.join(VALUES));
        if self.task.container().is_some() {
            let secrets = self.task.secrets.iter().enumerate();
            let files =
                secrets.filter_map(|(index, it)| Some((format!("{FILES}/{index}"), it.container_path()?)));
            let rendered = self.has_rendered().then(|| (RENDERED.to_owned(), CONTAINER_RENDERED.to_owned()));
            for (from, to) in files.chain(rendered) {
                start.binds.push(Bind { read_only: true, ..Bind::new(self.stable_dir.join(from), to) });
            }

            for (index, template) in self.task.templates.iter().enumerate() {
                let Some(to) = &template.to else { continue };
                let Some(relative) = to.strip_prefix('/') else { continue };
                let source = match self.is_in_template(index) {
                    true => self.stable_dir.join(RENDERED).join(index.to_string()),
                    false => self.dirs.files.join(relative),
                };
                start.binds.push(Bind { read_only: true, ..Bind::new(source, to) });
            }
        }
        Ok(())
    }

    /// Writes the secret files. `user` is the user of a process task.
    ///
    /// # Errors
    /// If a value is missing or a file cannot be written.
    pub fn write_files(&self, user: Option<&UserIds>) -> Result<(), SecretError> {
        for (index, secret) in self.task.secrets.iter().enumerate() {
            let Some(name) = &secret.file else { continue };
            let content = self.value(&secret.name)?.clone();
            let dir = self.dir()?.join(FILES);
            if self.task.container().is_some() {
                let mode = secret.mode.unwrap_or(SecretRef::CONTAINER_MODE);
                write(&dir, TaskFile { to: index.to_string(), content, mode, owner: secret.owner }, None)?;
            } else {
                write(&dir, TaskFile { to: name.clone(), content, mode: 0o400, owner: None }, user)?;
                files::link(&self.dirs.task, name, &dir.join(name), user)?;
            }
        }
        Ok(())
    }

    /// Writes the output of template `index`: to memory if the template reads a secret, and otherwise to the task
    /// directory. A template with `env: true` has no file.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn write_rendered(&self, index: usize, file: &TaskFile, user: Option<&UserIds>) -> io::Result<()> {
        if self.is_env(index) {
            return Ok(());
        }
        if let Some(relative) = file.to.strip_prefix('/') {
            let (dir, to) = match self.is_in_template(index) {
                true => (self.dir()?.join(RENDERED), index.to_string()),
                false => (self.dirs.files.clone(), relative.to_owned()),
            };
            return write_mounted(&dir, TaskFile { to, ..file.clone() });
        }
        if !self.is_in_template(index) {
            return write(&self.dirs.task, file.clone(), user);
        }
        let (dir, name) = (self.dir()?.join(RENDERED), index.to_string());
        let (seen_as, mode) = match self.task.container() {
            Some(_) => (Path::new(CONTAINER_RENDERED), file.mode),
            None => (dir.as_path(), file.mode & 0o700),
        };
        write(&dir, TaskFile { to: name.clone(), content: file.content.clone(), mode, owner: None }, user)?;
        files::link(&self.dirs.task, &file.to, &seen_as.join(name), user)
    }

    /// Returns the agent's copy of the output of template `index`.
    ///
    /// # Errors
    /// If it belongs in memory-backed storage, and the allocation has none.
    pub fn last_rendering(&self, index: usize) -> io::Result<LastRendering> {
        self.copy(&index.to_string(), self.is_in_template(index))
    }

    /// Returns the agent's copy of the instances in the last renderings. A service's name may come from a secret.
    ///
    /// # Errors
    /// As for [`Self::last_rendering`].
    pub fn last_services(&self) -> io::Result<LastRendering> {
        self.copy("services", (0..self.task.templates.len()).any(|index| self.is_in_template(index)))
    }

    /// Returns the outputs that set the environment of the last start. Those of the other templates are empty.
    ///
    /// # Errors
    /// If a copy cannot be read.
    pub fn env_renderings(&self) -> Result<Vec<TaskFile>, SecretError> {
        let output = |index| {
            let content = if self.is_env(index) { self.last_rendering(index)?.read()? } else { Vec::new() };
            Ok(TaskFile { to: String::new(), content: content.into(), mode: 0, owner: None })
        };
        (0..self.task.templates.len()).map(output).collect()
    }

    fn copy(&self, name: &str, is_secret: bool) -> io::Result<LastRendering> {
        let dir = if is_secret { self.dir()?.join("renderings") } else { self.dirs.renderings.clone() };
        Ok(LastRendering::new(dir, name))
    }

    fn is_env(&self, index: usize) -> bool {
        self.task.templates.get(index).is_some_and(|it| it.to.is_none())
    }

    fn is_in_template(&self, index: usize) -> bool {
        self.task.templates.get(index).is_some_and(|it| !template::secret_names(&it.source).is_empty())
    }

    fn has_rendered(&self) -> bool {
        (0..self.task.templates.len()).any(|index| self.is_in_template(index) && !self.is_env(index))
    }

    fn dir(&self) -> io::Result<&Path> {
        self.dir.as_deref().ok_or_else(|| io::Error::other("the directory of the task's secrets was removed"))
    }

    fn value(&self, name: &str) -> Result<&Bytes, SecretError> {
        self.values.secrets.get(name).ok_or_else(|| {
            let unknown = "the agent has not received it or cannot store it; see `minijob node status`";
            let reason = self.values.secret_errors.get(name).map_or(unknown, String::as_str).to_owned();
            SecretError::Missing { name: name.to_owned(), reason }
        })
    }

    pub(super) fn text(&self, name: &str) -> Result<String, SecretError> {
        String::from_utf8(self.value(name)?.to_vec())
            .map_err(|_| SecretError::NotText { name: name.to_owned(), problem: "is not UTF-8" })
    }
}

/// Waits until the servers have sent the secrets of an allocation, if a reboot has removed them. A task without
/// secrets of its own also waits, because its output could not be redacted.
pub async fn wait_until_received(context: &Context, spec: &Spec, alloc: AllocId, task: &str) {
    let (mut received, dir) = (context.secrets_received.subscribe(), context.store.alloc_dir(alloc));
    if !spec.group.has_secrets() || received.borrow().contains(&alloc) {
        return;
    }
    let is_stored =
        context.run_for(spec.job_key(), move || find(&dir).is_some_and(|root| root.join(RECEIVED).exists()));
    if !is_stored.await.unwrap_or(true) {
        let waiting = context.conditions.of_task(alloc, task).scoped("missing secrets");
        let message = "a task waits for its secrets, which the servers must send again after a reboot";
        waiting.set(Some(Problem::new(message)));
        // The sender is part of `context`, so this cannot fail.
        let _ = received.wait_for(|all| all.contains(&alloc)).await;
    }
}

/// Writes the latest values to the `values` file in a task's directory `dir`.
///
/// A task may print a replaced value that another task or attempt has left in a file. The values of earlier starts
/// are therefore added for redaction, newest first, under names that no secret can have and that sort last. So is the URL
/// encoding of the secrets that are named in `in_urls`.
fn select_values(dir: &Path, in_urls: &BTreeSet<String>) -> io::Result<()> {
    let mut values = read_secrets(&dir.with_file_name(RECEIVED))?;
    for name in in_urls {
        let encoded =
            values.secrets.get(name).map(|value| template::url_encode(&String::from_utf8_lossy(value)));
        values.secrets.extend(encoded.map(|encoded| (format!("~url-{name}"), encoded.into())));
    }
    let tasks = fs::read_dir(dir.join(".."))?.flatten();
    let files = tasks.filter_map(|task| read_secrets(&task.path().join(VALUES)).ok());
    let earlier: BTreeSet<(String, Bytes)> = files.flat_map(|file| file.secrets).collect();
    let mut seen: BTreeSet<Bytes> = values.secrets.values().cloned().collect();
    let distinct = earlier.into_iter().map(|(_, value)| value).filter(|value| seen.insert(value.clone()));
    values.secrets.extend((0..EARLIER_VALUES).map(|index| format!("~{index:02}")).zip(distinct));
    proto::fs::write_atomic(&dir.join(VALUES), &values.encode_to_vec(), 0o600)
}

#[must_use]
pub fn redactor(alloc_root: &Path, task: &str) -> Redactor {
    find(alloc_root).map(|root| Redactor::new(values_of(&root, task).secrets.values())).unwrap_or_default()
}

fn values_of(root: &Path, task: &str) -> v1::Assignment {
    read_secrets(&root.join(task).join(VALUES))
        .or_else(|_| read_secrets(&root.join(RECEIVED)))
        .unwrap_or_default()
}

/// Writes a file that is mounted into a container by itself. Such a mount keeps showing a file that was replaced, so an
/// existing file is overwritten. No task can write to `dir`.
fn write_mounted(dir: &Path, file: TaskFile) -> io::Result<()> {
    let path = dir.join(&file.to);
    if !path.exists() {
        return write(dir, file, None);
    }

    // An agent that is not root cannot open its own read-only file.
    fs::set_permissions(&path, Permissions::from_mode(file.mode | 0o200))?;
    let existing = fs::OpenOptions::new().write(true).open(&path)?;
    existing.set_permissions(Permissions::from_mode(file.mode))?;

    // Truncating last keeps a reader from seeing an empty file.
    existing.write_all_at(&file.content, 0)?;
    existing.set_len(file.content.len() as u64)
}

fn write(dir: &Path, file: TaskFile, user: Option<&UserIds>) -> io::Result<()> {
    files::write_all(dir, &[file], user).map_err(|error| match error {
        files::WriteFileError::Write { source, .. } => source,
        other => io::Error::other(other),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_values_of_all_tasks_are_redacted_up_to_a_limit() {
        let root = tempfile::tempdir().expect("create temp dir");
        let start = |task: &str, value: String| {
            let secrets = [("db".to_owned(), value.clone().into())].into();
            let received = v1::Assignment { secrets, ..Default::default() };
            fs::write(root.path().join(RECEIVED), received.encode_to_vec()).expect("write the values");
            fs::create_dir_all(root.path().join(task)).expect("create directory");
            select_values(&root.path().join(task), &BTreeSet::new()).expect("select the values");
            let values = values_of(root.path(), task).secrets;
            assert_eq!(values["db"], value);
            Redactor::new(values.values())
        };
        start("main", "first".into());
        (10..40).for_each(|number| drop(start("other", format!("value{number}"))));
        let text = start("other", "last".into()).text("first value10 value39 last");
        assert_eq!(text, "[redacted] value10 [redacted] [redacted]");
    }

    #[test]
    fn mounted_file_is_updated_in_place() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let file = |content: &'static str| TaskFile {
            to: "etc/a".into(),
            content: content.into(),
            mode: 0o444,
            owner: None,
        };
        write_mounted(dir.path(), file("a long first version")).expect("writable");

        // An open file refers to the inode, as a mount does.
        let mounted = fs::File::open(dir.path().join("etc/a")).expect("the file exists");
        write_mounted(dir.path(), file("second")).expect("writable");

        assert_eq!(io::read_to_string(&mounted).expect("readable"), "second");
        assert_eq!(mounted.metadata().expect("readable").permissions().mode() & 0o777, 0o444);
    }
}
