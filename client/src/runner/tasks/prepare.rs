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
use proto::model::{EndReason, Mount, Program, TaskFile};

use super::container;
use super::env_files::{self, ReadEnvError};
use super::files::{self, WriteFileError};
use super::folders::Folders;
use super::node_settings::NodeSettings;
use super::user::{self, Identity, UserError, UserPolicy};
use super::variables::TaskVariables;
use super::volumes::{self, HostVolume, VolumeError};
use crate::drivers::isolation::{NoPlace, UnknownName};
use crate::drivers::{self, AttemptId, Bind, Isolation, LogAlso, LogPolicy, StartSpec, UserIds};

/// Why a task could not even be handed to the driver.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// It is a container that wants more than this node gives.
    #[error(transparent)]
    Container(container::NotAllowed),
    /// It cannot run as the user it should.
    #[error("{0}")]
    User(UserError),
    /// A text of the job names something that is not here.
    #[error("{field}: {unknown}")]
    Interpolate {
        /// Where in the task.
        field: &'static str,
        /// What.
        unknown: interpolate::UnknownName,
    },
    /// A path of the node is none when it is filled in.
    #[error("{field}: {path:?} is {fault}")]
    Path {
        /// Where in the task.
        field: &'static str,
        /// As it came out.
        path: String,
        /// What is wrong with it.
        fault: &'static str,
    },
    /// A limit or capability has a name that this agent does not know.
    #[error("{0}")]
    Isolation(UnknownName),
    /// A volume that it mounts is not to be had.
    #[error("mount {0}")]
    Volume(NoPlace),
    /// This node does not give a volume to jobs.
    #[error(transparent)]
    Place(VolumeError),
    /// A folder could not be made.
    #[error("cannot make {}: {source}", path.display())]
    Folder {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// An environment file of the node cannot be used.
    #[error("{0}")]
    EnvFile(ReadEnvError),
    /// A file of the job cannot be written.
    #[error("{0}")]
    File(WriteFileError),
    /// A template comes to nothing here.
    #[error("template of `{to}`: {fault}")]
    Template {
        /// The file that it would make.
        to: String,
        /// What is wrong.
        fault: template::Diagnostic,
    },
}

impl PrepareError {
    /// Returns what servers are told, and whether the same start must fail again.
    #[must_use]
    pub fn reason(&self) -> (EndReason, bool) {
        let (step, errno, hopeless) = match self {
            Self::User(UserError::Lookup { errno, .. }) => ("user", *errno as i32, false),
            Self::User(_) => ("user", 0, true),
            Self::Interpolate { .. } | Self::Path { .. } => ("interpolate", 0, true),
            Self::Container(_) => ("docker", 0, true),
            Self::Isolation(_) => ("confine", 0, true),
            Self::Volume(_) => ("volume", 0, true),
            Self::Place(error) => return error.reason(),
            // A full disk may have room again.
            Self::Folder { source, .. } => ("folder", source.raw_os_error().unwrap_or(0), false),
            Self::EnvFile(error) => ("env_files", error.errno(), error.is_hopeless()),
            // A key may come.
            Self::Template { .. } => ("templates", 0, false),
            Self::File(WriteFileError::Outside { .. }) => ("files", 0, true),
            Self::File(WriteFileError::Write { source, .. }) => {
                ("files", source.raw_os_error().unwrap_or(0), false)
            }
        };
        (EndReason::StartFailed { step: step.into(), errno, message: self.to_string() }, hopeless)
    }
}

/// A task as it is where it runs.
pub(super) struct TaskContext<'a> {
    /// What it may know.
    pub(super) facts: TaskVariables<'a>,
    /// Its whole environment.
    pub(super) env: BTreeMap<String, String>,
    /// Who it is on this node; none: whoever runs the agent, or a container, whose image says so.
    pub(super) identity: Option<&'a Identity>,
}

