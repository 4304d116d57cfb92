//! Stops all allocations on the node.

use tokio::sync::oneshot;

use super::alloc::Message;
use super::manager::Manager;

/// Why everything ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// The node's owner wants it so: what ends is over.
    Asked,
    /// The machine goes down. Servers are not told that anything ended, and nothing of it is remembered: until the node counts as lost its
    /// work belongs here, and when it is back it goes on from what servers want then, as after a power cut.
    MachineHalts,
}

impl Manager {
    /// Lets nothing new begin, ends all tasks in their order, and answers when nothing runs any more.
    pub(super) fn end_all(&mut self, closing: Closing, reply: oneshot::Sender<()>) {
        self.closing = Some(closing);
        let all: Vec<_> = self.allocs.values().cloned().collect();
        self.spawn_beside(async move {
            for one in &all {
                let message = match closing {
                    Closing::Asked => Message::Stop,
                    Closing::MachineHalts => Message::Halt,
                };
                one.send(message).await;
            }
            for one in &all {
                match closing {
                    Closing::Asked => one.ended().await,
                    Closing::MachineHalts => one.halted().await,
                }
            }
            let _ = reply.send(());
        });
    }
}
