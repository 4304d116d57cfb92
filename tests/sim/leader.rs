//! The simulated leader. Its loops drive the production decision logic in the same way as `server::leader`.

use std::collections::{BTreeMap, BTreeSet};

use proto::ids::{ClusterEpoch, JobKey, LeaderEpoch, NodeId, RequestId, ServerId};
use server_core::controllers::liveness::Leases;
use server_core::controllers::mass_loss::mass_loss;
use server_core::controllers::{
    AllocHealthController, Controller, DrainController, GcController, MassLossController, ScheduleController,
    Step,
};
use server_core::fence::Fences;
use server_core::scheduler::{SchedulerState, SchedulingQueue, schedule_with};
use server_core::state::{Changes, Kind, Outcome, Plan, Settings, State};

use crate::clients::random_settings;
use crate::event::{Event, Leadership};
use crate::log::Proposer;
use crate::sessions::Session;
use crate::sim::{Sim, trace_line};

/// The controllers that the leader runs in addition to leases and the scheduler.
const CONTROLLERS: [&dyn Controller; 5] =
    [&AllocHealthController, &GcController, &DrainController, &MassLossController, &ScheduleController];
const NO_REQUEST_ID: RequestId = RequestId(0);
const JOBS_PER_DECISION: usize = 4;

/// A server that acts as leader. It may already have been deposed.
pub struct Leader {
    pub lead: Leadership,
    /// The state that this server has applied.
    pub view: State,
    changes: Changes,
    waking: bool,
    pub epoch: Option<LeaderEpoch>,
    pub leases: Option<Leases>,
    /// The fence heartbeats that this leader has acknowledged.
    pub fences: Fences,
    liveness_in_flight: bool,
    /// The controllers and the scheduler pause while a clock step is in flight.
    pub is_stepping_clock: bool,
    pub queue: SchedulingQueue,
    pub memory: SchedulerState,
    pub dirty: BTreeSet<JobKey>,
    gained: BTreeSet<NodeId>,
    /// The sequence number and jobs of the plan in flight.
    pub plan: Option<(u64, Vec<JobKey>)>,
    seq: u64,
    controllers: [ControllerState; CONTROLLERS.len()],
    pub sessions: BTreeMap<u64, Session>,
}

/// The state of a controller between two decisions.
#[derive(Clone, Copy, Default)]
struct ControllerState {
    in_flight: bool,
    wake_at: Option<proto::time::Timestamp>,
    dirty: bool,
}

impl Leader {
    pub fn new(lead: Leadership, view: State) -> Self {
        Self {
            lead,
            view,
            changes: Changes::default(),
            waking: false,
            epoch: None,
            leases: None,
            fences: Fences::default(),
            liveness_in_flight: false,
            is_stepping_clock: false,
            queue: SchedulingQueue::default(),
            memory: SchedulerState::default(),
            dirty: BTreeSet::new(),
            gained: BTreeSet::new(),
            plan: None,
            seq: 0,
            controllers: Default::default(),
            sessions: BTreeMap::new(),
        }
    }

    /// Returns whether this leader's epoch is the current one in its own view of the state.
    pub fn has_current_epoch(&self) -> bool {
        self.epoch.is_some() && self.view.leader_epoch.map(|record| record.epoch) == self.epoch
    }

    /// Returns the current leader epoch if it belongs to this leader.
    fn own_epoch(&self) -> Option<LeaderEpoch> {
        let record = self.view.leader_epoch?;
        let own = record.server == server_id(self.lead.server) && record.boot_nonce == self.lead.term;
        own.then_some(record.epoch)
    }
}

/// Converts a server index to the ID used in commands.
pub fn server_id(server: usize) -> ServerId {
    ServerId(server as u64 + 1)
}

impl Sim {
    /// Proposes a new leader epoch.
    pub fn establish_leadership(&mut self, lead: Leadership) {
        let cluster_epoch = ClusterEpoch(0xabc0_0000 + self.seed);
        let kind = Kind::EstablishLeadership {
            server: server_id(lead.server),
            boot_nonce: lead.term,
            cluster_epoch,
        };
        self.propose(lead, Proposer::Epoch, kind, NO_REQUEST_ID);
    }

    /// Closes all agent sessions of a leader.
    pub fn close_sessions(&mut self, lead: Leadership) {
        let Some(leader) = self.leader(lead) else { return };
        let sessions = std::mem::take(&mut leader.sessions);
        for conn in sessions.into_keys() {
            self.close_by_server(conn);
        }
    }

