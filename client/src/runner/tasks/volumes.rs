//! Resolves a group's volumes to host paths and enforces the node's volume policy.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use proto::model::{ExitReason, Permission, Volume, VolumeSource};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

pub use crate::drivers::volume_policy::VolumePolicy;
use crate::drivers::volume_policy::resolve_links;
use crate::drivers::{Program, StartSpec};

/// The endings of the usual names of sockets, such as `docker.sock` and `system_bus_socket`.
const SOCKET_SUFFIXES: [&str; 4] = [".sock", ".socket", "_socket", ".s.PGSQL.5432"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostVolume {
    /// An existing absolute path without symbolic links, so the mounted path is the one that was checked.
    pub path: PathBuf,
    pub read_only: bool,
}

/// The reason that a group's volume is not available on this node. `volume` is its name in the group.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(
        "volume `{volume}`: this node declares no host volume `{name}` for this namespace; add `{grant}` to its agent.yml, or run the job where it is declared"
    )]
    Undeclared { volume: String, name: String, grant: String },
    /// The path, with its symbolic links resolved, is not in `allow_paths`.
    #[error(
        "volume `{volume}`: path {} is not allowed for this namespace on this node; add `{grant}` to its agent.yml", path.display()
    )]
    NotAllowed { volume: String, path: PathBuf, grant: String },
    #[error("volume `{volume}`: {} must be absolute and must not contain `..`", path.display())]
    InvalidPath { volume: String, path: PathBuf },
    /// The path does not exist or is not accessible.
    #[error("volume `{volume}`: {}: {source}; create the directory on this node", path.display())]
    Unreachable { volume: String, path: PathBuf, source: std::io::Error },
    /// The running processes would see the new directory, because a missing one cannot be hidden from them.
    #[error(
        "{} does not exist on this node, and a job can create directories only inside an existing entry of `allow_paths`; create the entry with `mkdir -p` on the node", .0.display()
    )]
    MissingEntry(PathBuf),
    /// The servers have not replaced a source with `of`.
    #[error("the volume of `{0}` is no longer on this node")]
    Elsewhere(String),
    /// A directory at the missing path could break another program.
    #[error(
        "{} does not exist on this node, and minijob creates no directory in place of a socket or under a system path; start the program that provides it, create it yourself, or remove the mount", .0.display()
    )]
    Reserved(PathBuf),
}

impl VolumeError {
    /// Returns the exit reason to report. A policy violation is the job's fault, but a missing directory is
    /// not.
    #[must_use]
    pub fn reason(&self) -> ExitReason {
        let (errno, job_fault) = match self {
            Self::Unreachable { source, .. } => (source.raw_os_error().unwrap_or(0), false),
            Self::Elsewhere(_) | Self::MissingEntry(_) | Self::Reserved(_) => (libc::ENOENT, false),
            _ => (0, true),
        };
        ExitReason::StartFailed { step: "volume".into(), errno, message: self.to_string(), job_fault }
    }
}

/// Resolves a group's volumes to host paths, keyed by their names in the group. Docker volumes are only
/// checked against the policy. Creates the missing directories of volumes with `create`.
///
/// # Errors
/// Returns the [`VolumeError`] of the first failing volume in name order.
pub fn resolve(
    volumes: &BTreeMap<String, Volume>,
    policy: &VolumePolicy,
) -> Result<BTreeMap<String, HostVolume>, VolumeError> {
    let resolve_one = |(name, volume): (&String, &Volume)| {
        let path = match &volume.source {
            VolumeSource::Host(host) => declared(name, host, policy)?,
            VolumeSource::Path(path) => allowed(name, Path::new(path), volume.create, policy)?,
            VolumeSource::Of { owner, .. } => return Err(VolumeError::Elsewhere(owner.clone())),
            VolumeSource::Docker(_) => {
                if let Some(path) = volume.docker.bind_path() {
                    allowed(name, Path::new(path), false, policy)?;
                }
                return Ok(None);
            }
        };
        Ok(Some((name.clone(), HostVolume { path, read_only: volume.read_only })))
    };
    volumes.iter().filter_map(|volume| resolve_one(volume).transpose()).collect()
}

/// Resolves a declared host volume. It is not checked against `allow_paths`, because the operator configured
/// it.
pub(crate) fn declared(volume: &str, name: &str, policy: &VolumePolicy) -> Result<PathBuf, VolumeError> {
    let undeclared = || {
        let grant = Permission::HostVolumes(&[name]).setting(&policy.namespace);
        VolumeError::Undeclared { volume: volume.to_owned(), name: name.to_owned(), grant }
    };
    let path = policy.named.get(name).ok_or_else(undeclared)?;
    refuse_if_reserved(path, policy)?;
    let found = policy.resolve_configured(path).and_then(|found| found.metadata().map(|_| found));
    found.map_err(|source| VolumeError::Unreachable { volume: volume.to_owned(), path: path.clone(), source })
}

