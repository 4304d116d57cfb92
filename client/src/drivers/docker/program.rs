//! Looks for the program of a container in its image, through a container that is created but never started.
//!
//! A wrong failure would block every deployment of the job, so any doubt counts as success.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::Docker;
use bollard::container::PathStatResponse;
use bollard::models::ContainerCreateBody;
use bollard::query_parameters::{ContainerArchiveInfoOptions, RemoveContainerOptions};

use super::body::create_body;
use super::error::DockerError;
use super::{Shared, label};
use crate::drivers::{Container, Program, StartFailure, StartSpec};

/// Docker's `PATH` for an image that sets none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The paths that Docker mounts in a container by itself.
const DOCKER_MOUNTS: [&str; 4] = ["/dev", "/proc", "/sys", "/sbin/docker-init"];

impl Shared {
    /// See [`crate::drivers::Driver::check_program`].
    pub(super) async fn check_program(self: Arc<Self>, spec: StartSpec) -> Result<(), StartFailure> {
        let Program::Container(container) = &spec.program else { return Ok(()) };
        let Ok(client) = self.daemon.client().await else { return Ok(()) };
        // Another runtime can add programs, such as `nvidia-smi`.
        if container.settings.runtime.is_some() || container.settings.gpus.is_some() {
            return Ok(());
        }
        let _guard = self.program_lock.lock().await;
        // With a fixed name, a crash leaves at most one container, which the next check removes.
        let name = format!("{}_check", self.owner.network(0));
        let remove = || {
            client.remove_container(&name, Some(RemoveContainerOptions { v: true, force: true, link: false }))
        };
        remove().await.ok();
        let found = self.find_exec_error(&client, &name, &spec, container).await;
        remove().await.ok();
        match found {
            Err(error @ DockerError::Exec { .. }) => Err(error.into_start_failure("")),
            _ => Ok(()),
        }
    }

    async fn find_exec_error(
        &self,
        client: &Docker,
        name: &str,
        spec: &StartSpec,
        container: &Container,
    ) -> Result<(), DockerError> {
        let ContainerCreateBody { image, entrypoint, cmd, env, working_dir, .. } =
            create_body(spec, container, &self.owner);
        let env = env.map(|all| all.into_iter().filter(|entry| entry.starts_with("PATH=")).collect());
        let labels = Some([(label::OWNER.to_owned(), self.owner.dir.clone())].into());
        let body =
            ContainerCreateBody { image, entrypoint, cmd, env, working_dir, labels, ..Default::default() };
        self.create(client, name, &Container { networks: Vec::new(), ..container.clone() }, body).await?;
        let inspected = self.inspect_container(client, name).await?.unwrap_or_default();
        let (Some(program), Some(config)) = (inspected.path, inspected.config) else { return Ok(()) };
        let search = config.env.iter().flatten().find_map(|entry| entry.strip_prefix("PATH="));
        let dirs = if program.contains('/') { "" } else { search.unwrap_or(DEFAULT_PATH) };
        let workdir = Path::new("/").join(config.working_dir.unwrap_or_default());
        let (mut errno, mut candidates) = (libc::ENOENT, Vec::new());
        for dir in dirs.split(':') {
            let path = workdir.join(dir).join(&program);
            match self.stat(client, name, &path).await? {
                // A link has all permission bits.
                Some(found) if found.file_mode & 0o111 != 0 => return Ok(()),
                Some(_) => errno = libc::EACCES,
                None => {}
            }
            candidates.push(path);
        }
        let mut mounts = Vec::new();
        let binds = spec.binds.iter().map(|bind| bind.target.as_path());
        let volumes = container.volumes.iter().map(|volume| volume.target.as_path());
        let anonymous = config.volumes.iter().flatten().chain(&container.settings.anonymous_volumes);
        for target in binds.chain(volumes).chain(anonymous.map(Path::new)).chain(DOCKER_MOUNTS.map(Path::new))
        {
            mounts.push(self.resolve(client, name, target).await?);
        }
        for path in candidates {
            let real = self.resolve(client, name, &path).await?;
            if mounts.iter().any(|mount| real.starts_with(mount)) {
                return Ok(());
            }
        }
        Err(DockerError::Exec { program: Some(program), errno })
    }

    /// Resolves the symbolic links and `..` in a path of a container.
    async fn resolve(&self, client: &Docker, name: &str, path: &Path) -> Result<PathBuf, DockerError> {
        let mut real = PathBuf::from("/");
        for part in path.iter().filter(|part| *part != "/") {
            if part == ".." {
                real.pop();
                continue;
            }
            real.push(part);
            // Docker reports the final target of a link as an absolute path.
            if let Some(link) = self.stat(client, name, &real).await?.filter(|it| !it.link_target.is_empty())
            {
                real = link.link_target.into();
            }
        }
        Ok(real)
    }

    async fn stat(
        &self,
        client: &Docker,
        name: &str,
        path: &Path,
    ) -> Result<Option<PathStatResponse>, DockerError> {
        let options = ContainerArchiveInfoOptions { path: path.display().to_string() };
        self.daemon.optional(client.get_container_archive_info(name, Some(options)).await)
    }
}
