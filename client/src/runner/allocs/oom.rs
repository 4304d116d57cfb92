//! Passes the OOM kills of running attempts from the driver to their allocations.

use std::time::Duration;

use client_core::oom::OomReports;
use client_core::task_machine::TaskEvent;

use super::handle::Message;
use super::manager::Manager;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Manager {
    pub(super) fn watch_oom_kills(&self) {
        let (shared, manager) = (self.shared.clone(), self.self_sender.clone());
        self.spawn_background(async move {
            let mut reports = OomReports::default();
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                // The driver reports its own outages, and the counts are cumulative.
                let Ok(running) = shared.tasks.driver.oom_kills().await else { continue };
                let Some(manager) = manager.upgrade() else { return };
                for (id, kills) in reports.poll(running, shared.clock.boot()) {
                    let event = TaskEvent::OomKilled { attempt: id.attempt, kills };
                    manager.send(Message::Task(id, event)).await.ok();
                }
            }
        });
    }
}
