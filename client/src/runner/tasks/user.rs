//! Resolves the user that a task runs as.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use client_core::spec::Spec;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist, getgroups};
use proto::model::{Permission, Task};

use super::privileges;
use crate::drivers;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DefaultUser {
    SameAsAgent,
    /// The UID that the servers have allocated to the job.
    PerJob,
    /// A user on this host.
    Named(String),
}

impl DefaultUser {
    /// Returns [`Self::PerJob`] if this process runs as root, and the agent's own user otherwise.
    #[must_use]
    pub fn for_this_process() -> Self {
        if Uid::effective().is_root() { Self::PerJob } else { Self::SameAsAgent }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPolicy {
    /// The namespace that the rules apply to, for error messages.
    pub namespace: String,
    pub default_user: DefaultUser,
    /// Whether tasks may run as root when the agent does.
    pub allow_root: bool,
    /// The names or UIDs of the users that tasks may run as, in addition to `nobody`.
    pub allow_users: Vec<String>,
    /// The files of minijob and Docker. Users with privileged access to them need `allow_root`.
    pub protected: Vec<PathBuf>,
}

impl UserPolicy {
    /// Returns a policy that allows only the default user and `nobody`.
    #[must_use]
    pub const fn new(default_user: DefaultUser) -> Self {
        let allow_users = Vec::new();
        let protected = Vec::new();
        Self { namespace: String::new(), default_user, allow_root: false, allow_users, protected }
    }

    /// Returns the user whose permissions apply to the host files that a task names. `identity` is that of a
    /// process task. `None` means the agent's user.
    #[must_use]
    pub fn for_host_files(&self, spec: &Spec, identity: Option<&Identity>) -> Option<drivers::UserIds> {
        let of_job = || drivers::UserIds::with_own_group(job_uid(spec).unwrap_or(privileges::NOBODY));
        let is_restricted = Uid::effective().is_root() && !self.allow_root;
        identity.map(|identity| identity.user.clone()).or_else(|| is_restricted.then(of_job))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub user: drivers::UserIds,
    pub login: Login,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    name: String,
    home: PathBuf,
}

impl Login {
    /// A user without a passwd entry is named by its ID, and has `/` as its home.
    fn new(uid: Uid, entry: Option<User>) -> Self {
        match entry {
            Some(user) => Self { name: user.name, home: user.dir },
            None => Self { name: uid.to_string(), home: "/".into() },
        }
    }

    /// Returns the login of the agent's own user. Blocks on the user database.
    #[must_use]
    pub fn of_agent() -> Self {
        let uid = Uid::effective();
        Self::new(uid, User::from_uid(uid).ok().flatten())
    }

    /// Returns the values of [`LOGIN_VARIABLES`].
    pub fn variables(&self) -> impl Iterator<Item = (String, String)> + use<> {
        let values = [self.home.display().to_string(), self.name.clone(), self.name.clone()];
        LOGIN_VARIABLES.map(str::to_owned).into_iter().zip(values)
    }
}

/// The environment variables that describe the user of a process.
pub const LOGIN_VARIABLES: [&str; 3] = ["HOME", "LOGNAME", "USER"];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("no user `{name}` on this node")]
    Unknown { name: String },
    #[error("no group `{name}` on this node")]
    UnknownGroup { name: String },
    /// A numeric user ID has no passwd entry, and no group is given.
    #[error("user {number} does not exist on this node, so it needs an explicit group: use `{number}:GROUP`")]
    NoGroup { number: u32 },
    #[error("cannot look up `{name}` on this node: {errno}")]
    Lookup { name: String, errno: nix::errno::Errno },
    #[error("the agent does not run as root and cannot start a task as user `{name}`")]
    NotRoot { name: String },
    /// The user is root, or has privileges that lead to root or to other jobs.
    #[error("user `{name}` {privilege}; choose another `user`, or add `{grant}` to this node's agent.yml")]
    RootNotAllowed { name: String, privilege: String, grant: String },
    #[error(
        "user `{name}` is not allowed on this node; remove `user` to run with the job's own UID, or add `{grant}` to this node's agent.yml"
    )]
    NotAllowed { name: String, grant: String },
    /// A setting of the task would give its user privileges.
    #[error(
        "{key}: requires root access, which this node does not allow; remove the setting, or add `{grant}` to the node's agent.yml"
    )]
    Setting { key: String, grant: String },
    #[error(
        "the job's own UID is not available on this node, which may be an unprivileged container; set `user` in the job, or `default_user` in the node's agent.yml"
    )]
    NoJobUid,
}

