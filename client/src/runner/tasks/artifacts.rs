//! Installs the artifacts of a task, once per allocation.
//!
//! A marker file records that all are installed, so a restart needs neither the web server nor the cache, and
//! keeps the task's changes. An artifact with an absolute path in a container has its own directory, from
//! which it is mounted. A failed installation and the end of the allocation remove the whole task directory.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client_core::spec::Spec;
use proto::ids::AllocId;
use proto::model::{ArtifactHeader, ExitReason, Network, Task};

use super::dirs::{self, TaskDirs};
use super::node_settings::NodeSettings;
use super::perform::{Context, with_node};
use super::prepare::{PrepareError, Result};
use super::secrets::TaskSecrets;
use super::{privileges, user};
use crate::artifacts::{Installation, TaskNetwork};
use crate::drivers::{AttemptId, Bind, UserIds};
use crate::node::problems::Problem;
use crate::store::allocs::remove_unless_mounted;

const MARKER: &str = "installed";
/// The name of a mounted artifact in its own directory.
const CONTENT: &str = "content";
/// An error is not reported if one of the first two retries succeeds quickly.
const REPORT_DELAY: Duration = Duration::from_secs(5);

/// Installs the artifacts unless an earlier call has. Returns whether they were missing when it was called.
/// Cancel safe.
///
/// # Errors
/// The start failure of the first artifact that cannot be installed.
pub async fn install(context: &Context, spec: &Arc<Spec>, id: &AttemptId) -> Result<bool, ExitReason> {
    let (alloc, task) = (AllocId(id.alloc), &spec.group.tasks[&id.task]);
    let dirs = TaskDirs::new(&context.store.alloc_dir(alloc), &id.task);
    let marker = dirs.artifacts.join(MARKER);
    let is_installed = || async { tokio::fs::try_exists(&marker).await.unwrap_or(false) };
    if task.artifacts.is_empty() || is_installed().await {
        return Ok(false);
    }
    // A start may overtake the preparation of an allocation on hold.
    let _installing = context.artifacts.lock(&format!("{alloc}/{}", id.task)).await;
    if is_installed().await {
        return Ok(true);
    }
    let (own_spec, own_id) = (spec.clone(), id.clone());
    let installations = with_node(context, alloc, spec.job_key(), move |node, root| {
        prepare(&own_id, &own_spec, node, root).map_err(|error| error.reason())
    });
    for installation in installations.await? {
        let name = format!("download of {}/{}", spec.namespace, spec.job);
        let condition = context.conditions.of_task(alloc, &id.task).scoped(name);
        let on_retry =
            |error: &str| condition.set(Some(Problem::overdue(format!("{error}; retrying"), REPORT_DELAY)));
        if let Err(reason) = context.artifacts.install(&installation, on_retry).await {
            // The task has never started, so its directory has only artifacts.
            remove_dirs(context, spec, alloc, &id.task).await;
            return Err(reason);
        }
    }
    let mounts = binds(task, &dirs);
    with_node(context, alloc, spec.job_key(), move |_, _| {
        // Docker would follow a link as root.
        let written = match mounts.iter().any(|bind| bind.source.is_symlink()) {
            true => Err(io::Error::other("an artifact was replaced by a link")),
            false => proto::fs::write_atomic(&marker, b"", 0o600),
        };
        written.map(|()| true).map_err(|source| PrepareError::CreateDir { path: marker, source }.reason())
    })
    .await
}

/// Removes the directories of the tasks with artifacts, after their allocation has ended. Idempotent.
pub async fn remove(context: &Context, spec: &Spec, alloc: AllocId) {
    for (name, task) in &spec.group.tasks {
        if !task.artifacts.is_empty() {
            let _installing = context.artifacts.lock(&format!("{alloc}/{name}")).await;
            remove_dirs(context, spec, alloc, name).await;
        }
    }
}

async fn remove_dirs(context: &Context, spec: &Spec, alloc: AllocId, task: &str) {
    let dirs = TaskDirs::new(&context.store.alloc_dir(alloc), task);
    let remove = move || remove_unless_mounted(&dirs.artifacts).and(remove_unless_mounted(&dirs.task));
    if let Ok(Err(error)) = context.run_for(spec.job_key(), remove).await {
        tracing::warn!(task, %error, "cannot remove the task's artifacts");
    }
}

/// Creates the directories, and resolves the user and the headers.
fn prepare(id: &AttemptId, spec: &Spec, node: &NodeSettings, root: &Path) -> Result<Vec<Installation>> {
    let name = id.task.as_str();
    let (task, dirs) = (&spec.group.tasks[name], TaskDirs::new(root, name));
    let failed = |(path, source)| PrepareError::CreateDir { path, source };
    let identity = user::for_task(spec, task, &dirs.task, &node.users).map_err(PrepareError::User)?;
    let mut user = identity.map(|identity| identity.user);
    dirs::restrict(root, spec).map_err(|source| failed((root.to_owned(), source)))?;
    let mut network = if task.confinement.isolate.network { TaskNetwork::None } else { TaskNetwork::Node };
    if let Some(container) = task.container() {
        // Only `allow_root` gives a container the node's network.
        network = match container.network {
            Network::Host if node.users.allow_root => TaskNetwork::Node,
            Network::Host | Network::Bridge | Network::Shared => TaskNetwork::Bridge,
            Network::None => TaskNetwork::None,
        };
        let uid = user::job_uid(spec).unwrap_or(privileges::NOBODY);
        user = nix::unistd::geteuid().is_root().then(|| UserIds::with_own_group(uid));
        dirs.create_for_container().map_err(failed)?;
    } else {
        dirs.create(user.as_ref()).map_err(failed)?;
    }
    let create = |path: &Path, owner: Option<&UserIds>| {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        let owned = created.and_then(|()| owner.map_or(Ok(()), |it| chown(path, Some(it.uid), Some(it.gid))));
        owned.map_err(|source| failed((path.to_owned(), source)))
    };
    create(&dirs.artifacts, None)?;
    let secrets = TaskSecrets::load(spec, root, name);
    let header = |(name, header): (&String, &ArtifactHeader)| -> Result<_, PrepareError> {
        let secret = header.secret.as_ref().map(|secret| secrets.text(secret)).transpose()?;
        Ok((name.clone(), format!("{}{}", header.text, secret.unwrap_or_default().trim_end())))
    };
    let mut installations = Vec::new();
    for (index, artifact) in task.artifacts.iter().enumerate() {
        let (mut artifact, mut dir) = (artifact.clone(), dirs.task.clone());
        if artifact.to.starts_with('/') {
            (artifact.to, dir) = (CONTENT.to_owned(), own_dir(&dirs, index));
            create(&dir, user.as_ref())?;
        }
        installations.push(Installation {
            task: (AllocId(id.alloc), name.to_owned()),
            job: spec.job_key(),
            headers: artifact.headers.iter().map(header).collect::<Result<_, _>>()?,
            artifact,
            dir,
            user: user.clone(),
            network,
            limits: node.artifacts,
        });
    }
    Ok(installations)
}

fn own_dir(dirs: &TaskDirs, index: usize) -> PathBuf {
    dirs.artifacts.join(index.to_string())
}

/// Returns the mounts of the artifacts that have an absolute path in a container.
#[must_use]
pub fn binds(task: &Task, dirs: &TaskDirs) -> Vec<Bind> {
    let absolute = task.artifacts.iter().enumerate().filter(|(_, artifact)| artifact.to.starts_with('/'));
    absolute.map(|(index, artifact)| Bind::new(own_dir(dirs, index).join(CONTENT), &artifact.to)).collect()
}
