//! Separates the process from the agent that has started it, and drops the privileges that it does not need.

use std::fs;
use std::io;
use std::path::Path;

use nix::unistd;
use rustix::process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit};
use rustix::thread::{self, CapabilitySet, CapabilitySets};

use crate::cgroups;

/// The cgroup of all network processes. It is outside the agent's unit, which systemd may kill as a whole, and
/// outside the tasks' slice, whose DNS queries are redirected.
const CGROUP: &str = "minijob.network";

/// The limit on open files that the process requests. A connection needs two.
const OPEN_FILES: u64 = 1 << 20;

/// The capabilities for nftables, for iptables-legacy, and for creating cgroups.
const CAPABILITIES: CapabilitySet =
    CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW).union(CapabilitySet::DAC_OVERRIDE);

/// No task has this UID, so none can send a signal to the ingress process.
const INGRESS_UID: u32 = proto::model::JOB_UIDS.start - 1;
/// The fallback for an agent in an unprivileged container, which has only the low UIDs.
const NOBODY: u32 = 65_534;

/// No protection from the OOM killer: a flood of clients should end the ingress process rather than a
/// database.
const INGRESS_OOM_SCORE: &str = "0";
/// Protects the network process from the OOM killer, because all connections to service names would end with
/// it.
const NETWORK_OOM_SCORE: &str = "-900";

/// Detaches the process from the agent, and sets its limits. A network process also drops most capabilities,
/// while an ingress process calls [`drop_root`] later.
///
/// Call this before any thread exists, because capabilities belong to a thread.
pub(super) fn enter(is_ingress: bool) -> io::Result<()> {
    rustix::process::setsid()?;
    thread::set_name(if is_ingress { c"minijob ingress" } else { c"minijob network" })?;
    leave_agent_cgroup();

    // In a container, root may be unable to raise these two limits.
    let oom_score = if is_ingress { INGRESS_OOM_SCORE } else { NETWORK_OOM_SCORE };
    fs::write("/proc/self/oom_score_adj", oom_score).ok();
    let inherited = getrlimit(Resource::Nofile).maximum;
    let set_files = |limit| setrlimit(Resource::Nofile, Rlimit { current: limit, maximum: limit });
    set_files(inherited.max(Some(OPEN_FILES))).or_else(|_| set_files(inherited)).ok();

    // Otherwise a program that root executes would get all capabilities again.
    thread::set_no_new_privs(true)?;
    if is_ingress { Ok(()) } else { drop_capabilities() }
}

fn leave_agent_cgroup() {
    let Some(root) = cgroups::root() else { return };
    if !unistd::geteuid().is_root() {
        return;
    }

    let cgroup = root.join(CGROUP);
    if let Err(error) = fs::create_dir_all(&cgroup).and_then(|()| join(&cgroup)) {
        tracing::warn!(%error, "cannot leave the agent's cgroup, so stopping its unit may end this process");
    }
}

/// Gives up root and all capabilities, in all threads.
pub(super) fn drop_root() -> io::Result<()> {
    if !unistd::geteuid().is_root() {
        return Ok(());
    }

    let become_user = |id: u32| unistd::setgid(id.into()).and_then(|()| unistd::setuid(id.into()));
    unistd::setgroups(&[])?;
    become_user(INGRESS_UID).or_else(|_| become_user(NOBODY))?;
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

/// Removes the cgroup, unless another network process is in it.
pub(super) fn leave() {
    if let Some(root) = cgroups::root() {
        join(&root).and_then(|()| fs::remove_dir(root.join(CGROUP))).ok();
    }
}

fn join(cgroup: &Path) -> io::Result<()> {
    // The PID 0 means the writing process.
    fs::write(cgroup.join("cgroup.procs"), "0")
}

fn drop_capabilities() -> io::Result<()> {
    let kept = thread::capabilities(None)?.permitted & CAPABILITIES;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: kept };
    Ok(thread::set_capabilities(None, sets)?)
}