/// Returns the job's UID and GID, if the agent can use them. In a user namespace, they may not be mapped.
#[must_use]
pub fn job_uid(spec: &Spec) -> Option<u32> {
    let is_mapped = |id: &u32| {
        let Ok(map) = std::fs::read_to_string("/proc/self/uid_map") else { return true };
        let numbers: Vec<u32> = map.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let covers =
            |&[first, _, count]: &[u32; 3]| id.checked_sub(first).is_some_and(|offset| offset < count);
        numbers.as_chunks().0.iter().any(covers)
    };
    spec.uid.filter(|_| Uid::effective().is_root()).filter(is_mapped)
}

/// Checks that a task gains no privileges, and resolves the user of a process. Returns `None` for the agent's own
/// user and for a container. Every other user also gets the job's group. Blocks on the user database.
pub fn for_task(
    spec: &Spec,
    task: &Task,
    task_dir: &Path,
    policy: &UserPolicy,
) -> Result<Option<Identity>, UserError> {
    // The kernel already restricts the processes of an agent that is not root.
    let is_restricted = !policy.allow_root && (Uid::effective().is_root() || task.container().is_some());
    if let Some(key) = is_restricted.then(|| privileges::root_setting(task)).flatten() {
        return Err(UserError::Setting { key, grant: Permission::Root.setting(&policy.namespace) });
    }
    if task.container().is_some() {
        return Ok(None);
    }
    if task.user.is_none() && policy.default_user == DefaultUser::PerJob {
        let uid = job_uid(spec).ok_or(UserError::NoJobUid)?;
        let login = Login { name: uid.to_string(), home: task_dir.to_owned() };
        return Ok(Some(Identity { user: drivers::UserIds::with_own_group(uid), login }));
    }
    let mut identity = resolve(task.user.as_deref(), policy)?;
    identity.iter_mut().for_each(|identity| identity.user.groups.extend(job_uid(spec)));
    Ok(identity)
}

/// Resolves a user of this node. Returns `None` for the agent's own user. Blocks on the user
/// database.
///
/// `requested` is `USER` or `USER:GROUP`, as names or numbers. The group replaces the user's primary group,
/// and supplementary groups are kept. A numeric ID without a passwd entry needs a group and has no
/// supplementary groups.
///
/// # Errors
/// If the user or group is unknown or not allowed. See [`UserError`].
fn resolve(requested: Option<&str>, policy: &UserPolicy) -> Result<Option<Identity>, UserError> {
    let text = match (requested, &policy.default_user) {
        (Some(text), _) => text,
        (None, DefaultUser::Named(name)) => name.as_str(),
        (None, DefaultUser::SameAsAgent) => return Ok(None),
        (None, DefaultUser::PerJob) => return Err(UserError::NoJobUid),
    };
    let (name, group) = match text.split_once(':') {
        Some((name, group)) => (name, Some(find_group(group)?)),
        None => (text, None),
    };
    let found = find_user(name)?;
    let uid = match (&found, parse_id(name)) {
        (Some(user), _) => user.uid,
        (None, Some(number)) => Uid::from_raw(number),
        (None, None) => return Err(UserError::Unknown { name: name.into() }),
    };
    let agent = Uid::effective();
    let same_group = group.is_none_or(|group| group == Gid::effective());
    if uid == agent && same_group && (!agent.is_root() || policy.allow_root) {
        return Ok(None);
    }
    let grant = |permission: Permission<'_>| permission.setting(&policy.namespace);
    let privileged = |privilege| UserError::RootNotAllowed {
        name: text.into(),
        privilege,
        grant: grant(Permission::Root),
    };
    if uid.is_root() && !policy.allow_root {
        return Err(privileged("is root".into()));
    }
    if !agent.is_root() {
        return Err(UserError::NotRoot { name: text.into() });
    }
    let groups = found.as_ref().map(groups_of).transpose()?.unwrap_or_default();
    let gid = match (group, &found) {
        (Some(group), _) => group,
        (None, Some(user)) => user.gid,
        (None, None) => return Err(UserError::NoGroup { number: uid.as_raw() }),
    };
    let others = groups.iter().copied().filter(|other| *other != gid);
    let ids = drivers::UserIds {
        uid: uid.as_raw(),
        gid: gid.as_raw(),
        groups: std::iter::once(gid).chain(others).map(Gid::as_raw).collect(),
    };
    // The operator has chosen the default user.
    let is_default = matches!(&policy.default_user, DefaultUser::Named(default) if default == text);
    if !policy.allow_root && !is_default {
        let lookup = |errno| UserError::Lookup { name: text.into(), errno };
        if let Some(privilege) = privileges::of_user(&ids, &groups, &policy.protected).map_err(lookup)? {
            return Err(privileged(privilege));
        }
        // Even a UID without an account may be that of another job's container.
        let names = [uid.to_string(), Login::new(uid, found.clone()).name];
        if uid.as_raw() != privileges::NOBODY && !names.iter().any(|name| policy.allow_users.contains(name)) {
            return Err(UserError::NotAllowed { name: name.into(), grant: grant(Permission::User(name)) });
        }
    }
    Ok(Some(Identity { user: ids, login: Login::new(uid, found) }))
}

