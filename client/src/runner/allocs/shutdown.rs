//! Stops all allocations on the node.

use std::time::Duration;

use tokio::sync::oneshot;

use super::alloc::Message;
use super::manager::Manager;

/// The reason for stopping all allocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownReason {
    /// The operator requested it. The allocations become terminal.
    Requested,
    /// The host is shutting down. The exits are neither reported nor saved. The allocations stay assigned
    /// until the node is considered lost, and resume after the reboot as they would after a power failure.
    HostShutdown,
}

impl Manager {
    /// Blocks new allocations, stops all tasks in lifecycle order, and replies when they have exited.
    pub(super) fn stop_all(&mut self, reason: ShutdownReason, reply: oneshot::Sender<()>) {
        self.shutdown = Some(reason);
        let all: Vec<_> = self.allocs.values().cloned().collect();
        let mut orphans = self.orphans.subscribe();
        self.spawn_background(async move {
            for handle in &all {
                let message = match reason {
                    ShutdownReason::Requested => Message::Stop(Duration::ZERO),
                    ShutdownReason::HostShutdown => Message::Halt,
                };
                handle.send(message).await;
            }
            for handle in &all {
                match reason {
                    ShutdownReason::Requested => handle.wait_terminal().await,
                    ShutdownReason::HostShutdown => handle.wait_halted().await,
                }
            }
            orphans.wait_for(std::collections::BTreeSet::is_empty).await.ok();
            let _ = reply.send(());
        });
    }
}
