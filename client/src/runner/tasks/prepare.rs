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
use proto::model::{ExitReason, Mount, Program, Task, TaskFile};
use proto::names::alloc_name;

use super::container;
use super::dirs::TaskDirs;
use super::env_files::{self, ReadEnvError};
use super::files::{self, WriteFileError};
use super::node_settings::NodeSettings;
use super::renderings::LastRendering;
use super::user::{self, Identity, Login, UserError, UserPolicy};
use super::variables::TaskVariables;
use super::volumes::{self, HostVolume, VolumeError};
use crate::drivers::isolation::{MissingVolume, UnknownName};
use crate::drivers::{self, AttemptId, Bind, Isolation, LogPolicy, LogSinks, StartSpec, UserIds};

/// An error that occurs before a task is passed to the driver.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The container requests access that this node does not allow.
    #[error(transparent)]
    Container(container::RootNotAllowed),
    /// The task's user cannot be resolved or is not allowed.
    #[error("{0}")]
    User(UserError),
    /// A string in the job refers to an unknown variable.
    #[error("{field}: {unknown}")]
    Interpolate {
        /// The task field that contains the string.
        field: &'static str,
        unknown: interpolate::UnknownName,
    },
    /// A host path is invalid after interpolation.
    #[error("{field}: {path:?} is {problem}")]
    Path {
        /// The task field that contains the path.
        field: &'static str,
        /// The interpolated path.
        path: String,
        problem: &'static str,
    },
    /// An rlimit or capability name is unknown to this agent.
    #[error("{0}")]
    Isolation(UnknownName),
    /// A mounted volume is not available.
    #[error("mount {0}")]
    Mount(MissingVolume),
    /// A volume cannot be resolved or is not allowed on this node.
    #[error(transparent)]
    HostVolume(VolumeError),
    /// A directory could not be created.
    #[error("cannot create {}: {source}", path.display())]
    CreateDir { path: PathBuf, source: std::io::Error },
    /// An environment file on the node cannot be used.
    #[error("{0}")]
    EnvFile(ReadEnvError),
    /// An embedded file cannot be written.
    #[error("{0}")]
    File(WriteFileError),
    /// A template cannot be rendered.
    #[error("template for `{to}`: {diagnostic}")]
    Template {
        /// The template's destination file.
        to: String,
        diagnostic: template::Diagnostic,
    },
}

impl PrepareError {
    /// Returns the exit reason to report.
    #[must_use]
    pub fn reason(&self) -> ExitReason {
        let (step, errno, job_fault) = match self {
            Self::User(UserError::Lookup { errno, .. }) => ("user", *errno as i32, false),
            Self::User(_) => ("user", 0, true),
            Self::Interpolate { .. } | Self::Path { .. } => ("interpolate", 0, true),
            Self::Container(_) => ("docker", 0, true),
            Self::Isolation(_) => ("isolation", 0, true),
            Self::Mount(_) => ("volume", 0, true),
            Self::HostVolume(error) => return error.reason(),
            Self::CreateDir { source, .. } => ("directory", source.raw_os_error().unwrap_or(0), false),
            Self::EnvFile(error) => ("env_files", error.errno(), error.is_job_fault()),
            Self::Template { .. } => ("templates", 0, true),
            Self::File(WriteFileError::Outside { .. }) => ("files", 0, true),
            Self::File(WriteFileError::Write { source, .. }) => {
                ("files", source.raw_os_error().unwrap_or(0), false)
            }
        };
        ExitReason::StartFailed { step: step.into(), errno, message: self.to_string(), job_fault }
    }
}

/// The resolved variables, environment and user of a task.
pub(super) struct TaskContext<'a> {
    /// Variables that the task may interpolate.
    pub(super) vars: TaskVariables<'a>,
    /// The complete environment.
    pub(super) env: BTreeMap<String, String>,
    /// The user on this node. `None` means the agent's user, or for a container, the image's user.
    pub(super) identity: Option<&'a Identity>,
}