    /// Publishes newly applied changes to the server's leader loops, if it has any.
    pub fn publish(&mut self, server: usize, changes: Changes) {
        let host = &mut self.servers[server];
        let Some(leader) = &mut host.leader else { return };
        if leader.view.clock.offset_ms != host.replica.state.clock.offset_ms {
            // The loops restart after a clock step, because their timers hold state times.
            (leader.queue, leader.memory, leader.controllers) = Default::default();
            leader.controllers.iter_mut().for_each(|slot| slot.dirty = true);
        }
        leader.view = host.replica.state.clone();
        leader.changes.merge(changes);
        let lead = leader.lead;
        if !std::mem::replace(&mut leader.waking, true) {
            self.queue.at(self.now + 1, Event::Wake(lead));
        }
    }

    /// Delivers the outcome of a proposal. `None` means that the outcome is unknown.
    pub fn deliver_outcome(&mut self, lead: Leadership, proposer: Proposer, outcome: Option<Outcome>) {
        match proposer {
            Proposer::Epoch => self.epoch_answered(lead),
            Proposer::Client(request) => self.client_answered(request, outcome),
            Proposer::Plan(seq) => self.plan_answered(lead, seq, outcome),
            Proposer::Controller(at) => {
                if let Some(leader) = self.leader(lead) {
                    leader.controllers[at] = ControllerState { in_flight: false, wake_at: None, dirty: true };
                }
            }
            Proposer::Liveness => {
                if let Some(leader) = self.leader(lead) {
                    leader.liveness_in_flight = false;
                }
            }
            Proposer::Clock => {
                if let Some(leader) = self.leader(lead) {
                    leader.is_stepping_clock = false;
                }
            }
            // The related command follows in the log and has its own response.
            Proposer::Ignored => {}
            Proposer::Register(conn) => self.register_answered(lead, conn, outcome),
            Proposer::Status(conn) => self.status_answered(lead, conn, outcome),
        }
    }

    fn epoch_answered(&mut self, lead: Leadership) {
        let now = self.server_boottime(lead.server);
        let Some(leader) = self.leader(lead) else { return };
        let Some(epoch) = leader.own_epoch() else {
            self.establish_leadership(lead);
            return;
        };
        leader.epoch = Some(epoch);
        leader.leases = Some(Leases::begin(&leader.view, now));
        leader.fences = Fences { epoch_start: now, ..Fences::default() };
        leader.seq = leader.view.last_plan_seq;
        leader.dirty.extend(leader.view.jobs.iter().map(|(key, _)| key.clone()));
        leader.controllers.iter_mut().for_each(|slot| slot.dirty = true);
        trace_line!(self, "leader epoch {epoch} begins on server {}", lead.server);
        if self.state.settings == Settings::default() {
            let settings = random_settings(&mut self.rng.clients);
            self.propose(lead, Proposer::Controller(0), Kind::PutSettings(settings), NO_REQUEST_ID);
        }
        self.wake(lead);
    }

    /// Processes the state changes since the last wakeup.
    pub fn wake(&mut self, lead: Leadership) {
        let outlives = self.bug.sessions_outlive_epoch();
        let Some(leader) = self.leader(lead) else { return };
        leader.waking = false;
        if leader.epoch.is_none() {
            return;
        }
        if !leader.has_current_epoch() && !outlives {
            trace_line!(self, "server {} sees another leader epoch", lead.server);
            self.close_sessions(lead);
            if let Some(leader) = self.leader(lead) {
                *leader = Leader::new(lead, leader.view.clone());
            }
            self.establish_leadership(lead);
            return;
        }
        let changes = std::mem::take(&mut leader.changes);
        leader.dirty.extend(changes.jobs);
        leader.gained.extend(changes.freed_nodes);
        for (slot, controller) in leader.controllers.iter_mut().zip(CONTROLLERS) {
            slot.dirty |= controller.on_change();
        }
        if let Some((seq, jobs)) = leader.plan.take_if(|(seq, _)| *seq <= leader.view.last_plan_seq) {
            // The plan was applied, but its response was lost.
            let _ = seq;
            leader.dirty.extend(jobs);
        }
        self.update_sessions(lead, changes.nodes);
        self.run_controllers(lead);
        self.schedule_all(lead);
    }

