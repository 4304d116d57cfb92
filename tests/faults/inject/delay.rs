//! Simulates a slow and lossy network by delaying and dropping incoming packets.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::net::DelayQueue;

impl Cluster {
    /// Delays incoming packets on every host by `delay`, and drops `loss_permille` of every 1000. Only the
    /// first call sets the delay.
    pub fn degrade_network(&mut self, delay: Duration, loss_permille: u32) {
        for host in &mut self.hosts {
            host.delay_queue.get_or_insert_with(|| DelayQueue::open(&host.netns, delay));
            host.filter.is_slow = true;
            host.filter.loss_permille = loss_permille;
            host.apply_filter();
        }
    }

    /// Removes the delay and the packet loss.
    pub fn restore_network(&mut self) {
        for host in &mut self.hosts {
            (host.filter.is_slow, host.filter.loss_permille) = (false, 0);
            host.apply_filter();
        }
    }
}

/// Measures the round-trip time between two hosts with a TCP handshake.
pub fn round_trip(cluster: &Cluster, from: usize, to: usize) -> Duration {
    let netns = cluster.hosts[from].netns.clone();
    let target: std::net::SocketAddr = cluster.hosts[to].server_address().parse().expect("an address");
    let connected = std::thread::spawn(move || {
        netns.enter_thread();
        let begin = std::time::Instant::now();
        let _stream = std::net::TcpStream::connect(target).expect("its server listens");
        begin.elapsed()
    });
    connected.join().expect("it connects")
}
