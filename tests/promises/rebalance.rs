//! Runs `minijob rebalance` as its API handler does, and generates the steps that give it work.

use std::time::Duration;

use proto::view::{Health, MoveStatus, RebalanceView};
use server::api::views;
use server_core::scheduler::plan_rebalance;
use server_core::state::Kind;

use crate::promises::Event;
use crate::script::{Action, Script, Step};
use crate::world::World;

/// Longer than the moves of all copies take with slow stops.
const TIMEOUT_SECONDS: u32 = 1500;

/// Adds rebalances to a script. Two nodes are drained first, so that the copies share the others.
pub fn insert_into(script: &mut Script, mut below: impl FnMut(usize) -> usize) {
    let step = |action, seconds: usize| Step { action, sleep: Some(seconds as u64 * 1000) };
    let later = step(Action::Rebalance { waits: below(2) == 0 }, below(20));
    script.steps.insert(below(script.steps.len() + 1), later);
    let first = step(Action::Rebalance { waits: below(3) == 0 }, below(25));
    let drains = [step(Action::Drain(0), 0), step(Action::Drain(1), 200)];
    let returns = [step(Action::Uncordon(0), 0), step(Action::Uncordon(1), 0)];
    script.steps.splice(..0, drains.into_iter().chain(returns).chain([first]));
}

impl World {
    pub fn rebalance(&mut self, waits: bool) {
        let (started_at, status) = (self.now(), self.servers.status());
        let was_settled = status.summary.health == Health::Healthy
            && !status.deployment.status.is_active()
            && self.all_nodes_are_available();
        let first = self.request_rebalance();
        if !waits {
            return;
        }
        let is_pending = |world: &Self| world.moves().moves.iter().any(|it| it.status.is_pending());
        for _ in 0..TIMEOUT_SECONDS {
            if is_pending(self) {
                self.sleep(Duration::from_secs(1));
            }
        }
        if was_settled && self.disturbed_at <= started_at && first.left.is_empty() {
            let mut result = self.moves();
            result.moves.retain(|it| first.moves.iter().any(|planned| planned.alloc == it.alloc));
            let second = self.request_rebalance();
            self.check(&Event::Rebalanced { result: &result, second: &second });
        }
    }

    /// Returns the document that `minijob rebalance` follows.
    pub fn moves(&self) -> RebalanceView {
        views::rebalance_status(&self.servers.state, |_| true)
    }

    fn request_rebalance(&mut self) -> RebalanceView {
        let plan = plan_rebalance(&self.servers.state, |_| true, false);
        let view = views::rebalance_plan(&self.servers.state, |_| true, &plan);
        let moves = plan.moves.iter().map(|(alloc, to)| (alloc.id, *to)).collect();
        for planned in view.moves.iter().filter(|it| it.status == MoveStatus::Planned) {
            self.trace(|_| format!("  {} from {} to {}", planned.name, planned.from, planned.to));
        }
        self.servers.apply(Kind::Rebalance { moves, allow_downtime: false });
        view
    }
}
