//! Allocation-level lifecycle flags, stored alongside the state of each task.

use proto::time::BootTime;

/// The lifecycle flags of an allocation. Together with the task states, they determine which tasks start and
/// stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AllocLifecycle {
    /// The servers or the local operator requested a stop.
    pub stop_requested: bool,
    /// The node is shutting down. Running tasks stop in their usual order and no task starts, including
    /// poststop tasks. This flag is not persisted, so the allocation resumes after the reboot.
    pub node_shutdown: bool,
    /// The allocation exceeded `max_run`, so its main tasks are stopped and count as failed.
    pub timed_out: bool,
    /// When the first main task started. Set only if the group has a `max_run`.
    pub main_started: Option<BootTime>,
    /// When the last task other than a poststop task ended. The poststop deadline counts from this time.
    pub poststop_since: Option<BootTime>,
}

impl AllocLifecycle {
    /// Restarts the `max_run` and poststop timers after a reboot, because times from the previous boot cannot
    /// be compared with the current boot clock.
    #[must_use]
    pub fn after_reboot(self, now: BootTime) -> Self {
        let reset = |since: Option<BootTime>| since.map(|_| now);
        Self { main_started: reset(self.main_started), poststop_since: reset(self.poststop_since), ..self }
    }
}
