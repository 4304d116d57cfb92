//! Network partitions between hosts, in one or both directions. Packets are dropped silently.

use crate::cluster::Cluster;
use crate::host::PORT;

impl Cluster {
    /// Drops all packets from `from` to `to`. The other direction is unchanged.
    pub fn cut_one_way(&mut self, from: usize, to: usize) {
        let host = &mut self.hosts[to];
        host.filter.blocked.insert(from + 1);
        host.apply_filter();
    }

    /// Drops all packets between two hosts.
    pub fn cut(&mut self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Partitions a host from all other hosts. It stays reachable from the admin namespace.
    pub fn isolate(&mut self, number: usize) {
        for other in self.others(number) {
            self.cut(number, other);
        }
    }

    /// Drops all packets to the port of a host's server.
    pub fn close_server_port(&mut self, number: usize) {
        let host = &mut self.hosts[number];
        host.filter.closed_port = Some(PORT);
        host.apply_filter();
    }

    /// Replaces all partitions with the given `(from, to)` pairs.
    pub fn cut_exactly(&mut self, cuts: &[(usize, usize)]) {
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.filter.blocked =
                cuts.iter().filter(|(_, to)| *to == number).map(|(from, _)| from + 1).collect();
            host.apply_filter();
        }
    }

    /// Removes all partitions.
    pub fn heal(&mut self) {
        for host in &mut self.hosts {
            host.filter.blocked.clear();
            host.apply_filter();
        }
    }
}
