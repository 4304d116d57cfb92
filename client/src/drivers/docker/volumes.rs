//! Creates the Docker volumes of a container, and deletes a volume on a user's request.
//!
//! Docker ties an anonymous volume, such as an image's `VOLUME`, to one container. The agent mounts a named
//! volume in its place, called a *kept volume*, which every later container of the slot finds by its name.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::Docker;
use bollard::models::{ContainerInspectResponse, ContainerSummary, MountPoint, Volume, VolumeCreateRequest};
use bollard::query_parameters::{ListContainersOptions, ListVolumesOptions, RemoveVolumeOptions};
use parking_lot::Mutex;
use proto::error::{Error, Kind};
use proto::model::{
    DockerVolumeOptions, VOLUME_ALIAS_LABEL, anonymous_volume_name, clean_container_path,
    is_anonymous_volume_name,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::containers::listed_name;
use super::error::{DockerError, Result};
use super::images::inspect_image;
use super::pinned_mounts::Pinned;
use super::unix_sockets::claim_mounts;
use super::{Shared, label, namespaces};
use crate::drivers::container::{DockerVolume, Slot};
use crate::drivers::volume_policy::resolve_links;
use crate::drivers::{AttemptId, Bind, Container, StartSpec};

/// A label that docker-compose sets on all its containers. Jobs that were converted from Compose files have the
/// project and service labels too, but not this one.
pub const COMPOSE_ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// The container label that lists the container's kept volumes, separated by commas.
pub(super) const KEPT_LABEL: &str = "minijob.kept_volumes";
/// Where alias volumes are mounted. `docker volume prune` would delete an alias that no container mounts.
const ALIAS_DIR: &str = "/minijob/volume-aliases";
/// How long a start waits for another container to let go of a kept volume. Docker notices an exit later than
/// the executor does.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The kept volumes of the containers that are being started, which Docker does not list as running yet.
pub(super) type Claims = Mutex<HashSet<String>>;

/// Reserves kept volumes for one start until it is dropped.
pub(super) struct Claim<'a>(&'a Claims, Vec<String>);

/// A start request with its final mounts. It must be held until the container has started.
pub(super) struct Prepared<'a> {
    pub(super) spec: StartSpec,
    pub(super) container: Container,
    _guards: (Claim<'a>, Option<Pinned>),
}

/// The host path behind a Docker volume.
pub(super) struct VolumeBind {
    bind: Bind,
    /// Whether a task could redirect the path, so that a pinned mount must take the volume's place.
    is_replaceable: bool,
}

impl<'a> Claim<'a> {
    fn try_new(claims: &'a Claims, names: &[String]) -> Option<Self> {
        let mut claimed = claims.lock();
        if names.iter().any(|name| claimed.contains(name)) {
            return None;
        }
        claimed.extend(names.iter().cloned());
        Some(Self(claims, names.to_vec()))
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.0.lock().retain(|name| !self.1.contains(name));
    }
}