/// Finds out who a task is here and what it is told, and goes on with that. Blocks on the disk and the user database.
pub(super) fn in_scene<T>(
    alloc: AllocId,
    spec: &Spec,
    task_name: &str,
    local: &NodeSettings,
    alloc_folder: &Path,
    go_on: impl FnOnce(TaskContext<'_>) -> Result<T, PrepareError>,
) -> Result<T, PrepareError> {
    let NodeSettings { node, users, .. } = local;
    let task = &spec.group.tasks[task_name];
    let folders = Folders::of(alloc_folder, task_name);
    let settings = task.container();
    if let Some(settings) = settings {
        container::check(settings, users.allow_root).map_err(PrepareError::Container)?;
    }
    let identity = match settings {
        Some(_) => None,
        None => user::resolve(task.user.as_deref(), users).map_err(PrepareError::User)?,
    };
    // As the task sees them.
    let (task_dir, alloc_dir) = match settings {
        Some(_) => (Path::new(container::TASK_DIR), Path::new(container::ALLOC_DIR)),
        None => (folders.task.as_path(), folders.shared.as_path()),
    };
    let facts = TaskVariables { node, alloc, spec, task_name, task, task_dir, alloc_dir };
    let home = identity.as_ref().map(|identity| identity.home.display().to_string());
    let env = environment(&facts, home, identity.as_ref().map(|identity| &identity.user), users)?;
    go_on(TaskContext { facts, env, identity: identity.as_ref() })
}

/// Makes the folders and files of a task, `made` among them, and returns what the driver is to start. Blocks on the disk and the user
/// database; a second call for the same attempt gives the same.
///
/// # Errors
/// See [`PrepareError`].
pub fn prepare(
    alloc: AllocId,
    spec: &Spec,
    task_name: &str,
    attempt: u32,
    local: &NodeSettings,
    alloc_folder: &Path,
    made: &[TaskFile],
) -> Result<StartSpec, PrepareError> {
    let places = volumes::resolve(&spec.group.volumes, &local.volumes).map_err(PrepareError::Place)?;
    let folders = Folders::of(alloc_folder, task_name);
    in_scene(alloc, spec, task_name, local, alloc_folder, |scene| {
        start_of(scene, attempt, &places, folders, made)
    })
}

fn start_of(
    scene: TaskContext<'_>,
    attempt: u32,
    places: &BTreeMap<String, HostVolume>,
    folders: Folders,
    made: &[TaskFile],
) -> Result<StartSpec, PrepareError> {
    let TaskContext { facts, env, identity } = scene;
    let TaskVariables { alloc, spec, task_name, task, .. } = facts;
    let place = |name: &str| places.get(name).map(|volume| (volume.path.clone(), volume.read_only));
    let settings = task.container();
    let user = identity.map(|identity| &identity.user);
    let fill = |field, text: &str| fill(&facts, field, text, &env);
    let args = task.args.iter().map(|arg| fill("args", arg)).collect::<Result<_, _>>()?;
    let workdir = task.workdir.as_deref().map(|workdir| fill("workdir", workdir)).transpose()?;
    let logs_file =
        task.logs.file.as_deref().map(|path| fill_path(&facts, "logs.file", path, &env)).transpose()?;
    let engines =
        |mount: &&Mount| matches!(spec.group.volumes.get(&mount.volume), Some(volume) if volume.is_engines());
    let mounts: Vec<Mount> = task.mounts.iter().filter(|mount| !engines(mount)).cloned().collect();
    let mut binds = Bind::resolve(&mounts, place).map_err(PrepareError::Volume)?;
    let label = identifier(spec, task_name);
    let (program, seen) = program(spec, task_name, &folders, user, &label)?;
    files::write_all(&folders.task, made, user).map_err(PrepareError::File)?;
    binds.extend(seen);
    Ok(StartSpec {
        id: AttemptId { alloc: alloc.0, task: task_name.to_owned(), attempt },
        program,
        args,
        workdir: match settings {
            Some(_) => workdir.map(Into::into),
            // A relative one is meant from the task's own directory; an absolute one replaces it.
            None => Some(workdir.map_or_else(|| folders.task.clone(), |workdir| folders.task.join(workdir))),
        },
        user: user.cloned(),
        log_dir: folders.logs,
        logs: LogPolicy { files: task.logs.max_files, file_bytes: task.logs.max_file_bytes },
        logs_also: LogAlso { file: logs_file.map(Into::into), journal: task.logs.journald.then_some(label) },
        stop_signal: task.stop_signal,
        stop_timeout: task.stop_timeout,
        // Known when all of this is done.
        deadline_boot_ms: None,
        fence_grace: spec.fence.map_or(Duration::ZERO, |fence| fence::grace(fence.after, task.stop_timeout)),
        cpu_millis: task.resources.cpu_millis,
        limits: task.limits,
        isolation: Isolation::resolve(&task.confinement).map_err(PrepareError::Isolation)?,
        binds,
        folders: vec![folders.task, folders.shared],
        env: env.into_iter().collect(),
    })
}

/// Makes the folders and files of a task, and returns what runs with what it sees of them elsewhere.
fn program(
    spec: &Spec,
    task_name: &str,
    folders: &Folders,
    user: Option<&UserIds>,
    label: &str,
) -> Result<(drivers::Program, Vec<Bind>), PrepareError> {
    let task = &spec.group.tasks[task_name];
    let folder = |(path, source)| PrepareError::Folder { path, source };
    match &task.program {
        Program::Command(command) => {
            folders.make(user).map_err(folder)?;
            files::write_all(&folders.task, &task.files, user).map_err(PrepareError::File)?;
            Ok((drivers::Program::Command(command.clone()), Vec::new()))
        }
        Program::Container(settings) => {
            folders.make_for_container().map_err(folder)?;
            let (own, elsewhere) = container::split_files(&task.files);
            files::write_all(&folders.task, &own, None).map_err(PrepareError::File)?;
            files::write_all(&folders.files, &elsewhere, None).map_err(PrepareError::File)?;
            let container = container::container(spec, task_name, settings, label.to_owned());
            Ok((drivers::Program::Container(Box::new(container)), container::binds(folders, &elsewhere)))
        }
    }
}

/// Returns the whole environment of a task: facts, then what files of the node say, then what the job says.
fn environment(
    facts: &TaskVariables<'_>,
    home: Option<String>,
    user: Option<&UserIds>,
    users: &UserPolicy,
) -> Result<BTreeMap<String, String>, PrepareError> {
    let mut env = facts.environment();
    env.extend(home.map(|home| ("HOME".to_owned(), home)));
    for file in &facts.task.env_files {
        let path = fill_path(facts, "env_files", &file.path, &env)?;
        env.extend(env_files::read(file, &path, user, users).map_err(PrepareError::EnvFile)?);
    }
    let base = env.clone();
    for (name, value) in &facts.task.env {
        env.insert(name.clone(), fill(facts, "env", value, &base)?);
    }
    Ok(env)
}

fn fill(
    facts: &TaskVariables<'_>,
    field: &'static str,
    text: &str,
    env: &BTreeMap<String, String>,
) -> Result<String, PrepareError> {
    render(text, &|name| facts.look_up(name, env))
        .map_err(|unknown| PrepareError::Interpolate { field, unknown })
}

fn fill_path(
    facts: &TaskVariables<'_>,
    field: &'static str,
    text: &str,
    env: &BTreeMap<String, String>,
) -> Result<String, PrepareError> {
    let path = fill(facts, field, text, env)?;
    rules::absolute(&path).map_err(|fault| PrepareError::Path { field, path: path.clone(), fault })?;
    Ok(path)
}

/// What a task is called in the node's journal: `shop.api.0/web`.
fn identifier(spec: &Spec, task: &str) -> String {
    format!("{}.{}.{}/{task}", spec.job, spec.group_name, spec.index)
}

#[cfg(test)]
mod tests {
    use client_core::testing::spec;
    use proto::model::{JobType, Task, Volume, VolumeSource};

    use super::super::user::{DefaultUser, UserPolicy};
    use super::super::variables::tests::node;
    use super::super::volumes::VolumePolicy;
    use super::*;

    fn local(volumes: VolumePolicy) -> NodeSettings {
        let users = UserPolicy { default_user: DefaultUser::SameAsAgent, allow_root: true };
        NodeSettings { node: node(), users, volumes }
    }

    fn prepared(change: impl FnOnce(&mut Task)) -> Result<StartSpec, PrepareError> {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let mut spec = spec(JobType::Service, &["web"]);
        change(spec.group.tasks.get_mut("web").expect("it is there"));
        prepare(AllocId(5), &spec, "web", 2, &local(VolumePolicy::default()), dir.path(), &[])
    }

    #[test]
    fn a_volume_is_mounted_where_the_node_gives_it_and_fails_the_start_by_its_name_elsewhere() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let mut spec = spec(JobType::Service, &["web"]);
        let data = Volume { read_only: true, ..Volume::of(VolumeSource::Host("pg".into())) };
        spec.group.volumes.insert("data".into(), data);
        let mount = Mount { volume: "data".into(), to: "/srv/data".into(), read_only: false };
        spec.group.tasks.get_mut("web").expect("it is there").mounts.push(mount);
        let given = VolumePolicy { named: [("pg".into(), dir.path().into())].into(), ..Default::default() };
        let start =
            prepare(AllocId(5), &spec, "web", 1, &local(given), dir.path(), &[]).expect("it is prepared");
        let bind = &start.binds[0];
        assert_eq!((bind.target.as_path(), bind.read_only), (Path::new("/srv/data"), true));
        assert_eq!(bind.source, dir.path().canonicalize().expect("it is there"));

        let error = prepare(AllocId(5), &spec, "web", 1, &local(VolumePolicy::default()), dir.path(), &[]);
        let (reason, hopeless) = error.expect_err("this node has none").reason();
        let EndReason::StartFailed { step, message, .. } = reason else { panic!("{reason:?}") };
        assert_eq!((step.as_str(), hopeless, message.contains("pg")), ("volume", true, true), "{message}");
    }

    #[test]
    fn arguments_environment_and_folder_are_filled_in() {
        let start = prepared(|task| {
            task.env.insert("DB".into(), "pg-${alloc.index}".into());
            task.args = vec!["--listen=${addr.http}".into(), "$${x}".into(), "${env.DB}".into()];
            task.workdir = Some("sub".into());
        })
        .expect("it is prepared");
        assert_eq!(start.args, ["--listen=10.0.0.7:20001", "${x}", "pg-0"]);
        assert!(start.env.contains(&("DB".into(), "pg-0".into())), "{:?}", start.env);
        let workdir = start.workdir.expect("it has one");
        assert!(workdir.ends_with("tasks/web/sub"), "{workdir:?}");
        assert_eq!(start.id.attempt, 2);
    }

    #[test]
    fn env_wins_over_the_files_of_the_node_and_a_later_file_over_an_earlier() {
        let dir = tempfile::tempdir().expect("a scratch folder");
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(path("1.env"), "A=1\nB=1\nC=1\nHOST=db\n").expect("it is written");
        std::fs::write(path("2.env"), "B='2'\nC=2\n").expect("it is written");
        let start = prepared(|task| {
            let file = |name| proto::model::NodeEnvFile { path: path(name), optional: false };
            task.env_files = vec![file("1.env"), file("2.env")];
            task.env.insert("C".into(), "3".into());
            task.env.insert("URL".into(), "pg://${env.HOST}".into());
        })
        .expect("it is prepared");
        for (name, value) in [("A", "1"), ("B", "2"), ("C", "3"), ("URL", "pg://db")] {
            assert!(start.env.contains(&(name.into(), value.into())), "{name}: {:?}", start.env);
        }
    }

    #[test]
    fn a_missing_environment_file_is_hopeless_and_named() {
        let error = prepared(|task| {
            let path = "/etc/no-such-${job.name}.env".to_owned();
            task.env_files = vec![proto::model::NodeEnvFile { path, optional: false }];
        })
        .expect_err("it is missing");
        let (EndReason::StartFailed { step, errno, message }, hopeless) = error.reason() else {
            panic!("{error}")
        };
        assert_eq!((step.as_str(), errno, hopeless), ("env_files", 2, true));
        assert!(message.contains("/etc/no-such-shop.env"), "{message}");
    }

    #[test]
    fn a_filled_in_path_that_leads_elsewhere_is_hopeless() {
        let start = prepared(|task| task.logs.file = Some("/var/log/${alloc.index}.log".into()));
        assert_eq!(start.expect("it is prepared").logs_also.file, Some("/var/log/0.log".into()));
        let error = prepared(|task| {
            task.env.insert("WHERE".into(), "../../etc/x".into());
            task.logs.file = Some("/var/log/${env.WHERE}".into());
        })
        .expect_err("it leads elsewhere");
        assert_eq!(error.to_string(), "logs.file: \"/var/log/../../etc/x\" is not plain: it holds `..`");
        assert!(error.reason().1);
    }

    #[test]
    fn files_of_the_job_are_there_and_one_that_leaves_is_hopeless() {
        let file = |to: &str| proto::model::TaskFile { to: to.into(), content: "x".into(), mode: 0o600 };
        prepared(|task| task.files = vec![file("local/x.conf")]).expect("it is prepared");
        let error = prepared(|task| task.files = vec![file("../x")]).expect_err("it leaves");
        assert!(error.reason().1, "{error}");
    }

    #[test]
    fn an_unknown_user_is_hopeless_and_named() {
        let error = prepared(|task| task.user = Some("no-such-user-here".into())).expect_err("none");
        let (reason, hopeless) = error.reason();
        assert!(hopeless);
        let EndReason::StartFailed { step, message, .. } = reason else { panic!("{reason:?}") };
        assert_eq!((step.as_str(), message.contains("no-such-user-here")), ("user", true));
    }

    #[test]
    fn an_unknown_name_is_hopeless_and_named() {
        let error = prepared(|task| task.args = vec!["${port.nope}".into()]).expect_err("none");
        assert_eq!(error.to_string(), "args: `${port.nope}` names nothing that is known here");
        assert!(error.reason().1);
    }
}