/// Resolves a path that `allow_paths` covers. It need not exist.
pub(crate) fn permitted(volume: &str, path: &Path, policy: &VolumePolicy) -> Result<PathBuf, VolumeError> {
    let volume_name = || volume.to_owned();
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(VolumeError::InvalidPath { volume: volume_name(), path: path.to_owned() });
    }
    let not_allowed = |path: PathBuf| {
        let grant = Permission::Paths(&[&path.to_string_lossy()]).setting(&policy.namespace);
        VolumeError::NotAllowed { volume: volume_name(), path, grant }
    };
    // Check the path as written first, so that a job cannot probe which paths exist outside the allowed ones.
    if !policy.allowed.iter().any(|allowed| path.starts_with(allowed)) {
        return Err(not_allowed(path.to_owned()));
    }
    let unreachable =
        |source| VolumeError::Unreachable { volume: volume_name(), path: path.to_owned(), source };
    let (found, _) = resolve_links(path).map_err(unreachable)?;
    if !policy.allows(&found) {
        return Err(not_allowed(found));
    }
    Ok(found)
}

/// Fails if a job may not create `path`, which resolves to `found`.
pub(crate) fn check_creatable(path: &Path, found: &Path, policy: &VolumePolicy) -> Result<(), VolumeError> {
    let existing = found.ancestors().find(|dir| dir.exists());
    if policy.claims_file.is_some() && !existing.is_some_and(|dir| policy.allows(dir)) {
        return Err(VolumeError::MissingEntry(path.to_owned()));
    }
    Ok(())
}

fn allowed(volume: &str, path: &Path, create: bool, policy: &VolumePolicy) -> Result<PathBuf, VolumeError> {
    let found = permitted(volume, path, policy)?;
    let unreachable =
        |source| VolumeError::Unreachable { volume: volume.to_owned(), path: path.to_owned(), source };
    refuse_if_reserved(path, policy)?;
    if create && !found.symlink_metadata().is_ok_and(|meta| !meta.is_symlink()) {
        check_creatable(path, &found, policy)?;
        create_dirs(&found).map_err(|errno| unreachable(errno.into()))?;
    }
    found.metadata().map_err(unreachable)?;
    Ok(found)
}

/// Fails if a path is missing and no directory may take its place.
///
/// # Errors
/// [`VolumeError::Reserved`].
pub fn refuse_if_reserved(path: &Path, policy: &VolumePolicy) -> Result<(), VolumeError> {
    let is_missing = |path: &Path| matches!(path.try_exists(), Ok(false));
    let is_socket = |path: &Path| SOCKET_SUFFIXES.iter().any(|end| path.to_string_lossy().ends_with(end));
    let real = resolve_links(path).map(|(real, _)| real).unwrap_or_default();
    let replaces_socket = real.ancestors().chain([path]).any(|part| is_socket(part) && is_missing(part));
    match is_missing(path) && (replaces_socket || policy.is_reserved(path)) {
        true => Err(VolumeError::Reserved(path.to_owned())),
        false => Ok(()),
    }
}

/// Checks the mount points and the working directory that lie in a mounted host path. Docker and the executor
/// create the missing ones, which then appear on the host.
///
/// # Errors
/// [`VolumeError::Reserved`] if one would be created under a system path.
pub fn check_nested(
    start: &StartSpec,
    volumes: &BTreeMap<String, HostVolume>,
    policy: &VolumePolicy,
) -> Result<(), VolumeError> {
    let mut targets: Vec<&Path> = start.binds.iter().map(|bind| bind.target.as_path()).collect();
    let mut workdir = None;
    if let Program::Container(container) = &start.program {
        targets.extend(container.volumes.iter().map(|volume| volume.target.as_path()));
        targets.extend(container.settings.tmpfs.iter().filter_map(|it| it.split(':').next()).map(Path::new));
        workdir = start.workdir.as_deref();
    }
    let on_host = |inner: &Path| {
        let outer = targets.iter().filter(|outer| **outer != inner && inner.starts_with(outer)).max()?;
        let bind = start.binds.iter().find(|bind| bind.target == *outer && !bind.read_only)?;
        let is_volume = volumes.values().any(|volume| volume.path == bind.source);
        is_volume.then_some(bind.source.join(inner.strip_prefix(outer).ok()?))
    };
    let mut paths = targets.iter().copied().chain(workdir).filter_map(on_host);
    let is_refused = |path: &PathBuf| !path.exists() && policy.is_reserved(path);
    paths.find(is_refused).map_or(Ok(()), |path| Err(VolumeError::Reserved(path)))
}