impl Shared {
    /// Creates the missing volumes, checks the existing ones, and adds the anonymous ones.
    /// `existing` is the container of an earlier attempt.
    pub(super) async fn prepare_volumes(
        &self,
        client: &Docker,
        spec: &StartSpec,
        container: &Container,
        existing: Option<&ContainerInspectResponse>,
        token: &CancellationToken,
    ) -> Result<Prepared<'_>> {
        let declared = match existing.and_then(|existing| existing.config.as_ref()) {
            // A restart must not depend on the image's tag, which may have been moved or removed.
            Some(config) => config.volumes.clone().unwrap_or_default(),
            None => self.image_volumes(client, &spec.id, container, token).await?,
        };
        let binds = self.create_named_volumes(client, spec.id.alloc, container).await?;
        let (mut prepared, mut kept) = (container.clone(), Vec::new());
        for path in uncovered_paths(declared, spec, container) {
            let mut name = String::new();
            if let Some(slot) = &container.slot {
                let own = anonymous_volume_name(&slot.job, &slot.group, slot.index, &spec.id.task, &path);
                name = self.ensure_kept_volume(client, container, &own, slot, &path).await?;
                if name != own {
                    let target = format!("{ALIAS_DIR}/{own}");
                    prepared.volumes.push(DockerVolume { read_only: true, ..DockerVolume::new(own, target) });
                }
                // The runner keeps a one-off task and the slot's allocation apart.
                kept.extend(container.one_off.is_none().then(|| name.clone()));
            } else if container.one_off.is_none() {
                name = self.ensure_ephemeral_volume(client, &spec.id, container, &path).await?;
            }
            let read_only = !name.is_empty() && container.one_off.is_some_and(|it| !it.writes_kept_volumes);
            prepared.volumes.push(DockerVolume { read_only, ..DockerVolume::new(name, path) });
        }
        // Set even if empty, because an image from `docker commit` has the label too.
        prepared.settings.labels.insert(KEPT_LABEL.to_owned(), kept.join(","));
        let claim = token.run_until_cancelled(self.claim(client, &spec.id, &kept)).await;
        let claim = claim.ok_or(DockerError::Canceled)??;
        self.check_volumes_unused(client, &prepared).await?;
        // Docker creates the missing source of a mount with options, and a socket can vanish during a pull.
        for Bind { source, .. } in spec.binds.iter().filter(|bind| !bind.options.is_empty()) {
            if matches!(tokio::fs::try_exists(source).await, Ok(false)) {
                let message = format!("{} no longer exists on this node", source.display());
                return Err(DockerError::Volume { message, job_fault: false });
            }
        }
        let host_paths: Vec<Bind> = binds.iter().map(|it| it.bind.clone()).collect();
        let checked =
            token.run_until_cancelled(self.check_process_views(spec, container, host_paths.clone()));
        checked.await.ok_or(DockerError::Canceled)??;
        let deny_unix_sockets = claim_mounts(spec, container, host_paths).await?;
        let replaceable = binds.into_iter().filter(|it| it.is_replaceable).map(|it| it.bind).collect();
        let (mut spec, pinned) = self.pin_mounts(spec, &mut prepared, replaceable).await?;
        spec.isolation.deny_unix_sockets = deny_unix_sockets;
        Ok(Prepared { spec, container: prepared, _guards: (claim, pinned) })
    }

    /// Fails if a running docker-compose container writes to a volume that `container` needs exclusively.
    pub(super) async fn check_volumes_unused(&self, client: &Docker, container: &Container) -> Result<()> {
        for volume in container.volumes.iter().filter(|volume| !volume.read_only && !volume.shared) {
            let filters =
                [("volume", &*volume.name), ("label", COMPOSE_ONE_OFF_LABEL), ("status", "running")];
            let filters = filters.map(|(key, value)| (key.to_owned(), vec![value.to_owned()]));
            let others = self.list_containers(client, HashMap::from(filters)).await?;
            let writes =
                |mount: &MountPoint| mount.name.as_ref() == Some(&volume.name) && mount.rw != Some(false);
            if let Some(other) = others.iter().find(|other| other.mounts.iter().flatten().any(writes)) {
                let container = listed_name(other).to_owned();
                return Err(DockerError::VolumeInUse { volume: volume.name.clone(), container });
            }
        }
        Ok(())
    }

    /// Returns the `VOLUME` paths of the image, which is pulled if it is missing.
    async fn image_volumes(
        &self,
        client: &Docker,
        id: &AttemptId,
        container: &Container,
        token: &CancellationToken,
    ) -> Result<Vec<String>> {
        let reference = container.settings.reference();
        let image = match self.daemon.optional(inspect_image(client, &reference).await)? {
            Some(image) if self.may_use(&image, container).await => image,
            _ => {
                self.pull(client, id, container, token).await?;
                self.daemon.check(inspect_image(client, &reference).await)?
            }
        };
        Ok(image.config.and_then(|config| config.volumes).unwrap_or_default())
    }

    /// Creates the named volumes that are missing. An existing volume is never changed. Returns the volumes
    /// that bind a host path.
    pub(super) async fn create_named_volumes(
        &self,
        client: &Docker,
        alloc: u64,
        container: &Container,
    ) -> Result<Vec<VolumeBind>> {
        let mut binds = Vec::new();
        for DockerVolume { name, settings, target, read_only, .. } in &container.volumes {
            let found = match self.find_volume(client, container, name).await? {
                None if settings.external => {
                    return Err(refused(format!(
                        "external volume {name} does not exist on this node; create it with `docker volume create {name}`"
                    )));
                }
                None if is_anonymous_volume_name(name) || self.owner.is_reserved(name) => {
                    return Err(refused(format!(
                        "the name {name} is reserved for anonymous volumes; choose another name"
                    )));
                }
                None => self.create_volume(client, container, name, settings).await?,
                Some(found) if !settings.external && !has_settings(&found, settings) => {
                    // The messages omit the options, which may contain passwords.
                    if !settings.options.is_empty()
                        || (settings.driver.is_some() && !has_driver(&found, settings))
                    {
                        return Err(refused(format!(
                            "volume {name} exists with another driver or other options, which Docker cannot change; \
                             give the volume a new name, or stop the job and delete the volume with \
                             `minijob volume rm {name}`, or keep it as it is with `external: true`"
                        )));
                    }
                    let message = "the existing volume is used, although it has a driver or options that the job does not set; \
                    set `external: true` to accept that, or delete the volume and its data with `minijob volume rm`";
                    self.report_as(alloc, &format!("volume {name}"), message);
                    found
                }
                Some(found) => found,
            };
            let is_read_only =
                found.options.get("o").is_some_and(|it| it.split(',').any(|flag| flag == "ro"));
            if let Some((source, is_replaceable)) = check_options(container, found).await? {
                let bind = Bind { read_only: *read_only || is_read_only, ..Bind::new(source, target) };
                binds.push(VolumeBind { bind, is_replaceable });
            }
        }
        Ok(binds)
    }

    /// Inspects a volume. Fails if it belongs to another namespace.
    async fn find_volume(
        &self,
        client: &Docker,
        container: &Container,
        name: &str,
    ) -> Result<Option<Volume>> {
        let found = self.daemon.optional(client.inspect_volume(name).await)?;
        found.map(|found| check_namespace(container, found)).transpose()
    }

    /// Returns the volume to mount for the kept volume `name`: the volume itself, or the one it is an alias of.
    async fn ensure_kept_volume(
        &self,
        client: &Docker,
        container: &Container,
        name: &str,
        slot: &Slot,
        path: &str,
    ) -> Result<String> {
        let Some(mut found) = self.find_volume(client, container, name).await? else {
            let labels =
                [("job", slot.job.to_string()), ("group", slot.group.clone()), ("path", path.to_owned())];
            let labels = labels.map(|(key, value)| (format!("minijob.{key}"), value)).into();
            let settings = DockerVolumeOptions { labels, ..Default::default() };
            self.create_volume(client, container, name, &settings).await?;
            return Ok(name.to_owned());
        };
        let Some(other) = found.labels.remove(VOLUME_ALIAS_LABEL) else { return Ok(name.to_owned()) };
        if self.find_volume(client, container, &other).await?.is_none() {
            let message = format!(
                "volume {other}, which holds the data of {path}, no longer exists; restore it, or start with an empty volume after `docker volume rm {name}`"
            );
            return Err(DockerError::Volume { message, job_fault: false });
        }
        Ok(other)
    }

    pub(super) async fn create_volume(
        &self,
        client: &Docker,
        container: &Container,
        name: &str,
        settings: &DockerVolumeOptions,
    ) -> Result<Volume> {
        // The runner has verified the volume, but pulling the image may have taken minutes since.
        if settings.bind_path().is_none() && container.volumes_with_data.iter().any(|known| known == name) {
            return Err(DockerError::Volume {
                message: format!("volume {name} no longer exists"),
                job_fault: false,
            });
        }

        let labels = settings.labels.clone().into_iter().chain([namespaces::label(&container.job)]);
        let request = VolumeCreateRequest {
            name: Some(name.to_owned()),
            driver: settings.driver.clone(),
            driver_opts: Some(settings.options.clone().into_iter().collect()),
            labels: Some(labels.collect()),
            ..VolumeCreateRequest::default()
        };
        let rejection = match client.create_volume(request).await {
            // If another job has just created the volume, Docker returns that one.
            Ok(created) => return check_namespace(container, created),
            Err(error) => self.daemon.classify(error)?,
        };
        let message = format!("cannot create volume {name}: {}", rejection.message);
        Err(DockerError::Volume { message, job_fault: rejection.status == 400 })
    }

    /// Waits until no other container runs or starts on the kept volumes, and reserves them.
    async fn claim(&self, client: &Docker, id: &AttemptId, kept: &[String]) -> Result<Claim<'_>> {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let other = match Claim::try_new(&self.volume_claims, kept) {
                Some(claim) => match self.other_user(client, id, kept).await? {
                    Some(name) => format!("container {name}"),
                    None => return Ok(claim),
                },
                None => "a container that is starting".to_owned(),
            };
            if Instant::now() >= deadline {
                let message = format!(
                    "volume {} is in use by {other}, and two copies would corrupt its data; set `docker.ephemeral: true` if the data is disposable",
                    kept.join(" or ")
                );
                return Err(DockerError::Volume { message, job_fault: false });
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
    }

    /// Returns the name of a running container of another allocation that has one of the kept volumes. Foreign
    /// containers, such as a backup tool, do not count.
    async fn other_user(&self, client: &Docker, id: &AttemptId, kept: &[String]) -> Result<Option<String>> {
        if kept.is_empty() {
            return Ok(None);
        }
        let options =
            ListContainersOptions { filters: Some(label::filter(KEPT_LABEL)), ..Default::default() };
        let running = client.list_containers(Some(options)).await;
        let is_other = |it: &ContainerSummary| {
            it.labels.as_ref().is_some_and(|labels| {
                let is_own = label::alloc(labels) == Some(id.alloc) && self.owner.owns(labels);
                !is_own && kept_in(labels).any(|name| kept.contains(&name))
            })
        };
        let other = self.daemon.check(running)?.into_iter().find(is_other);
        Ok(other.map(|it| listed_name(&it).to_owned()))
    }

    /// Deletes a volume and its aliases. Docker refuses while any container, even a stopped one, mounts it.
    pub(super) async fn remove_volume(&self, name: String) -> Result<(), Error> {
        // The name becomes part of a URL.
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        {
            return Err(Error::invalid(format!("`{name}` is not a valid volume name")));
        }
        let error = |kind, why: String| Error::new(kind, format!("cannot delete volume {name}: {why}"));
        let client = self.daemon.client().await.map_err(|why| error(Kind::Refused, why.to_string()))?;
        let failed = |cause| match self.daemon.classify(cause) {
            Ok(it) if it.is_not_found() => {
                error(Kind::NotFound, it.message).hint("list the node's volumes with `docker volume ls`")
            }
            Ok(it) if it.is_conflict() => error(Kind::Refused, it.message)
                .hint(format!("list its containers with `docker ps --all --filter volume={name}`")),
            Ok(it) => error(Kind::Refused, it.message),
            Err(why) => error(Kind::Refused, why.to_string()),
        };
        client.remove_volume(&name, None::<RemoveVolumeOptions>).await.map_err(failed)?;
        let filters = Some(label::filter(&format!("{VOLUME_ALIAS_LABEL}={name}")));
        let aliases = client.list_volumes(Some(ListVolumesOptions { filters })).await.map_err(failed)?;
        for alias in aliases.volumes.unwrap_or_default() {
            client.remove_volume(&alias.name, None::<RemoveVolumeOptions>).await.map_err(failed)?;
        }
        Ok(())
    }
}

