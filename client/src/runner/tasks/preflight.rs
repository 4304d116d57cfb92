//! Prepares the tasks of an allocation that is on hold: gets their images and artifacts, and checks that they
//! could start.
//!
//! The allocation that is being replaced still runs, so no check involves ports, containers or volume locks.
//! Only artifacts are written to the allocation's directory, so a start may overtake the preparation.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use client_core::hold::{PrepareFailure, earlier_task_may_fix, has_earlier_task, is_providable};
use client_core::spec::Spec;
use futures::future::try_join_all;
use nix::errno::Errno;
use proto::ids::AllocId;
use proto::model::{ExitReason, Task};

use super::dirs::TaskDirs;
use super::node_settings::NodeSettings;
use super::perform::{Context, attempt_id, check_volumes, with_node};
use super::{artifacts, container, prepare, template_env, templates};
use crate::drivers::{AttemptId, Program, StartSpec};

/// Prepares all tasks concurrently. `is_pulled` means that an earlier preparation has pulled the images.
/// Cancel safe.
///
/// # Errors
/// The first failure.
pub async fn run(
    context: &Context,
    spec: &Arc<Spec>,
    alloc: AllocId,
    is_pulled: bool,
) -> Result<(), PrepareFailure> {
    let tasks = spec.group.tasks.keys().map(|task| async move {
        let prepared = prepare_task(context, spec, attempt_id(alloc, task, 0), is_pulled).await;
        prepared.map_err(|reason| PrepareFailure { task: task.clone(), reason })
    });
    try_join_all(tasks).await.map(drop)
}

async fn prepare_task(
    context: &Context,
    spec: &Arc<Spec>,
    id: AttemptId,
    is_pulled: bool,
) -> Result<(), ExitReason> {
    check_volumes(context, spec, &id.task).await?;
    let start = match resolve_start(context, spec, &id).await {
        Ok(start) => Ok(Some(start)),
        Err(reason) if earlier_task_may_fix(&spec.group, &id.task, &reason) => Ok(None),
        // The caller of a one-off task knows the other tasks. It may accept this failure, and then needs the image.
        Err(reason) if spec.one_off.is_some() && is_providable(&reason) => Err(reason),
        Err(reason) => return Err(reason),
    };
    let Some(settings) = spec.group.tasks[&id.task].container() else {
        let Some(start) = start? else { return Ok(()) };
        let spec = spec.clone();
        return with_node(context, AllocId(id.alloc), spec.job_key(), move |node, root| {
            check_process(&spec, &start, node, root)
        })
        .await;
    };
    // A sandbox runs the image of its task, so it needs no pull of its own.
    let mut container = container::container(spec, &id.task, settings, String::new());
    container::apply_permissions(&mut container, &context.settings.borrow().for_namespace(&spec.namespace));
    // The driver creates the volumes, even if `resolve_start` has stopped at an error that a task may fix.
    if !container.allow_root {
        let checked = container::check(&spec.namespace, &spec.group);
        checked.map_err(|error| prepare::PrepareError::Container(error).reason())?;
    }
    if is_pulled {
        container.mark_pulled();
    }
    context.driver.containers().pull(id, container).await?;
    let Some(mut start) = start? else { return Ok(()) };
    // An earlier task may create a device, for example by loading a kernel module.
    if let Program::Container(container) = &mut start.program
        && has_earlier_task(&spec.group, &start.id.task)
    {
        container.settings.devices.clear();
    }
    Ok(context.driver.containers().check_container(start).await?)
}

async fn resolve_start(context: &Context, spec: &Arc<Spec>, id: &AttemptId) -> Result<StartSpec, ExitReason> {
    artifacts::install(context, spec, id).await?;
    let rendered = templates::render_for_start(context, spec, id).await?;
    let (spec, id) = (spec.clone(), id.clone());
    with_node(context, AllocId(id.alloc), spec.job_key(), move |node_settings, root| {
        let mut start = prepare::resolve(&id, &spec, node_settings, root).map_err(|error| error.reason())?;
        let task = &spec.group.tasks[&id.task];
        template_env::add_to(&mut start, task, &rendered.files).map_err(|error| error.reason())?;
        Ok(start)
    })
    .await
}

