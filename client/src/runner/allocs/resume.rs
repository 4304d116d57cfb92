//! Delays the starts after a reboot or a restart of Docker, as [`client_core::resume`] decides.

use std::collections::BTreeMap;
use std::time::Duration;

use client_core::resume::{self, Inputs, Wait};
use client_core::task_machine::TaskEvent;
use parking_lot::Mutex;
use proto::ids::AllocId;
use proto::model::ExitReason;
use proto::time::BootTime;
use tokio::sync::watch;

use super::alloc::Alloc;
use super::view::View;
use crate::node::host_shutdown;

/// How often a waiting allocation looks at Docker and its dependencies.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long an exit waits for systemd's answer. The allocation's fence is not renewed in this time.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(1);

pub type Views = Mutex<BTreeMap<AllocId, watch::Receiver<View>>>;

pub(super) struct Resuming {
    since: BootTime,
    wait: Option<Wait>,
}

impl Alloc {
    /// Removes the starts that must wait from `commands`, and returns when to decide again if there are any.
    pub(super) fn delay_starts(&mut self, commands: &mut Vec<(String, TaskEvent)>) -> Option<BootTime> {
        let before = self.resuming.take();
        if !self.record.tasks.values().any(resume::is_resuming) {
            return None;
        }
        let (shared, spec, now) = (&self.shared, &self.spec, self.shared.now());
        let may_start = *shared.may_start.borrow();
        let since = before.as_ref().filter(|_| may_start).map_or(now.boot, |before| before.since);
        let views: Vec<View> = match may_start && !spec.group.depends_on.is_empty() {
            true => shared.views.lock().values().map(|view| view.borrow().clone()).collect(),
            false => Vec::new(),
        };
        let allocs: Vec<_> = views.iter().map(|view| (&*view.spec, &view.status)).collect();
        let inputs = Inputs {
            allocs: may_start.then_some(&allocs[..]),
            docker_uptime: shared.tasks.driver.containers().docker_uptime(),
            waited: now.boot.since(since),
            now: now.wall,
        };
        let wait = resume::wait(spec, &self.record.tasks, inputs);
        if wait.is_some() {
            commands.retain(|(_, command)| *command != TaskEvent::Start);
            if before.is_none_or(|before| before.wait != wait) {
                tracing::info!(reason = ?wait, "interrupted tasks wait before they start");
            }
        }
        let wake_at = wait.as_ref().map(|_| now.boot.plus(POLL_INTERVAL));
        self.resuming = Some(Resuming { since, wait });
        wake_at
    }

    /// Halts the allocation if `event` is an exit that a shutdown of the host has caused. systemd can signal a task before
    /// the agent, for example if they run in one login session.
    pub(super) async fn halt_if_host_shuts_down(&mut self, event: &TaskEvent) {
        let TaskEvent::Exited(exit) = event else { return };
        let is_expected =
            exit.reason == ExitReason::Stopped || (exit.reason.is_success() && self.spec.kind.is_batch());
        // Without a job UID, there are no servers, and `minijob supervise` stops its allocations permanently.
        if !is_expected && self.spec.uid.is_some() && !self.record.flags.node_shutdown {
            self.record.flags.node_shutdown = host_shutdown::is_in_progress(SYSTEMD_TIMEOUT).await;
        }
    }
}