fn refused(message: String) -> DockerError {
    DockerError::Volume { message, job_fault: true }
}

fn check_namespace(container: &Container, found: Volume) -> Result<Volume> {
    namespaces::check("volume", &found.name, Some(&found.labels), &container.job, container.allow_root)
        .map(|()| found)
        .map_err(refused)
}

/// Fails if the options of a volume bind a host path that `allow_paths` does not cover. Returns the resolved
/// path, and whether a task could redirect the one that Docker has stored.
async fn check_options(container: &Container, found: Volume) -> Result<Option<(PathBuf, bool)>> {
    let Volume { name, driver, options, .. } = found;
    let options = options.into_iter().collect();
    let settings = DockerVolumeOptions { driver: Some(driver), options, ..Default::default() };
    let Some(path) = settings.bind_path().map(str::to_owned) else { return Ok(None) };
    let policy = container.volume_policy.clone();
    let check = move || match resolve_links(Path::new(&path)) {
        Ok((real, links)) if path.starts_with('/') && policy.allows(&real) => {
            let is_direct = links.is_empty() && real == Path::new(&path);
            let is_replaceable = !is_direct || policy.is_replaceable(&real);
            Ok(Some((real, is_replaceable)))
        }
        _ => Err(format!(
            "volume {name} binds {path}, which is not allowed for this namespace on this node; add `{}` to its agent.yml",
            proto::model::Permission::Paths(&[&path]).setting(&policy.namespace)
        )),
    };
    tokio::task::spawn_blocking(check).await.unwrap_or_else(|error| Err(error.to_string())).map_err(refused)
}