/// Resolves a task's user, variables and environment, and passes them to `f`. Blocks on the disk and the user
/// database.
pub(super) fn with_task_context<T>(
    alloc: AllocId,
    spec: &Spec,
    task_name: &str,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    f: impl FnOnce(TaskContext<'_>) -> Result<T, PrepareError>,
) -> Result<T, PrepareError> {
    let NodeSettings { node, users, .. } = node_settings;
    let task = &spec.group.tasks[task_name];
    let dirs = TaskDirs::new(alloc_root, task_name);
    let settings = task.container();
    if let Some(settings) = settings {
        container::check(settings, users.allow_root).map_err(PrepareError::Container)?;
    }
    let identity = match settings {
        Some(_) => None,
        None => user::resolve(task.user.as_deref(), users).map_err(PrepareError::User)?,
    };
    // The paths as the task sees them.
    let (task_dir, alloc_dir) = match settings {
        Some(_) => (Path::new(container::TASK_DIR), Path::new(container::ALLOC_DIR)),
        None => (dirs.task.as_path(), dirs.shared.as_path()),
    };
    let vars = TaskVariables { node, alloc, spec, task_name, task, task_dir, alloc_dir };
    let env = environment(&vars, identity.as_ref(), users)?;
    f(TaskContext { vars, env, identity: identity.as_ref() })
}

/// Creates a task's directories and files, and returns the start request for the driver. `rendered` holds the
/// rendered templates. Blocks on the disk and the user database. Idempotent.
///
/// # Errors
/// See [`PrepareError`].
pub fn prepare(
    alloc: AllocId,
    spec: &Spec,
    task_name: &str,
    attempt: u32,
    node_settings: &NodeSettings,
    alloc_root: &Path,
    rendered: &[TaskFile],
) -> Result<StartSpec, PrepareError> {
    let start = resolve(alloc, spec, task_name, attempt, node_settings, alloc_root)?;
    create_files(
        &spec.group.tasks[task_name],
        &TaskDirs::new(alloc_root, task_name),
        start.user.as_ref(),
        rendered,
    )?;
    Ok(start)
}

/// Returns the start request for the driver without writing to the allocation's directory.
pub(super) fn resolve(
    alloc: AllocId,
    spec: &Spec,
    task_name: &str,
    attempt: u32,
    node_settings: &NodeSettings,
    alloc_root: &Path,
) -> Result<StartSpec, PrepareError> {
    let NodeSettings { volumes: policy, users, .. } = node_settings;
    let host_volumes =
        volumes::resolve(&spec.group.volumes, policy, users.allow_root).map_err(PrepareError::HostVolume)?;
    let dirs = TaskDirs::new(alloc_root, task_name);
    with_task_context(alloc, spec, task_name, node_settings, alloc_root, |context| {
        build_start_spec(context, attempt, &host_volumes, dirs)
    })
}

fn build_start_spec(
    context: TaskContext<'_>,
    attempt: u32,
    host_volumes: &BTreeMap<String, HostVolume>,
    dirs: TaskDirs,
) -> Result<StartSpec, PrepareError> {
    let TaskContext { vars, env, identity } = context;
    let TaskVariables { alloc, spec, task_name, task, .. } = vars;
    let lookup = |name: &str| host_volumes.get(name).map(|volume| (volume.path.clone(), volume.read_only));
    let settings = task.container();
    let user = identity.map(|identity| &identity.user);
    let fill = |field, text: &str| expand_field(&vars, field, text, &env);
    let args = task.args.iter().map(|arg| fill("args", arg)).collect::<Result<_, _>>()?;
    let workdir = task.workdir.as_deref().map(|workdir| fill("workdir", workdir)).transpose()?;
    let logs_file =
        task.logs.file.as_deref().map(|path| expand_path(&vars, "logs.file", path, &env)).transpose()?;
    let is_docker_volume =
        |mount: &&Mount| matches!(spec.group.volumes.get(&mount.volume), Some(volume) if volume.is_docker());
    let mounts: Vec<Mount> = task.mounts.iter().filter(|mount| !is_docker_volume(mount)).cloned().collect();
    let mut binds = Bind::resolve(&mounts, lookup).map_err(PrepareError::Mount)?;
    let label = identifier(spec, task_name);
    let program = match &task.program {
        Program::Command(command) => drivers::Program::Command(command.clone()),
        Program::Container(settings) => {
            binds.extend(container::binds(&dirs, &container::split_files(&task.files).1));
            drivers::Program::Container(Box::new(container::container(
                spec,
                task_name,
                settings,
                label.clone(),
            )))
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
        log_sinks: LogSinks { file: logs_file.map(Into::into), journal: task.logs.journald.then_some(label) },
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

/// Creates a task's directories, embedded files and rendered templates.
fn create_files(
    task: &Task,
    dirs: &TaskDirs,
    user: Option<&UserIds>,
    rendered: &[TaskFile],
) -> Result<(), PrepareError> {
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
    write(&dirs.task, rendered)?;
    for (index, file) in rendered.iter().enumerate() {
        let saved = LastRendering::new(dirs, index).set(&file.content);
        saved.map_err(|source| dir_error((dirs.renderings.clone(), source)))?;
    }
    Ok(())
}

/// Builds a task's environment. Later sources override earlier ones: built-in variables, environment files,
/// and the job's `env`.
fn environment(
    vars: &TaskVariables<'_>,
    identity: Option<&Identity>,
    users: &UserPolicy,
) -> Result<BTreeMap<String, String>, PrepareError> {
    let mut env = vars.environment();
    let user = identity.map(|identity| &identity.user);
    if vars.task.container().is_none() {
        // A task that runs as the agent's user by default keeps the agent's `HOME`.
        let inherited = env.remove_entry("HOME").filter(|_| user.is_none() && vars.task.user.is_none());
        let login = identity.map_or_else(Login::of_agent, |identity| identity.login.clone());
        env.extend(login.variables().chain(inherited));
    }
    for file in &vars.task.env_files {
        let path = expand_path(vars, "env_files", &file.path, &env)?;
        env.extend(env_files::read(file, &path, user, users).map_err(PrepareError::EnvFile)?);
    }
    let base = env.clone();
    for (name, value) in &vars.task.env {
        env.insert(name.clone(), expand_field(vars, "env", value, &base)?);
    }
    Ok(env)
}

fn expand_field(
    vars: &TaskVariables<'_>,
    field: &'static str,
    text: &str,
    env: &BTreeMap<String, String>,
) -> Result<String, PrepareError> {
    render(text, &|name| vars.look_up(name, env))
        .map_err(|unknown| PrepareError::Interpolate { field, unknown })
}

fn expand_path(
    vars: &TaskVariables<'_>,
    field: &'static str,
    text: &str,
    env: &BTreeMap<String, String>,
) -> Result<String, PrepareError> {
    let path = expand_field(vars, field, text, env)?;
    rules::absolute(&path).map_err(|problem| PrepareError::Path { field, path: path.clone(), problem })?;
    Ok(path)
}

/// Returns the task's name in the journal, such as `shop.api.0/web`.
fn identifier(spec: &Spec, task: &str) -> String {
    format!("{}/{task}", alloc_name(&spec.job, &spec.group_name, spec.index))
}

#[cfg(test)]
mod tests {
    use client_core::testing::spec;
    use proto::model::{JobType, Volume, VolumeSource};

    use super::super::user::{DefaultUser, UserPolicy};
    use super::super::variables::tests::node;
    use super::super::volumes::VolumePolicy;
    use super::*;

    fn node_settings(volumes: VolumePolicy) -> NodeSettings {
        let users = UserPolicy { default_user: DefaultUser::SameAsAgent, allow_root: true };
        NodeSettings { node: node(), users, volumes }
    }

    fn prepared(change: impl FnOnce(&mut Task)) -> Result<StartSpec, PrepareError> {
        let dir = tempfile::tempdir().expect("create temp dir");
        let mut spec = spec(JobType::Service, &["web"]);
        change(spec.group.tasks.get_mut("web").expect("task exists"));
        prepare(AllocId(5), &spec, "web", 2, &node_settings(VolumePolicy::default()), dir.path(), &[])
    }

    #[test]
    fn host_volume_is_mounted_or_fails_start_if_undeclared() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let mut spec = spec(JobType::Service, &["web"]);
        let data = Volume { read_only: true, ..Volume::new(VolumeSource::Host("pg".into())) };
        spec.group.volumes.insert("data".into(), data);
        let mount =
            Mount { volume: "data".into(), to: "/srv/data".into(), read_only: false, options: Vec::new() };
        spec.group.tasks.get_mut("web").expect("task exists").mounts.push(mount);
        let policy = VolumePolicy { named: [("pg".into(), dir.path().into())].into(), ..Default::default() };
        let start = prepare(AllocId(5), &spec, "web", 1, &node_settings(policy), dir.path(), &[])
            .expect("prepare succeeds");
        let bind = &start.binds[0];
        assert_eq!((bind.target.as_path(), bind.read_only), (Path::new("/srv/data"), true));
        assert_eq!(bind.source, dir.path().canonicalize().expect("entry exists"));

        let error =
            prepare(AllocId(5), &spec, "web", 1, &node_settings(VolumePolicy::default()), dir.path(), &[]);
        let reason = error.expect_err("the volume is not declared").reason();
        let ExitReason::StartFailed { step, message, job_fault, .. } = reason else { panic!("{reason:?}") };
        assert_eq!((step.as_str(), job_fault, message.contains("pg")), ("volume", true, true), "{message}");
    }

    #[test]
    fn args_env_and_workdir_are_interpolated() {
        let start = prepared(|task| {
            task.env.insert("DB".into(), "pg-${alloc.index}".into());
            task.args = vec!["--listen=${addr.http}".into(), "$${x}".into(), "${env.DB}".into()];
            task.workdir = Some("sub".into());
        })
        .expect("prepare succeeds");
        assert_eq!(start.args, ["--listen=10.0.0.7:20001", "${x}", "pg-0"]);
        assert!(start.env.contains(&("DB".into(), "pg-0".into())), "{:?}", start.env);
        let workdir = start.workdir.expect("workdir is set");
        assert!(workdir.ends_with("tasks/web/sub"), "{workdir:?}");
        assert_eq!(start.id.attempt, 2);
    }

    #[test]
    fn env_overrides_env_files_and_later_files_override_earlier() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(path("1.env"), "A=1\nB=1\nC=1\nHOST=db\n").expect("write file");
        std::fs::write(path("2.env"), "B='2'\nC=2\n").expect("write file");
        let start = prepared(|task| {
            let file = |name| proto::model::NodeEnvFile { path: path(name), optional: false };
            task.env_files = vec![file("1.env"), file("2.env")];
            task.env.insert("C".into(), "3".into());
            task.env.insert("URL".into(), "pg://${env.HOST}".into());
        })
        .expect("prepare succeeds");
        for (name, value) in [("A", "1"), ("B", "2"), ("C", "3"), ("URL", "pg://db")] {
            assert!(start.env.contains(&(name.into(), value.into())), "{name}: {:?}", start.env);
        }
    }

    #[test]
    fn missing_env_file_is_job_fault_and_named() {
        let error = prepared(|task| {
            let path = "/etc/no-such-${job.name}.env".to_owned();
            task.env_files = vec![proto::model::NodeEnvFile { path, optional: false }];
        })
        .expect_err("the file is missing");
        let ExitReason::StartFailed { step, errno, message, job_fault } = error.reason() else {
            panic!("{error}")
        };
        assert_eq!((step.as_str(), errno, job_fault), ("env_files", 2, true));
        assert!(message.contains("/etc/no-such-shop.env"), "{message}");
    }

    #[test]
    fn interpolated_path_with_parent_component_is_job_fault() {
        let start = prepared(|task| task.logs.file = Some("/var/log/${alloc.index}.log".into()));
        assert_eq!(start.expect("prepare succeeds").log_sinks.file, Some("/var/log/0.log".into()));
        let error = prepared(|task| {
            task.env.insert("WHERE".into(), "../../etc/x".into());
            task.logs.file = Some("/var/log/${env.WHERE}".into());
        })
        .expect_err("the path contains `..`");
        assert_eq!(
            error.to_string(),
            "logs.file: \"/var/log/../../etc/x\" is not normalized: it contains `..`"
        );
        assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }));
    }

    #[test]
    fn embedded_file_outside_task_directory_is_job_fault() {
        let file = |to: &str| proto::model::TaskFile { to: to.into(), content: "x".into(), mode: 0o600 };
        prepared(|task| task.files = vec![file("local/x.conf")]).expect("prepare succeeds");
        let error = prepared(|task| task.files = vec![file("../x")])
            .expect_err("the path escapes the task directory");
        assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }), "{error}");
    }

    #[test]
    fn unknown_user_is_job_fault_and_named() {
        let error = prepared(|task| task.user = Some("no-such-user-here".into()))
            .expect_err("the user does not exist");
        let reason = error.reason();
        let ExitReason::StartFailed { step, message, job_fault, .. } = reason else { panic!("{reason:?}") };
        assert_eq!((step.as_str(), job_fault, message.contains("no-such-user-here")), ("user", true, true));
    }

    #[test]
    fn unknown_variable_is_job_fault_and_named() {
        let error = prepared(|task| task.args = vec!["${port.nope}".into()])
            .expect_err("the variable does not exist");
        assert_eq!(error.to_string(), "args: unknown variable `${port.nope}`");
        assert!(matches!(error.reason(), ExitReason::StartFailed { job_fault: true, .. }));
    }
}
