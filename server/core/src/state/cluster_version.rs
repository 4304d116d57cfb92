//! Which behaviour of the state a cluster may have.
//!
//! Servers are updated one by one, and while two versions are there both must make the same of every command. So what is new in a version begins
//! only when the *level* says so: a number in the state, raised by a command when every server can.

use proto::model::service::Address;
use proto::model::{Check, Group, Job, JobAlerts, NeighbourKind, OnDown, Probe, Service};

use super::passwords::has_hidden;

/// From this level on a slot stays where its data is (`state/homes.rs`).
pub const DATA_STAYS: u32 = 2;

/// From this level on agents' reports say what checks say of tasks, and jobs have services and `shutdown_delay`.
pub const CHECKS: u32 = 2;

/// From this level on a job remembers which images its tags mean (`images.rs`).
pub const DIGESTS: u32 = 2;

/// From this level on a job that comes back as people see it keeps its passwords.
pub const PASSWORDS_STAY: u32 = 2;

/// From this level on an allocation with a fence that was lost stays replaced when the one in its place has ended too: what storage has seen of the younger one
/// makes it refuse the older.
pub const TOKENS_GROW: u32 = 3;

/// From this level on a purged job goes when the last of it that was lost is forgotten.
pub const LOST_ARE_OVER: u32 = 3;

/// From this level on checks may ask by gRPC and with TLS, and services say in which registries they are shown, and when.
pub const GRPC_CHECKS: u32 = 3;

/// From this level on tasks have templates, and allocations are replaced for what those say.
pub const TEMPLATES: u32 = 3;

/// From this level on services may be shown at their containers' addresses.
pub const CONTAINER_ADDRESSES: u32 = 4;

/// From this level on nodes say what they run beside the servers' work.
pub const NEIGHBOURS: u32 = 4;

/// From this level on what a version changes is worked out when somebody reads it: it is in the versions, and working it out takes longer than all the rest
/// of a write.
pub const CHANGES_ARE_READ: u32 = 4;

/// From this level on it is kept how jobs were.
pub const HEALTH_IS_KEPT: u32 = 4;

/// From this level on it is kept who is told of what goes wrong, and what they were told.
pub const ALERTS: u32 = 4;

/// From this level on the results of the latest named writes are known however far state time leaps.
pub const LATEST_REQUESTS_STAY: u32 = 4;

/// From this level on nodes say what is wrong with their disks and certificates, too.
pub const MACHINES: u32 = 5;

/// The newest level that this version knows.
pub const NEWEST: u32 = 5;

/// Returns the level at which all servers know what a job says.
#[must_use]
pub fn needed(job: &Job) -> u32 {
    let is_newer = |group: &Group| !group.services.is_empty() || !group.shutdown_delay.is_zero();
    let services = if job.groups.values().any(|group| is_newer(group)) { CHECKS } else { 1 };
    let passwords = if has_hidden(job) { PASSWORDS_STAY } else { 1 };
    let services_of = || job.groups.values().flat_map(|group| &group.services);
    let is_newer_check = |check: &Check| match &check.probe {
        Probe::Grpc(_) | Probe::Ttl(_) => true,
        Probe::Http(http) => http.tls,
        _ => false,
    };
    let says_more = |service: &Service| {
        !service.announce_in.is_empty()
            || service.on_down != OnDown::Remove
            || service.address == Address::Public
    };
    let is_newest = |service: &Service| says_more(service) || service.checks.iter().any(is_newer_check);
    let mut tasks = job.groups.values().flat_map(|group| group.tasks.values());
    let makes_files = tasks.any(|task| !task.templates.is_empty());
    let newest = if services_of().any(is_newest) { GRPC_CHECKS } else { 1 };
    let is_at_container = |service: &Service| matches!(service.address, Address::Node | Address::Container);
    let at_containers = if services_of().any(is_at_container) { CONTAINER_ADDRESSES } else { 1 };
    let alerts = if job.alerts == JobAlerts::default() { 1 } else { ALERTS };
    services.max(passwords).max(alerts).max(newest).max(at_containers).max(if makes_files {
        TEMPLATES
    } else {
        1
    })
}

/// Returns the level at which all servers know what a node says of itself and what it runs.
#[must_use]
pub const fn of_neighbour(kind: NeighbourKind) -> u32 {
    match kind {
        NeighbourKind::Container | NeighbourKind::Unit => NEIGHBOURS,
        NeighbourKind::Disk | NeighbourKind::Certificate => MACHINES,
    }
}

/// Returns the level that a cluster is raised to; none: it stays. `own` is the newest that the leader can, `others` what the other servers
/// can, none of one that does not answer: it may come back as the old version.
#[must_use]
pub fn raised(level: u32, own: u32, others: &[Option<u32>]) -> Option<u32> {
    let all = others.iter().copied().chain([Some(own)]).collect::<Option<Vec<u32>>>()?;
    all.into_iter().min().filter(|least| *least > level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_rises_when_all_can_and_as_far_as_the_oldest_can() {
        assert_eq!(raised(1, 3, &[Some(3), Some(3)]), Some(3));
        assert_eq!(raised(1, 3, &[Some(3), Some(2)]), Some(2));
        assert_eq!(raised(1, 2, &[]), Some(2), "who is alone asks nobody");
    }

    #[test]
    fn it_stays_while_one_cannot_or_is_away_and_never_goes_back() {
        assert_eq!(raised(1, 3, &[Some(3), Some(1)]), None);
        assert_eq!(raised(1, 3, &[Some(3), None]), None);
        assert_eq!(raised(3, 3, &[Some(3), Some(3)]), None);
        assert_eq!(raised(3, 2, &[Some(3)]), None);
    }
}
