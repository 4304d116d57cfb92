//! The handle through which the manager talks to the actor of an allocation.

use std::time::Duration;

use proto::model::{Lifecycle, TaskPhase, TaskStatus};
use tokio::sync::{mpsc, watch};

use super::alloc::Message;
use super::view::View;

#[derive(Clone, Debug)]
pub struct Handle {
    pub(super) inbox: mpsc::Sender<Message>,
    pub(super) view: watch::Receiver<View>,
}

impl Handle {
    /// Sends a message, waiting if the inbox is full. The message is dropped if the actor has ended.
    pub async fn send(&self, message: Message) {
        let _ = self.inbox.send(message).await;
    }

    #[must_use]
    pub fn view(&self) -> View {
        self.view.borrow().clone()
    }

    #[must_use]
    pub fn watch(&self) -> watch::Receiver<View> {
        self.view.clone()
    }

    /// Returns how long the allocation may run without a confirmed heartbeat. `None` if it is terminal or has
    /// no fence.
    #[must_use]
    pub fn fence(&self) -> Option<Duration> {
        let view = self.view.borrow();
        view.spec.fence.filter(|_| !view.status.state.is_terminal()).map(|fence| fence.after)
    }

    /// Waits until the allocation is terminal. Cancel safe.
    pub async fn wait_terminal(&self) {
        let mut view = self.view.clone();
        let _ = view.wait_for(|view| view.status.state.is_terminal()).await;
    }

    /// Waits until all tasks have exited, except for poststop tasks, which do not start after
    /// [`Message::Halt`]. Cancel safe.
    pub async fn wait_halted(&self) {
        let is_poststop = |view: &View, name: &str| {
            view.spec.group.tasks.get(name).is_some_and(|task| task.lifecycle == Lifecycle::Poststop)
        };
        let is_halted = |view: &View, task: &TaskStatus| match task.phase {
            TaskPhase::Ended => true,
            TaskPhase::Waiting => is_poststop(view, &task.name),
            _ => false,
        };
        let mut view = self.view.clone();
        let _ = view.wait_for(|view| view.status.tasks.iter().all(|task| is_halted(view, task))).await;
    }
}
