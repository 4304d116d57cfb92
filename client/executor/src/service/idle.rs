//! Decides when an idle executor exits.

use std::time::Duration;

/// The executor exits after this long without tasks, uncollected exits or connections. This is long enough
/// for a manual agent restart.
const IDLE_EXIT: Duration = Duration::from_secs(300);

/// After SIGTERM, the executor exits if its tasks end within this time, as they do at shutdown. Otherwise the
/// signal is ignored.
const SIGTERM_WINDOW: Duration = Duration::from_secs(10);

/// How long an executor that exits with its agent waits for the first agent to connect.
const FIRST_AGENT_MS: u64 = 30_000;

/// Tracks whether the executor is still needed. Times are milliseconds of boot time.
#[derive(Debug, Default)]
pub(super) struct Idle {
    exit_with_agent_ms: Option<u64>,
    /// When the last agent disconnected. `None` while an agent is connected.
    alone_since: Option<u64>,
    seen_agent: bool,
    sigterm_until: u64,
    shutdown_requested: bool,
    /// Whether all attempts are being stopped. This is never reset.
    stopping_all: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum IdleAction {
    /// Keep running, and check again at this time, if any.
    Stay(Option<u64>),
    /// Stop all attempts, then exit.
    StopAll,
    Exit,
}

impl Idle {
    pub(super) fn new(exit_with_agent: Option<Duration>, now: u64) -> Idle {
        let exit_with_agent_ms = exit_with_agent.map(|wait| wait.as_millis() as u64);
        Idle { exit_with_agent_ms, alone_since: Some(now), ..Idle::default() }
    }

    pub(super) fn set_agents(&mut self, agents: usize, now: u64) {
        if agents > 0 {
            self.alone_since = None;
            self.seen_agent = true;
        } else {
            self.alone_since.get_or_insert(now);
        }
    }

    /// Handles SIGTERM. The executor exits if, within `SIGTERM_WINDOW`, no attempt is running and no agent is
    /// connected. A connected agent would be unable to start tasks until it was restarted itself.
    pub(super) fn on_sigterm(&mut self, now: u64) {
        self.sigterm_until = now + SIGTERM_WINDOW.as_millis() as u64;
    }

    pub(super) fn request_shutdown(&mut self) {
        self.shutdown_requested = true;
    }

    /// Returns whether the executor is shutting down and must reject new starts.
    pub(super) fn is_shutting_down(&self) -> bool {
        self.shutdown_requested || self.stopping_all
    }

    pub(super) fn is_alone(&self) -> bool {
        self.alone_since.is_some()
    }

