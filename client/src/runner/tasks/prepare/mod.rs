//! Builds a driver's start request from an allocation's specification.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client_core::fence;
use client_core::spec::Spec;
use jobspec::interpolate::{self, render};
use jobspec::template;
use jobspec::validate::rules;
use proto::ids::AllocId;
use proto::model::{ExitReason, Mount, Program, Task, TaskFile, Template};
use proto::names::alloc_name;

use super::container;
use super::dirs::{self, TaskDirs};
use super::env_files::{self, ReadEnvError};
use super::files::{self, WriteFileError};
use super::hidden_dirs::{self, HiddenPath};
use super::node_settings::NodeSettings;
use super::secrets::{SecretError, TaskSecrets};
use super::user::{self, Identity, Login, UserError, UserPolicy};
use super::variables::TaskVariables;
use super::volumes::{self, HostVolume, VolumeError};
use crate::drivers::isolation::{MissingVolume, UnknownName};
use crate::drivers::unix_sockets::{ClaimError, claim_mounts};
use crate::drivers::{self, AttemptId, Bind, Isolation, LogPolicy, LogSinks, StartSpec, UserIds};

pub(super) type Result<T, E = PrepareError> = std::result::Result<T, E>;
type Env = BTreeMap<String, String>;

/// An error that occurs before a task is passed to the driver.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    #[error(transparent)]
    Container(#[from] container::RootNotAllowed),
    #[error("{0}")]
    User(UserError),
    #[error("{field}: {unknown}")]
    Interpolate { field: &'static str, unknown: interpolate::UnknownName },
    #[error("{field}: the values of `${{...}}` exceed the limit of {limit} bytes")]
    Expansion { field: &'static str, limit: usize },
    /// A host path is invalid after interpolation.
    #[error("{field}: {path:?} is {problem}")]
    Path { field: &'static str, path: String, problem: &'static str },
    #[error("{0}")]
    Isolation(UnknownName),
    #[error("mount {0}")]
    Mount(MissingVolume),
    #[error(transparent)]
    HostVolume(#[from] VolumeError),
    #[error(transparent)]
    Hidden(#[from] HiddenPath),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("cannot create {}: {source}", path.display())]
    CreateDir { path: PathBuf, source: std::io::Error },
    /// The job's UID cannot open the `logs.file` of a container.
    #[error("logs.file {}: {source}; UID {uid} must be able to append to it", path.display())]
    LogFile { path: PathBuf, uid: u32, source: std::io::Error },
    #[error("{0}")]
    EnvFile(ReadEnvError),
    #[error("{0}")]
    File(WriteFileError),
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("template {name}: {diagnostic}")]
    Template { name: String, diagnostic: template::Diagnostic },
}

impl PrepareError {
    pub(super) fn template(template: &Template, diagnostic: template::Diagnostic) -> Self {
        let name =
            template.to.as_ref().map_or_else(|| "with `env: true`".to_owned(), |to| format!("for `{to}`"));
        Self::Template { name, diagnostic }
    }

    #[must_use]
    pub fn reason(&self) -> ExitReason {
        let (step, errno, job_fault) = match self {
            Self::User(UserError::Lookup { errno, .. }) => ("user", *errno as i32, false),
            Self::User(_) => ("user", 0, true),
            Self::Interpolate { .. } | Self::Expansion { .. } | Self::Path { .. } => ("interpolate", 0, true),
            Self::Container(_) => ("docker", 0, true),
            Self::Isolation(_) => ("isolation", 0, true),
            Self::Mount(_) | Self::Hidden(_) => ("volume", 0, true),
            Self::Claim(error) => ("volume", 0, error.is_job_fault()),
            Self::HostVolume(error) => return error.reason(),
            Self::CreateDir { source, .. } => ("directory", source.raw_os_error().unwrap_or(0), false),
            Self::LogFile { source, .. } => ("logs.file", source.raw_os_error().unwrap_or(0), true),
            Self::EnvFile(error) => ("env_files", error.errno(), error.is_job_fault()),
            Self::Secret(error) => return error.reason(),
            Self::Template { diagnostic, .. } => ("templates", 0, !diagnostic.is_transient()),
            Self::File(WriteFileError::Outside { .. }) => ("files", 0, true),
            Self::File(WriteFileError::Write { source, .. }) => {
                ("files", source.raw_os_error().unwrap_or(0), false)
            }
        };
        ExitReason::StartFailed { step: step.into(), errno, message: self.to_string(), job_fault }
    }
}

pub(super) struct TaskContext<'a> {
    pub(super) vars: TaskVariables<'a>,
    /// The environment, without the values of secrets.
    pub(super) env: BTreeMap<String, String>,
    pub(super) secrets: &'a TaskSecrets<'a>,
    /// The user on this node. `None` means the agent's user, or for a container, the image's user.
    pub(super) identity: Option<&'a Identity>,
}

/// Resolves a task's user, variables and environment, and passes them to `f`. Blocks on the disk and the user
/// database.
pub(super) fn with_task_context<T>(
    id: &AttemptId,
    spec: &Spec,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    f: impl FnOnce(TaskContext<'_>) -> Result<T>,
) -> Result<T> {
    let NodeSettings { node, users, .. } = node_settings;
    let alloc = AllocId(id.alloc);
    let task_name = id.task.as_str();
    let task = &spec.group.tasks[task_name];
    let dirs = TaskDirs::new(alloc_root, task_name);
    let settings = task.container();
    if settings.is_some() && !users.allow_root {
        container::check(&spec.namespace, &spec.group)?;
    }
    let identity = user::for_task(spec, task, &dirs.task, users).map_err(PrepareError::User)?;
    // The paths as the task sees them.
    let (task_dir, alloc_dir) = match settings {
        Some(_) => (Path::new(container::TASK_DIR), Path::new(container::ALLOC_DIR)),
        None => (dirs.task.as_path(), dirs.shared.as_path()),
    };
    let vars = TaskVariables { node, alloc, spec, task_name, task, task_dir, alloc_dir };
    let secrets = &TaskSecrets::load(spec, alloc_root, task_name);
    let env = environment(&vars, secrets, identity.as_ref(), users)?;
    f(TaskContext { vars, env, secrets, identity: identity.as_ref() })
}

/// Creates a task's directories and files, and returns the start request for the driver. `rendered` holds the
/// rendered templates. Blocks on the disk and the user database. Idempotent.
pub fn prepare(
    id: &AttemptId,
    spec: &Spec,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    rendered: &[TaskFile],
) -> Result<StartSpec> {
    let task = &spec.group.tasks[&id.task];
    let mut start = resolve(id, spec, node_settings, alloc_root)?;
    super::template_env::add_to(&mut start, task, rendered)?;
    dirs::restrict(alloc_root, spec)
        .map_err(|source| PrepareError::CreateDir { path: alloc_root.into(), source })?;
    // The executor does this check for a process.
    if task.container().is_some()
        && let Some(owner) = &start.log_sinks.owner
    {
        let opened = executor::logs::extra::ExtraWriter::new(start.log_sinks.clone()).try_open();
        opened.map_err(|(path, source)| PrepareError::LogFile { path, uid: owner.uid, source })?;
    }
    let user = start.user.as_ref();
    create_files(task, &TaskDirs::new(alloc_root, &id.task), user)?;
    dirs::link_logs(alloc_root, spec);
    write_secrets_and_templates(&TaskSecrets::load(spec, alloc_root, &id.task), user, rendered)?;
    // Only Docker's driver knows all the host paths of a container.
    if task.container().is_none() {
        let has_container = spec.group.has_containers();
        start.isolation.deny_unix_sockets = claim_mounts(&start, &[], has_container, &node_settings.volumes)?;
        drivers::process_views::record(&start, alloc_root, &node_settings.volumes)?;
    }
    if spec.one_off.is_some() {
        super::one_off::substitute_sleep(&mut start);
    }
    Ok(start)
}

/// Returns the start request for the driver without writing to the allocation's directory.
pub(super) fn resolve(id: &AttemptId, spec: &Spec, node: &NodeSettings, root: &Path) -> Result<StartSpec> {
    let host_volumes = volumes::resolve(&spec.group.volumes, &node.volumes)?;
    let dirs = TaskDirs::new(root, &id.task);
    with_task_context(id, spec, node, root, |context| {
        let secrets = context.secrets;
        let mut start = build_start_spec(context, id.attempt, &host_volumes, dirs, &node.users)?;
        secrets.add_to(&mut start)?;
        volumes::check_nested(&start, &host_volumes, &node.volumes)?;
        match &mut start.program {
            drivers::Program::Container(container) => container::apply_permissions(container, node),
            drivers::Program::Command(_) => hidden_dirs::apply(&mut start, node, root)?,
        }
        super::name_service::apply(&mut start, node);
        Ok(start)
    })
}

fn build_start_spec(
    context: TaskContext<'_>,
    attempt: u32,
    host_volumes: &BTreeMap<String, HostVolume>,
    dirs: TaskDirs,
    users: &UserPolicy,
) -> Result<StartSpec> {
    let TaskContext { vars, env, identity, .. } = context;
    let TaskVariables { alloc, spec, task_name, task, .. } = vars;
    let lookup = |name: &str| host_volumes.get(name).map(|volume| (volume.path.clone(), volume.read_only));
    let settings = task.container();
    let user = identity.map(|identity| &identity.user);
    let fill = |field, text: &str| expand_field(&vars, field, text, &env);
    let args = expand_all(&vars, "args", &task.args, &env, EXPANSION_BYTES)?;
    let workdir = task.workdir.as_deref().map(|workdir| fill("workdir", workdir)).transpose()?;
    let logs_file =
        task.logs.file.as_deref().map(|path| expand_path(&vars, "logs.file", path, &env)).transpose()?;
    let is_docker_volume =
        |mount: &&Mount| matches!(spec.group.volumes.get(&mount.volume), Some(volume) if volume.is_docker());
    let mounts: Vec<Mount> = task.mounts.iter().filter(|mount| !is_docker_volume(mount)).cloned().collect();
    let mut binds = Bind::resolve(&mounts, lookup).map_err(PrepareError::Mount)?;
    // The task's name in the journal, such as `shop.api.0/web`.
    let label = format!("{}/{task_name}", alloc_name(&spec.job, &spec.group_name, spec.index));
    let program = match &task.program {
        Program::Command(command) => drivers::Program::Command(command.clone()),
        Program::Container(settings) => {
            binds.extend(container::binds(&dirs, &container::split_files(&task.files).1));
            binds.extend(super::artifacts::binds(task, &dirs));
            let mut container = container::container(spec, task_name, settings, label.clone());
            let of_sandbox = container.sandbox.as_mut().and_then(|it| it.settings.hostname.as_mut());
            for hostname in container.settings.hostname.iter_mut().chain(of_sandbox) {
                *hostname = fill("docker.hostname", hostname)?;
            }
            drivers::Program::Container(Box::new(container))
        }
    };
    Ok(StartSpec {
        id: AttemptId { alloc: alloc.0, task: task_name.to_owned(), attempt },
        program,
        args,
        workdir: match settings {
            Some(_) => workdir.map(Into::into),
            // A relative path is resolved against the task directory. An absolute path replaces it.
            None => Some(workdir.map_or_else(|| dirs.task.clone(), |workdir| dirs.task.join(workdir))),
        },
        user: user.cloned(),
        log_dir: dirs.logs,
        logs: LogPolicy { files: task.logs.max_files, file_bytes: task.logs.max_file_bytes },
        log_sinks: LogSinks {
            owner: logs_file.as_ref().and_then(|_| users.for_host_files(spec, identity)),
            file: logs_file.map(Into::into),
            journal: task.logs.journald.then_some(label),
        },
        secrets_file: None,
        stop_signal: task.stop_signal,
        stop_timeout: task.stop_timeout,
        // Set by the caller after preparation.
        deadline_boot_ms: None,
        fence_grace: spec.fence.map_or(Duration::ZERO, |fence| fence::grace(fence.after, task.stop_timeout)),
        cpu_millis: task.resources.cpu_millis,
        limits: task.limits,
        isolation: Isolation::resolve(&task.confinement).map_err(PrepareError::Isolation)?,
        binds,
        dirs: vec![dirs.task, dirs.shared],
        env: env.into_iter().collect(),
    })
}

fn create_files(task: &Task, dirs: &TaskDirs, user: Option<&UserIds>) -> Result<()> {
    let dir_error = |(path, source)| PrepareError::CreateDir { path, source };
    let write =
        |dir: &Path, files: &[TaskFile]| files::write_all(dir, files, user).map_err(PrepareError::File);
    if task.container().is_some() {
        dirs.create_for_container().map_err(dir_error)?;
        let (relative, absolute) = container::split_files(&task.files);
        write(&dirs.task, &relative)?;
        write(&dirs.files, &absolute)?;
    } else {
        dirs.create(user).map_err(dir_error)?;
        write(&dirs.task, &task.files)?;
    }
    Ok(())
}

fn write_secrets_and_templates(
    secrets: &TaskSecrets<'_>,
    user: Option<&UserIds>,
    rendered: &[TaskFile],
) -> Result<()> {
    secrets.write_files(user)?;
    for (index, file) in rendered.iter().enumerate() {
        let written = secrets.write_rendered(index, file, user);
        let saved = written.and_then(|()| secrets.last_rendering(index)?.set(&file.content));
        saved.map_err(|source| PrepareError::File(WriteFileError::Write { to: file.to.clone(), source }))?;
    }
    Ok(())
}

/// Builds a task's environment. Later sources override earlier ones: built-in variables, environment files,
/// and the job's `env`.
fn environment(
    vars: &TaskVariables<'_>,
    secrets: &TaskSecrets<'_>,
    identity: Option<&Identity>,
    users: &UserPolicy,
) -> Result<Env> {
    let mut env = vars.environment();
    env.extend(secrets.files_dir().map(|dir| ("MINIJOB_SECRETS_DIR".to_owned(), dir)));
    let user = identity.map(|identity| &identity.user);
    if vars.task.container().is_none() {
        // A task that runs as the agent's user by default keeps the agent's `HOME`.
        let inherited = env.remove_entry("HOME").filter(|_| user.is_none() && vars.task.user.is_none());
        let login = identity.map_or_else(Login::of_agent, |identity| identity.login.clone());
        env.extend(login.variables().chain(inherited));
    }
    for file in &vars.task.env_files {
        let path = expand_path(vars, "env_files", &file.path, &env)?;
        let reader = users.for_host_files(vars.spec, identity);
        env.extend(env_files::read(file, &path, reader.as_ref(), users).map_err(PrepareError::EnvFile)?);
    }
    let values = expand_all(vars, "env", vars.task.env.values(), &env, EXPANSION_BYTES)?;
    env.extend(vars.task.env.keys().cloned().zip(values));
    Ok(env)
}

/// Maximum total size of the values that `args` or `env` interpolate. A small job can repeat a large value many times.
const EXPANSION_BYTES: usize = 1 << 20;

/// Interpolates strings. All substituted values together may have `limit` bytes.
fn expand_all(
    vars: &TaskVariables<'_>,
    field: &'static str,
    texts: impl IntoIterator<Item = impl AsRef<str>>,
    env: &Env,
    limit: usize,
) -> Result<Vec<String>> {
    let bytes = std::cell::Cell::new(0);
    let look_up = |name: &str| {
        let value = vars.look_up(name, env)?;
        bytes.set(bytes.get() + value.len());
        (bytes.get() <= limit).then_some(value)
    };
    let expanded: Result<_, _> = texts.into_iter().map(|text| render(text.as_ref(), &look_up)).collect();
    expanded.map_err(|unknown| match bytes.get() > limit {
        true => PrepareError::Expansion { field, limit },
        false => PrepareError::Interpolate { field, unknown },
    })
}

/// Interpolates a string that is a path.
fn expand_field(vars: &TaskVariables<'_>, field: &'static str, text: &str, env: &Env) -> Result<String> {
    Ok(expand_all(vars, field, [text], env, jobspec::validate::PATH_CHARS)?.concat())
}

fn expand_path(vars: &TaskVariables<'_>, field: &'static str, text: &str, env: &Env) -> Result<String> {
    let path = expand_field(vars, field, text, env)?;
    rules::absolute(&path).map_err(|problem| PrepareError::Path { field, path: path.clone(), problem })?;
    Ok(path)
}

#[cfg(test)]
pub(super) mod tests;