/// Checks a process task. An earlier task may provide what is missing, but only root can install a program under a
/// system path.
fn check_process(spec: &Spec, start: &StartSpec, node: &NodeSettings, root: &Path) -> Result<(), ExitReason> {
    let name = &start.id.task;
    let paths = TaskPaths::new(start, &spec.group.tasks[name], &TaskDirs::new(root, name));
    let Err(reason) = paths.check_process() else { return Ok(()) };
    let is_root = start.user.as_ref().map_or(nix::unistd::geteuid().is_root(), |user| user.uid == 0);
    let may_be_root = |task: &Task| {
        task.user.is_some() || task.container().is_some() || task.confinement.capabilities.is_some()
    };
    let has_root =
        is_root || (node.users.allow_root && spec.group.tasks.values().any(|task| may_be_root(task)));
    let is_exec = matches!(&reason, ExitReason::StartFailed { step, .. } if step == "exec");
    let needs_root = |path: &PathBuf| {
        let nearest = path.ancestors().find_map(|dir| dir.metadata().ok());
        let is_closed = nearest.is_some_and(|meta| meta.uid() == 0 && meta.mode() & 0o022 == 0);
        is_closed && proto::fs::is_system_path(path) && !path.starts_with(root)
    };
    let is_final = is_exec && !has_root && paths.candidates().iter().all(needs_root);
    if is_final || !earlier_task_may_fix(&spec.group, name, &reason) { Err(reason) } else { Ok(()) }
}

/// The file system as a task will see it.
struct TaskPaths<'a> {
    start: &'a StartSpec,
    /// The files and directories that the agent creates when the task starts.
    created: Vec<PathBuf>,
}

impl<'a> TaskPaths<'a> {
    fn new(start: &'a StartSpec, task: &Task, dirs: &TaskDirs) -> Self {
        let files =
            task.files.iter().map(|file| &file.to).chain(task.templates.iter().flat_map(|file| &file.to));
        Self { start, created: files.map(|to| dirs.task.join(to)).chain(start.dirs.clone()).collect() }
    }

    /// Checks the mount points, the working directory and the program of a process task, with the executor's messages.
    fn check_process(&self) -> Result<(), ExitReason> {
        let Program::Command(command) = &self.start.program else { return Ok(()) };
        for target in self.start.binds.iter().map(|bind| &bind.target) {
            // The executor creates mount points in the task's own directories, and an outer mount may hold one.
            let own = self.start.dirs.iter().chain(&self.start.isolation.hidden);
            let own = own.map(PathBuf::as_path).chain([Path::new("/tmp")]);
            let outer = self.start.binds.iter().map(|bind| bind.target.as_path()).filter(|it| it != target);
            if !own.chain(outer).any(|dir| target.starts_with(dir)) && !target.exists() {
                return Err(failed("mount", target.display(), Errno::ENOENT));
            }
        }
        let workdir = self.workdir();
        let is_dir = |meta: &Metadata| if meta.is_dir() { Ok(()) } else { Err(Errno::ENOTDIR) };
        self.check(workdir, is_dir).map_err(|errno| failed("workdir", workdir.display(), errno))?;

        let is_executable = |meta: &Metadata| self.is_executable(meta).then_some(()).ok_or(Errno::EACCES);
        let mut cause = Errno::ENOENT;
        for path in self.candidates() {
            match self.check(&path, is_executable) {
                Ok(()) => return Ok(()),
                Err(errno) if command.contains('/') => return Err(failed("exec", command, errno)),
                Err(Errno::ENOENT | Errno::ENOTDIR) => {}
                Err(errno) => cause = errno,
            }
        }
        Err(failed("exec", format_args!("{command} (searched in PATH)"), cause))
    }

    fn workdir(&self) -> &Path {
        self.start.workdir.as_deref().unwrap_or(Path::new("/"))
    }