    /// Decides whether to exit. `is_reachable` is false if the data directory was removed, so that no agent
    /// can ever connect again.
    pub(super) fn decide(
        &mut self,
        running: usize,
        uncollected: usize,
        is_reachable: bool,
        now: u64,
    ) -> IdleAction {
        if running == 0 && self.is_alone() && !is_reachable {
            return IdleAction::Exit;
        }
        let sigterm_pending = now < self.sigterm_until && self.alone_since.is_some();
        if running == 0 && (self.shutdown_requested || sigterm_pending) {
            return IdleAction::Exit;
        }
        let sigterm_expiry = Some(self.sigterm_until).filter(|&until| until > now);
        if let Some(wait) = self.exit_with_agent_ms {
            let wait = if self.seen_agent { wait } else { wait.max(FIRST_AGENT_MS) };
            self.stopping_all |= self.alone_since.is_some_and(|since| now >= since + wait);
            return match self.stopping_all {
                true if running == 0 => IdleAction::Exit,
                true => IdleAction::StopAll,
                false => IdleAction::Stay(self.alone_since.map(|since| since + wait)),
            };
        }
        match self.alone_since {
            Some(since) if running + uncollected == 0 => {
                let at = since + IDLE_EXIT.as_millis() as u64;
                if now >= at { IdleAction::Exit } else { IdleAction::Stay(Some(at)) }
            }
            _ => IdleAction::Stay(sigterm_expiry),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTES: u64 = 60_000;

    #[test]
    fn stays_for_tasks_and_uncollected_exits() {
        let mut idle = Idle::new(None, 0);
        assert_eq!(idle.decide(1, 0, true, 1000 * MINUTES), IdleAction::Stay(None));
        assert_eq!(idle.decide(0, 1, true, 1000 * MINUTES), IdleAction::Stay(None));
        assert_eq!(idle.decide(0, 0, true, MINUTES), IdleAction::Stay(Some(5 * MINUTES)));
        assert_eq!(idle.decide(0, 0, true, 5 * MINUTES), IdleAction::Exit);
    }

    #[test]
    fn connected_agent_keeps_idle_executor_running() {
        let mut idle = Idle::new(None, 0);
        idle.set_agents(1, 10);
        assert_eq!(idle.decide(0, 0, true, 1000 * MINUTES), IdleAction::Stay(None));
        idle.set_agents(0, 1000 * MINUTES);
        assert_eq!(idle.decide(0, 0, true, 1000 * MINUTES), IdleAction::Stay(Some(1005 * MINUTES)));
    }

    #[test]
    fn without_data_directory_stays_only_for_running_tasks() {
        let mut idle = Idle::new(None, 0);
        idle.set_agents(1, 10);
        assert_eq!(idle.decide(0, 0, false, 20), IdleAction::Stay(None), "an agent is connected");
        idle.set_agents(0, 30);
        assert_eq!(idle.decide(1, 0, false, 40), IdleAction::Stay(None));
        assert_eq!(idle.decide(0, 3, false, 50), IdleAction::Exit, "no agent can collect these exits");
    }

    #[test]
    fn dev_mode_stops_all_tasks_after_agent_disconnects() {
        let mut idle = Idle::new(Some(Duration::from_secs(5)), 0);
        assert_eq!(idle.decide(0, 0, true, 6000), IdleAction::Stay(Some(30_000)));
        idle.set_agents(1, 7000);
        assert_eq!(idle.decide(3, 0, true, 100_000), IdleAction::Stay(None));
        idle.set_agents(0, 100_000);
        assert_eq!(idle.decide(3, 0, true, 104_999), IdleAction::Stay(Some(105_000)));
        assert_eq!(idle.decide(3, 0, true, 105_000), IdleAction::StopAll);
        idle.set_agents(1, 105_001);
        assert_eq!(idle.decide(3, 2, true, 105_002), IdleAction::StopAll);
        assert_eq!(idle.decide(0, 5, true, 105_003), IdleAction::Exit);
        assert!(idle.is_shutting_down());
    }

    #[test]
    fn sigterm_expires_after_its_window() {
        let mut idle = Idle::new(None, 0);
        idle.on_sigterm(1000);
        assert_eq!(idle.decide(1, 0, true, 1000), IdleAction::Stay(Some(11_000)));
        assert_eq!(idle.decide(0, 1, true, 2000), IdleAction::Exit);
        assert_eq!(idle.decide(0, 1, true, 12_000), IdleAction::Stay(None));
    }

    #[test]
    fn sigterm_is_deferred_while_an_agent_is_connected() {
        let mut idle = Idle::new(None, 0);
        idle.set_agents(1, 10);
        idle.on_sigterm(1000);
        assert_eq!(idle.decide(0, 0, true, 1000), IdleAction::Stay(Some(11_000)));
        idle.set_agents(0, 5000);
        assert_eq!(idle.decide(0, 0, true, 5000), IdleAction::Exit);

        let mut idle = Idle::new(Some(Duration::from_secs(5)), 0);
        idle.set_agents(1, 10);
        idle.on_sigterm(1000);
        assert_eq!(idle.decide(0, 0, true, 1000), IdleAction::Stay(None));
        idle.request_shutdown();
        assert_eq!(idle.decide(0, 0, true, 1000), IdleAction::Exit);
    }
}