/// Creates a directory and its parents with mode 0755. Fails at any symbolic link, so that a task cannot
/// redirect the creation after the path was checked.
pub(crate) fn create_dirs(path: &Path) -> Result<(), Errno> {
    let (flags, mode) = (OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::from_raw_mode(0o755));
    let mut dir = rustix::fs::open("/", flags | OFlags::PATH, Mode::empty())?;
    for name in path.iter().skip(1) {
        dir = match rustix::fs::mkdirat(&dir, name, mode) {
            Ok(()) => {
                let created = rustix::fs::openat(&dir, name, flags, Mode::empty())?;
                // The umask must not lock out the container's user.
                rustix::fs::fchmod(&created, mode)?;
                created
            }
            Err(Errno::EXIST) => rustix::fs::openat(&dir, name, flags | OFlags::PATH, Mode::empty())?,
            Err(errno) => return Err(errno),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve_source(source: VolumeSource, policy: &VolumePolicy) -> Result<PathBuf, VolumeError> {
        let volumes =
            BTreeMap::from([("data".to_owned(), Volume { read_only: true, ..Volume::new(source) })]);
        let found = resolve(&volumes, policy)?;
        assert!(found["data"].read_only);
        Ok(found["data"].path.clone())
    }

    fn path(path: &Path) -> VolumeSource {
        VolumeSource::Path(path.display().to_string())
    }

    fn is_job_fault(error: &VolumeError) -> bool {
        let reason = error.reason();
        let ExitReason::StartFailed { step, message, job_fault, .. } = reason else { panic!("{reason:?}") };
        assert_eq!((step.as_str(), message.contains("`data`")), ("volume", true), "{message}");
        job_fault
    }

    #[test]
    fn declared_volume_resolves_and_undeclared_gives_hint() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let named = BTreeMap::from([("pg".into(), dir.clone())]);
        let policy = VolumePolicy { namespace: "shop".into(), named, ..<_>::default() };
        assert_eq!(resolve_source(VolumeSource::Host("pg".into()), &policy).unwrap(), dir);
        let error = resolve_source(VolumeSource::Host("disk".into()), &policy).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("add `volumes: {disk: {path: DIR, namespaces: [shop]}}` to its agent.yml"),
            "{error}"
        );
        assert!(is_job_fault(&error));
    }

    #[test]
    fn missing_directory_is_not_the_fault_of_the_job() {
        let policy =
            VolumePolicy { named: BTreeMap::from([("pg".into(), "/no/such/dir".into())]), ..<_>::default() };
        let error = resolve_source(VolumeSource::Host("pg".into()), &policy).unwrap_err();
        assert!(!is_job_fault(&error), "{error}");
    }

    #[test]
    fn path_must_be_below_allowed_directory() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let (inside, sibling) = (dir.join("srv/a"), dir.join("srv-other"));
        for new_dir in [&inside, &sibling] {
            std::fs::create_dir_all(new_dir).unwrap();
        }
        let policy = VolumePolicy { allowed: vec![dir.join("srv")], ..<_>::default() };
        assert_eq!(resolve_source(path(&inside), &policy).unwrap(), inside);
        assert_eq!(resolve_source(path(&dir.join("srv")), &policy).unwrap(), dir.join("srv"));
        let error = resolve_source(path(&sibling), &policy).unwrap_err();
        assert!(is_job_fault(&error) && error.to_string().contains("allow_paths"), "{error}");
        assert!(
            is_job_fault(&resolve_source(path(&inside), &VolumePolicy::default()).unwrap_err()),
            "no path is allowed by default"
        );
    }

    #[test]
    fn missing_directory_is_created_only_within_allowed_paths() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let policy = VolumePolicy { allowed: vec![dir.join("srv")], ..<_>::default() };
        let create = |name: &str| {
            let volume = Volume { create: true, ..Volume::new(path(&dir.join(name))) };
            resolve(&[("data".to_owned(), volume)].into(), &policy).is_ok()
        };
        assert!(
            create("srv/a/b") && dir.join("srv/a/b").is_dir(),
            "the allowed directory may be missing too"
        );
        std::fs::write(dir.join("srv/file"), "").unwrap();
        assert!(create("srv/file") && dir.join("srv/file").is_file());
        std::os::unix::fs::symlink(&dir, dir.join("srv/out")).unwrap();
        std::os::unix::fs::symlink(dir.join("new"), dir.join("srv/dangling")).unwrap();
        for name in ["new", "srv/out/new", "srv/dangling", "srv/dangling/a"] {
            assert!(!create(name) && !dir.join("new").exists(), "{name}");
        }
    }

    #[test]
    fn no_directory_is_created_in_place_of_a_socket_or_under_a_system_path() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("/run", dir.join("run")).unwrap();
        std::os::unix::fs::symlink(dir.join("app.sock"), dir.join("alias")).unwrap();
        let policy =
            VolumePolicy { allowed: vec!["/".into()], protected: vec![dir.join("api")], ..<_>::default() };
        let create = |path: &Path| {
            let volume =
                Volume { create: true, ..Volume::new(VolumeSource::Path(path.display().to_string())) };
            resolve(&[("data".to_owned(), volume)].into(), &policy)
        };
        let system = ["/var/run/mj-none", "/etc/mj-none/a", "/dev/mj-none", "/usr/bin/mj-none"];
        for name in ["docker.sock", "a.socket/b", "alias", "api", "run/mj-none"].into_iter().chain(system) {
            let error = create(&dir.join(name)).unwrap_err();
            assert!(matches!(error, VolumeError::Reserved(_)) && !dir.join(name).exists(), "{name}: {error}");
        }
        std::fs::write(dir.join("docker.sock"), "").unwrap();
        for name in ["docker.sock", "/etc", "data", "socket", "websocket/data"] {
            create(&dir.join(name)).expect(name);
        }
        for ordinary in ["/srv/x", "/opt/x", "/var/lib/myapp", "/var/log/myapp", "/library", "/home/a/etc"] {
            assert!(!policy.is_reserved(Path::new(ordinary)), "{ordinary}");
        }
    }

    #[test]
    fn docker_creates_nothing_under_a_mounted_system_path() {
        use crate::drivers::{AttemptId, Bind, Container};
        let volumes = [("root".to_owned(), HostVolume { path: "/".into(), read_only: false })].into();
        let is_allowed = |target: &str, workdir: &str| {
            let mut start = StartSpec::new(AttemptId { alloc: 1, task: "a".into(), attempt: 1 }, "", "/logs");
            start.program = Program::Container(Box::new(Container::new("a")));
            (start.binds, start.workdir) =
                (vec![Bind::new("/", "/host"), Bind::new("/srv", target)], Some(workdir.into()));
            check_nested(&start, &volumes, &VolumePolicy::default()).is_ok()
        };
        assert!(
            is_allowed("/host/etc", "/host/etc/mj-none") && is_allowed("/host/srv/mj-none", "/etc/mj-none")
        );
        assert!(!is_allowed("/host/run/mj-none", "/") && !is_allowed("/data", "/host/etc/mj-none"));
    }

    #[test]
    fn driver_options_cannot_bypass_the_policy() {
        let policy = VolumePolicy { allowed: vec!["/usr".into()], ..<_>::default() };
        for (kind, flags, device, expected) in [
            ("none", "bind", "/usr", true),
            ("none", "bind", "/etc", false),
            ("tmpfs", "ro,rbind", "/etc", false),
        ] {
            let mut volume = Volume::new(VolumeSource::Docker("data".into()));
            let options = [("type", kind), ("o", flags), ("device", device)];
            volume.docker.options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            let result = resolve(&[("data".to_owned(), volume)].into(), &policy);
            assert_eq!(result.is_ok(), expected, "{kind} {flags} {device}: {result:?}");
        }
    }

    #[test]
    fn symlinks_and_parent_components_cannot_escape() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let srv = dir.join("srv");
        std::fs::create_dir_all(srv.join("real")).unwrap();
        std::fs::create_dir_all(dir.join("etc")).unwrap();
        std::os::unix::fs::symlink(dir.join("etc"), srv.join("out")).unwrap();
        std::os::unix::fs::symlink(srv.join("real"), srv.join("in")).unwrap();
        let policy = VolumePolicy { allowed: vec![srv.clone()], ..<_>::default() };
        assert!(matches!(
            resolve_source(path(&srv.join("out")), &policy),
            Err(VolumeError::NotAllowed { .. })
        ));
        assert!(matches!(
            resolve_source(path(&srv.join("../etc")), &policy),
            Err(VolumeError::InvalidPath { .. })
        ));
        assert!(matches!(
            resolve_source(VolumeSource::Path("srv".into()), &policy),
            Err(VolumeError::InvalidPath { .. })
        ));
        assert_eq!(
            resolve_source(path(&srv.join("in")), &policy).unwrap(),
            srv.join("real"),
            "a link within the allowed directory works"
        );
        // A job with access to `srv` has replaced a directory that the configuration names.
        let (named, allowed) = ([("pg".into(), srv.join("out"))].into(), vec![srv.join("out")]);
        let nested = VolumePolicy { named, allowed, writable_by_jobs: vec![srv.clone()], ..<_>::default() };
        for source in [VolumeSource::Host("pg".into()), path(&srv.join("out"))] {
            assert!(resolve_source(source.clone(), &nested).is_err());
            assert!(
                resolve_source(source, &VolumePolicy { writable_by_jobs: Vec::new(), ..nested.clone() })
                    .is_ok()
            );
        }
    }
}