    /// Returns the paths at which the executor looks for the program.
    fn candidates(&self) -> Vec<PathBuf> {
        let (command, workdir) = (self.start.program.name(), self.workdir());
        let search = self.start.env.iter().find(|(name, _)| name == "PATH" && !command.contains('/'));
        search.map_or("", |(_, value)| value).split(':').map(|dir| workdir.join(dir).join(command)).collect()
    }

    fn check(&self, path: &Path, test: impl Fn(&Metadata) -> Result<(), Errno>) -> Result<(), Errno> {
        if self.is_provided(path) {
            return Ok(());
        }
        // A capability may give the task more access than its user has.
        let user = self.start.user.as_ref().filter(|_| self.start.isolation.capabilities.unwrap_or(0) == 0);
        let meta = executor::credentials::as_user(user, || path.metadata());
        test(&meta.map_err(|error| error.raw_os_error().map_or(Errno::EINVAL, Errno::from_raw))?)
    }

    /// Returns whether the start itself may provide the path, by creating it or by mounting a volume.
    fn is_provided(&self, path: &Path) -> bool {
        // `..` cannot be resolved in a directory that does not exist yet.
        let leaves_own_dir = self.start.dirs.iter().any(|dir| path.starts_with(dir))
            && path.components().any(|part| part == Component::ParentDir);
        let leads_into = |target: &Path| {
            let links_there =
                |part: &Path| part.canonicalize().map_or(part.is_symlink(), |real| real.starts_with(target));
            path.starts_with(target) || path.ancestors().any(links_there)
        };
        leaves_own_dir
            || self.created.iter().any(|created| created.starts_with(path))
            || self.start.binds.iter().any(|bind| leads_into(&bind.target))
    }

    /// The group's permission counts for every user, because it is also the mask of an access control list.
    fn is_executable(&self, meta: &Metadata) -> bool {
        let is_other = self.start.user.as_ref().is_some_and(|user| ![0, meta.uid()].contains(&user.uid));
        let bits = if is_other && self.start.isolation.capabilities.is_none() { 0o011 } else { 0o111 };
        meta.is_file() && meta.mode() & bits != 0
    }
}

fn failed(step: &str, object: impl std::fmt::Display, errno: Errno) -> ExitReason {
    let message = format!("{step} {object}: {}", errno.desc());
    let job_fault =
        matches!(errno, Errno::ENOENT | Errno::ENOTDIR | Errno::EACCES | Errno::ELOOP | Errno::EINVAL);
    ExitReason::StartFailed { step: step.into(), errno: errno as i32, message, job_fault }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drivers::Bind;

    #[test]
    fn prestart_task_without_root_cannot_provide_a_system_program() {
        use proto::model::{JobType, Lifecycle};
        let mut spec = client_core::testing::spec(JobType::Service, &["init", "web"]);
        spec.group.tasks.get_mut("init").unwrap().lifecycle = Lifecycle::Prestart { sidecar: false };
        let node = prepare::tests::node_settings(Default::default());
        let passes = |command: &str, uid| {
            let mut start = StartSpec::new(attempt_id(AllocId(1), "web", 0), command, "/logs");
            start.user = Some(crate::drivers::UserIds::with_own_group(uid));
            start.env = vec![("PATH".into(), "/usr/bin:/bin".into())];
            check_process(&spec, &start, &node, Path::new("/alloc")).is_ok()
        };
        assert!(!passes("pyhton3", 1000) && !passes("/usr/bin/pyhton3", 1000));
        assert!(passes("pyhton3", 0) && passes("/opt/no-such-program", 1000) && passes("sh", 1000));
    }

    #[test]
    fn mount_point_must_exist_unless_the_executor_creates_it() {
        let check = |target: &str| {
            let mut start = StartSpec::new(attempt_id(AllocId(1), "web", 0), "/bin/sh", "/logs");
            start.dirs.push("/alloc/web".into());
            start.binds.push(Bind::new("/etc", target));
            TaskPaths { start: &start, created: Vec::new() }.check_process()
        };
        assert_eq!(check("/no-such-dir"), Err(failed("mount", "/no-such-dir", Errno::ENOENT)));
        for target in ["/usr", "/tmp/new", "/alloc/web/data"] {
            assert_eq!(check(target), Ok(()), "{target}");
        }
    }
}
