//! Steps of the watchdog at random times: copies hang and recover, and starts and stops miss their deadlines.

use std::ops::Range;

use proto::ingress::CopyState;
use proto::model::{Desired, JobType, OnLoss};
use server_core::state::{Alloc, Kind, LinkFault, Observation, WatchdogStep};

use crate::event::Event;
use crate::sim::Sim;

pub const SEEDS_WITH_HANGS: Range<u64> = 500_000..600_000;

impl Sim {
    pub fn watch_hangs(&mut self) {
        let live: Vec<Alloc> =
            self.state.allocs.iter().map(|(_, it)| it.clone()).filter(|it| !it.is_terminal()).collect();
        let is_waiting =
            !self.log.is_idle() || self.clients.requests.iter().any(|request| request.acked.is_none());
        if self.faults_ended && !is_waiting {
            let links = self.state.nodes.iter().map(|(id, _)| WatchdogStep::SetLinkFault(*id, None));
            let steps = live.iter().map(|alloc| WatchdogStep::Observe(alloc.id, None)).chain(links).collect();
            return self.add_request(self.now, Kind::Watchdog(steps));
        }

        self.queue.at(self.now + self.rng.clients.within(200, 1500), Event::WatchHangs);
        let mut steps = Vec::new();
        for alloc in &live {
            if !self.faults_ended && self.rng.clients.chance(150) {
                steps.extend(self.step_for(alloc));
            }
        }
        for (id, node) in self.state.nodes.iter() {
            if !self.faults_ended && self.rng.clients.chance(50) {
                steps.push(WatchdogStep::SetLinkFault(
                    *id,
                    node.link_fault().is_none().then_some(LinkFault::Flapping),
                ));
            }
        }
        if !steps.is_empty() {
            self.add_request(self.now, Kind::Watchdog(steps));
        }
    }

    fn step_for(&self, alloc: &Alloc) -> Option<WatchdogStep> {
        let record = self.state.jobs.get(&alloc.job).filter(|record| !record.stopped)?;
        let spec = record.spec_of(alloc).filter(|spec| spec.kind == JobType::Service)?;
        if alloc.desired != Desired::Run {
            return (record.is_stateless(alloc) && spec.on_loss != OnLoss::Wait)
                .then_some(WatchdogStep::GiveUp(alloc.id));
        }
        if alloc.running_since.is_none() {
            return Some(WatchdogStep::Evict(alloc.id));
        }

        let hang = Observation { verdict: Some(CopyState::Unanswered.into()), since: self.state.now };
        Some(WatchdogStep::Observe(alloc.id, alloc.observation.is_none().then_some(hang)))
    }
}
