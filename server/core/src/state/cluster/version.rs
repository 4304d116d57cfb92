//! The cluster version, which gates new behavior of the state machine during a rolling upgrade.
//!
//! Old and new servers must compute the same result from every command. A change to [`crate::state::State::apply`]
//! therefore increments [`MAX_CLUSTER_VERSION`] and takes effect only when [`crate::state::State::cluster_version`]
//! has reached that number. A new command must not be proposed earlier. The leader raises the cluster version
//! once all servers support it, and a server that does not support it stops at that command.

/// The highest cluster version that this binary supports.
pub const MAX_CLUSTER_VERSION: u32 = 1;

/// The format of a server's data directory.
pub const DISK_VERSION: u32 = 2;

/// Returns the versions of this binary.
#[must_use]
pub fn own_version() -> proto::view::Version {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    proto::view::Version {
        version,
        wire: proto::wire::WIRE_VERSION,
        state: MAX_CLUSTER_VERSION,
        disk: DISK_VERSION,
    }
}

/// Returns the version to raise the cluster to, or `None` to stay at `current`.
///
/// `own` is the leader's maximum version and `others` are those of the other servers. An unreachable server
/// (`None`) prevents the raise, because it may come back with the old binary.
#[must_use]
pub fn next_cluster_version(current: u32, own: u32, others: &[Option<u32>]) -> Option<u32> {
    let all = others.iter().copied().chain([Some(own)]).collect::<Option<Vec<u32>>>()?;
    all.into_iter().min().filter(|lowest| *lowest > current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rises_to_the_lowest_supported_version() {
        assert_eq!(next_cluster_version(1, 3, &[Some(3), Some(3)]), Some(3));
        assert_eq!(next_cluster_version(1, 3, &[Some(3), Some(2)]), Some(2));
        assert_eq!(next_cluster_version(1, 2, &[]), Some(2));
    }

    #[test]
    fn stays_while_a_server_is_old_or_unreachable_and_never_falls() {
        assert_eq!(next_cluster_version(1, 3, &[Some(3), Some(1)]), None);
        assert_eq!(next_cluster_version(1, 3, &[Some(3), None]), None);
        assert_eq!(next_cluster_version(3, 3, &[Some(3), Some(3)]), None);
        assert_eq!(next_cluster_version(3, 2, &[Some(3)]), None);
    }
}