    /// Runs the leader's periodic work: lease expiry, controllers and scheduling.
    pub fn tick(&mut self, lead: Leadership) {
        if self.leader(lead).is_none() {
            return;
        }
        let stalls = !self.faults_ended && self.rng.faults.chance(3);
        let next = if stalls { self.rng.faults.within(1000, 6000) } else { 100 };
        self.queue.at(self.now + next, Event::Tick(lead));
        self.follow_wall_clock(lead);
        let now = self.server_boottime(lead.server);
        let time = self.server_time(lead.server);
        let Some(leader) = self.leader(lead).filter(|leader| leader.epoch.is_some()) else { return };
        let ended = leader.leases.as_mut().map(|leases| leases.decide(&leader.view, now)).unwrap_or_default();
        if !ended.is_empty() && !leader.liveness_in_flight {
            leader.liveness_in_flight = true;
            let silent =
                leader.leases.as_ref().map(|leases| leases.silent(&leader.view, now)).unwrap_or_default();
            if let Some(held) = mass_loss(&leader.view, &silent, time) {
                self.propose(lead, Proposer::Ignored, Kind::PauseRescheduling(held), NO_REQUEST_ID);
            }
            self.propose(lead, Proposer::Liveness, Kind::NodeLiveness(ended), NO_REQUEST_ID);
        }
        self.finish_preparations(lead);
        self.run_controllers(lead);
        self.schedule_all(lead);
    }

    fn run_controllers(&mut self, lead: Leadership) {
        let now = self.server_time(lead.server);
        for (at, controller) in CONTROLLERS.into_iter().enumerate() {
            let Some(leader) = self.leader(lead).filter(|leader| !leader.is_stepping_clock) else { return };
            let slot = &mut leader.controllers[at];
            let due = slot.dirty || slot.wake_at.is_some_and(|wake_at| wake_at <= now);
            if slot.in_flight || !due {
                continue;
            }
            let Step { proposals, wake_at } = controller.decide(&leader.view, now);
            *slot = ControllerState { in_flight: !proposals.is_empty(), wake_at, dirty: false };
            for kind in proposals {
                self.propose(lead, Proposer::Controller(at), kind, NO_REQUEST_ID);
            }
        }
    }

    /// Schedules dirty jobs until none are left or a plan is in flight.
    fn schedule_all(&mut self, lead: Leadership) {
        let (now, boot) = (self.server_time(lead.server), self.server_boottime(lead.server));
        let bug = self.bug;
        loop {
            let Some(leader) = self.leader(lead).filter(|leader| !leader.is_stepping_clock) else { return };
            let (Some(epoch), None) = (leader.epoch, &leader.plan) else { return };
            leader.memory.fences = bug.fences(Fences { now: Some(boot), ..leader.fences.clone() });
            leader.memory.preparations.get_or_insert_default();
            let (dirty, gained) = (std::mem::take(&mut leader.dirty), std::mem::take(&mut leader.gained));
            leader.queue.enqueue_changed(&leader.view, dirty, gained, now);
            leader.queue.enqueue_due(&leader.view, now, &mut leader.memory);
            let jobs = leader.queue.take(JOBS_PER_DECISION);
            if jobs.is_empty() {
                return;
            }
            let mut decision = schedule_with(&leader.view, &jobs, now, &mut leader.memory);
            bug.after_scheduling(&leader.view, &jobs, &mut decision.plan);
            leader.queue.record_decision(&jobs, &decision);
            if decision.plan.is_empty() {
                leader.queue.record_rejections(&jobs, &BTreeSet::new());
                continue;
            }
            leader.seq += 1;
            let seq = leader.seq;
            leader.plan = Some((seq, jobs));
            let plan = Plan { leader_epoch: epoch, seq, ..decision.plan };
            self.propose(lead, Proposer::Plan(seq), Kind::ApplyPlan(plan), NO_REQUEST_ID);
        }
    }

    fn plan_answered(&mut self, lead: Leadership, seq: u64, outcome: Option<Outcome>) {
        let Some(leader) = self.leader(lead) else { return };
        // If the outcome is unknown, `wake` waits for the plan to appear in the state.
        let Some(outcome) = outcome else { return };
        let Some((_, jobs)) = leader.plan.take_if(|(waiting, _)| *waiting == seq) else { return };
        match outcome {
            Outcome::Planned { rejected } => {
                let refused = rejected.into_iter().map(|run| run.job).collect();
                leader.queue.record_rejections(&jobs, &refused);
            }
            _ => leader.dirty.extend(jobs),
        }
        if !std::mem::replace(&mut leader.waking, true) {
            self.queue.at(self.now + 1, Event::Wake(lead));
        }
    }
}