pub(super) fn kept(inspected: &ContainerInspectResponse) -> Vec<String> {
    label::of(inspected).into_iter().flat_map(kept_in).collect()
}

fn kept_in(labels: &HashMap<String, String>) -> impl Iterator<Item = String> {
    labels.get(KEPT_LABEL).into_iter().flat_map(|names| names.split_terminator(',')).map(str::to_owned)
}

/// Returns the paths of the image's and the job's anonymous volumes at which nothing else is mounted.
fn uncovered_paths(declared: Vec<String>, spec: &StartSpec, container: &Container) -> BTreeSet<String> {
    let settings = &container.settings;
    let targets = spec.binds.iter().map(|it| &it.target).chain(container.volumes.iter().map(|it| &it.target));
    let tmpfs = settings.tmpfs.iter().filter_map(|text| text.split(':').next());
    let covered = targets.filter_map(|path| path.to_str()).chain(tmpfs).map(clean_container_path).collect();
    let all = declared.iter().chain(&settings.anonymous_volumes).map(|path| clean_container_path(path));
    &all.collect::<BTreeSet<_>>() - &covered
}

fn has_driver(found: &Volume, settings: &DockerVolumeOptions) -> bool {
    let driver = settings.driver.as_deref().unwrap_or("local");
    found.driver.trim_end_matches(":latest") == driver.trim_end_matches(":latest")
}

fn has_settings(found: &Volume, settings: &DockerVolumeOptions) -> bool {
    has_driver(found, settings)
        && found.options.clone().into_iter().collect::<BTreeMap<_, _>>() == settings.options
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drivers::Bind;

    #[test]
    fn only_a_mount_at_the_same_path_replaces_an_anonymous_volume() {
        let mut spec = StartSpec::new(AttemptId { alloc: 1, task: "db".into(), attempt: 1 }, "", "/logs");
        spec.binds = vec![Bind::new("/srv", "/bind/")];
        let mut container = Container::new("db");
        container.volumes = vec![DockerVolume::new("data", "/named")];
        container.settings.tmpfs = vec!["/tmp:size=1m".into()];
        container.settings.anonymous_volumes = vec!["/cache".into(), "/data".into()];
        let declared = ["/bind", "/named/", "/named/inner", "/tmp", "data/"].map(String::from).to_vec();
        assert_eq!(
            Vec::from_iter(uncovered_paths(declared, &spec, &container)),
            ["/cache", "/data", "/named/inner"]
        );
    }
}