/// Parses a numeric ID. `u32::MAX` is rejected, because the kernel treats it as "do not change".
fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|&number| number != u32::MAX)
}

fn find_user(name: &str) -> Result<Option<User>, UserError> {
    let found = match parse_id(name) {
        Some(number) => User::from_uid(Uid::from_raw(number)),
        None => User::from_name(name),
    };
    found.map_err(|errno| UserError::Lookup { name: name.into(), errno })
}

fn find_group(name: &str) -> Result<Gid, UserError> {
    if let Some(number) = parse_id(name) {
        return Ok(Gid::from_raw(number));
    }
    let found = Group::from_name(name).map_err(|errno| UserError::Lookup { name: name.into(), errno })?;
    found.map(|group| group.gid).ok_or_else(|| UserError::UnknownGroup { name: name.into() })
}

/// Returns the groups of a user, with the primary group first.
fn groups_of(user: &User) -> Result<Vec<Gid>, UserError> {
    let c_name = CString::new(&*user.name).map_err(|_| UserError::Unknown { name: user.name.clone() })?;
    getgrouplist(&c_name, user.gid).map_err(|errno| UserError::Lookup { name: user.name.clone(), errno })
}

/// Resolves the user for an exec command. It also returns an identity for the agent's own user.
pub fn resolve_for_exec(name: &str, policy: &UserPolicy) -> Result<Identity, UserError> {
    if let Some(identity) = resolve(Some(name), policy)? {
        return Ok(identity);
    }
    let lookup = |errno| UserError::Lookup { name: name.into(), errno };
    let (uid, gid) = (Uid::effective(), Gid::effective());
    let groups = getgroups().map_err(lookup)?.into_iter().map(Gid::as_raw).collect();
    let ids = drivers::UserIds { uid: uid.as_raw(), gid: gid.as_raw(), groups };
    Ok(Identity { user: ids, login: Login::of_agent() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_ROOT: UserPolicy = UserPolicy::new(DefaultUser::SameAsAgent);
    const ALLOW_ROOT: UserPolicy = {
        let mut policy = NO_ROOT;
        policy.allow_root = true;
        policy
    };

    #[test]
    fn task_without_user_runs_as_agent_by_default() {
        assert_eq!(resolve(None, &ALLOW_ROOT), Ok(None));
    }

    #[test]
    fn unknown_user_is_named() {
        let error = resolve(Some("no-such-user-here"), &ALLOW_ROOT).expect_err("the user does not exist");
        assert_eq!(error.to_string(), "no user `no-such-user-here` on this node");
    }

    #[test]
    fn unprivileged_agent_cannot_switch_users() {
        // The raw system call changes only the calling thread.
        let unprivileged = std::thread::spawn(|| {
            if Uid::effective().is_root() {
                rustix::thread::set_thread_uid(rustix::process::Uid::from_raw(65534))
                    .expect("root may switch");
            }
            for requested in ["daemon", "daemon:12"] {
                assert!(
                    matches!(resolve(Some(requested), &ALLOW_ROOT), Err(UserError::NotRoot { .. })),
                    "{requested}"
                );
            }
        });
        unprivileged.join().expect("the assertions hold");
    }

    #[test]
    #[ignore = "needs root"]
    fn task_runs_under_root_or_another_user_as_root() {
        assert!(Uid::effective().is_root(), "this test needs root");
        assert_eq!(resolve(Some("root"), &ALLOW_ROOT), Ok(None));
        assert_ne!(ids("nobody").uid, 0);
    }

    fn ids(requested: &str) -> drivers::UserIds {
        resolve(Some(requested), &ALLOW_ROOT)
            .expect("user resolves")
            .expect("user differs from the agent's")
            .user
    }

    #[test]
    #[ignore = "needs root"]
    fn ids_equal_names_and_group_overrides_primary_as_root() {
        assert!(Uid::effective().is_root(), "this test needs root");
        let named = ids("daemon");
        assert_eq!(ids(&named.uid.to_string()), named);
        let grouped = ids("daemon:4711");
        assert_eq!((grouped.uid, grouped.gid), (named.uid, 4711));
        assert_eq!(grouped.groups[0], 4711);
        assert!(named.groups.iter().all(|group| grouped.groups.contains(group)), "{grouped:?}");
        let by_name =
            Group::from_name("daemon").expect("lookup succeeds").expect("group exists").gid.as_raw();
        assert_eq!(ids("4711:daemon"), drivers::UserIds { uid: 4711, gid: by_name, groups: vec![by_name] });
    }

    #[test]
    #[ignore = "needs root"]
    fn unknown_uid_needs_group_as_root() {
        assert!(Uid::effective().is_root(), "this test needs root");
        let error = resolve(Some("471100"), &ALLOW_ROOT).expect_err("no group is given");
        assert!(error.to_string().contains("use `471100:GROUP`"), "{error}");
    }

    #[test]
    fn unknown_group_is_named() {
        let error = resolve(Some("nobody:no-such-group"), &ALLOW_ROOT).expect_err("the group does not exist");
        assert_eq!(error.to_string(), "no group `no-such-group` on this node");
    }

    #[test]
    fn root_is_rejected_in_every_spelling() {
        for max_id in ["4294967295:1", "nobody:4294967295"] {
            assert!(resolve(Some(max_id), &ALLOW_ROOT).is_err(), "the kernel treats this ID as unchanged");
        }
        for requested in ["root", "0", "0:12", "root:nogroup"] {
            let rejection = resolve(Some(requested), &NO_ROOT);
            assert!(
                matches!(rejection, Err(UserError::RootNotAllowed { .. } | UserError::UnknownGroup { .. })),
                "{requested}"
            );
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn privileged_users_are_rejected_unless_allowed_as_root() {
        assert!(Uid::effective().is_root(), "this test needs root");
        let dir = tempfile::tempdir().expect("create temp dir");
        let socket = dir.path().join("docker.sock");
        proto::fs::write_atomic(&socket, b"", 0o660).expect("write file");
        std::os::unix::fs::chown(&socket, Some(4712), Some(4713)).expect("change owner");
        std::os::unix::fs::chown(dir.path(), Some(4714), None).expect("change owner");
        let policy = UserPolicy {
            namespace: "shop".into(),
            protected: vec![socket],
            allow_users: vec!["daemon".into(), "4711".into()],
            ..NO_ROOT
        };
        for (requested, expected) in [
            ("nobody:0", "privileged group `root`"),
            ("4711:shadow", "privileged group `shadow`"),
            ("nobody:daemon", "not a member of the group `daemon`"),
            ("1879048193:4711", "reserved for jobs"),
            ("nobody:1879048193", "reserved for jobs"),
            ("4712:4711", "docker.sock"),
            ("nobody:4713", "docker.sock"),
            ("4714:4711", "docker.sock"),
            ("bin", "`allow_users: [{user: bin, namespaces: [shop]}]`"),
            ("4715:4711", "`allow_users: [{user: 4715, namespaces: [shop]}]`"),
            ("root", "`allow_root: [shop]`"),
        ] {
            let error = resolve(Some(requested), &policy).expect_err(requested).to_string();
            assert!(error.contains(expected), "{error}");
            resolve(Some(requested), &ALLOW_ROOT).expect(requested);
        }
        for requested in ["nobody:nogroup", "daemon", "4711:4711"] {
            resolve(Some(requested), &policy).expect(requested);
        }
    }
}
