//! A model of the replicated log. Proposals are delayed and committed in order, and some responses are lost.
//!
//! Within a term, proposals commit in order while the leader has a quorum. After an election, a prefix of the
//! previous leader's replicated proposals still commits. Most of the rest are lost or rejected, but a few
//! commit late.

use std::collections::BTreeMap;

use proto::ids::RequestId;
use server_core::state::{Command, Kind, Outcome, State, decode_command, encode_command, write_snapshot};

use crate::event::{Event, Leadership};
use crate::leader::Leader;
use crate::sim::{Sim, trace_line};

/// Milliseconds that a proposer waits for the outcome.
const PROPOSAL_TIMEOUT: u64 = 3000;
/// The number of commands between two checkpoints. Each server's state must match the state at a checkpoint.
const CHECKPOINT_INTERVAL: u64 = 40;

/// The committed log and the pending proposals.
#[derive(Default)]
pub struct Log {
    pending: BTreeMap<u64, Proposal>,
    waiting: BTreeMap<u64, (Leadership, Proposer)>,
    next: u64,
    free_at: u64,
    pub committed: Vec<Entry>,
    /// Snapshots of the reference state, by number of applied commands.
    pub checkpoints: BTreeMap<usize, Vec<u8>>,
}

/// A committed command.
pub struct Entry {
    pub bytes: Vec<u8>,
    /// The outcome on the reference state.
    pub outcome: Outcome,
    /// The proposing leader and the proposal ID, or `None` if the response is lost.
    pub reply_to: Option<(Leadership, u64)>,
}

struct Proposal {
    lead: Leadership,
    command: Command,
    /// The proposal will commit, but its response is lost.
    drop_response: bool,
    /// The proposal was replicated to the other servers.
    sent: bool,
}

/// The component that waits for a proposal's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposer {
    Epoch,
    Client(usize),
    Plan(u64),
    Controller(usize),
    Liveness,
    Clock,
    Ignored,
    Register(u64),
    Status(u64),
}

impl Log {
    /// Returns whether no proposal is pending.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the leader that waits for the outcome of proposal `id`.
    pub fn waiter_of(&self, id: u64) -> Option<Leadership> {
        self.waiting.get(&id).map(|(lead, _)| *lead)
    }
}

impl Sim {
    /// Proposes a command on behalf of a leader, which may already have been deposed.
    pub fn propose(&mut self, lead: Leadership, proposer: Proposer, kind: Kind, request: RequestId) {
        let now = self.steady_time(lead.server);
        let actor = if request.is_none() { "server" } else { "somebody" };
        let command = Command { now, request, actor: actor.to_owned(), source: String::new(), kind };
        let mut delay = self.rng.log.within(1, 15);
        if !self.faults_ended && self.rng.log.chance(10) {
            delay += self.rng.log.within(100, 900);
        }
        let drop_response = !self.faults_ended && self.rng.log.chance(15);
        let at = self.log.free_at.max(self.now + delay);
        self.log.free_at = at;
        self.log.next += 1;
        let id = self.log.next;
        let sent = self.servers[lead.server].is_reachable(self.now);
        self.log.pending.insert(id, Proposal { lead, command, drop_response, sent });
        self.log.waiting.insert(id, (lead, proposer));
        self.queue.at(at, Event::Commit(lead));
        self.queue.at(self.now + PROPOSAL_TIMEOUT, Event::ProposalTimeout(id));
    }

    /// Commits, defers or drops the leader's oldest proposal.
    pub fn commit(&mut self, lead: Leadership) {
        let mut of_lead = self.log.pending.iter().filter(|(_, proposal)| proposal.lead == lead);
        let Some(id) = of_lead.next().map(|(id, _)| *id) else { return };
        let leads = self.leading == Some(lead);
        if self.leading.is_none() || (leads && !self.servers[lead.server].is_reachable(self.now)) {
            // The outcome is undecided until a leader has a quorum.
            self.queue.at(self.now + 100, Event::Commit(lead));
            return;
        }
        let Some(proposal) = self.log.pending.remove(&id) else { return };
        if leads {
            let reply_to = (!proposal.drop_response).then_some((lead, id));
            self.append(proposal.command, reply_to);
        } else if !self.faults_ended && self.rng.log.chance(100) && !is_tied_to_term(&proposal.command.kind) {
            self.append(proposal.command, None);
        } else {
            self.refuse(id, lead, &proposal.command.kind);
        }
    }

    /// Drops a proposal of a deposed leader, and sometimes informs that leader of its successor.
    fn refuse(&mut self, id: u64, lead: Leadership, kind: &Kind) {
        let is_notified = !self.servers[lead.server].partitioned && self.rng.log.chance(300);
        trace_line!(self, "{}: {}", if is_notified { "refused" } else { "lost" }, describe(kind));
        if is_notified {
            if let Some(newer) = self.leading {
                self.queue.at(self.now + self.rng.log.within(1, 300), Event::LearnLeader(lead.server, newer));
            }
            self.time_out_proposal(id);
        }
    }

    /// Removes and returns the waiter of a proposal, if its leader is still active.
    pub fn take_waiter(&mut self, lead: Leadership, id: u64) -> Option<Proposer> {
        self.leader(lead)?;
        self.log.waiting.remove(&id).map(|(_, proposer)| proposer)
    }

    /// Reports an unknown outcome to the waiter of a proposal.
    pub fn time_out_proposal(&mut self, id: u64) {
        if let Some((lead, proposer)) = self.log.waiting.remove(&id)
            && self.leader(lead).is_some()
        {
            self.deliver_outcome(lead, proposer, None);
        }
    }

    /// Commits a random prefix of the deposed leader's proposals before its successor starts.
    pub fn settle_predecessor(&mut self) {
        let ids: Vec<u64> = self.log.pending.keys().copied().collect();
        for id in ids {
            if !self.log.pending[&id].sent || self.rng.log.chance(400) {
                break;
            }
            if let Some(proposal) = self.log.pending.remove(&id) {
                self.append(proposal.command, Some((proposal.lead, id)));
            }
        }
    }

    /// Commits a command, applies it to the reference state and checks the invariants.
    fn append(&mut self, command: Command, reply_to: Option<(Leadership, u64)>) {
        let bytes = encode_command(&command);
        let read = decode_command(&bytes).expect("an encoded command can be decoded");
        if read != command {
            self.record_violation("determinism", format!("{command:?} decodes as {read:?}"));
        }
        let count = self.log.committed.len() + 1;
        trace_line!(self, "commit {count}: {}", describe(&command.kind));
        let before = self.state.clone();
        let applied = self.bug.apply(&mut self.state, &command);
        if let Outcome::Rejected(refusal) = &applied.outcome {
            trace_line!(self, "refused: {}", refusal.message);
        }
        if let Outcome::Planned { rejected } = &applied.outcome
            && !rejected.is_empty()
        {
            trace_line!(self, "refused runs: {rejected:?}");
        }
        for event in &applied.changes.events {
            trace_line!(self, "event: {}", event.message);
        }
        if let Err(violation) = self.invariants.check(&before, &command, &applied, &self.state) {
            self.record_violation(violation.invariant, violation.message);
        }
        if count as u64 % CHECKPOINT_INTERVAL == self.seed % CHECKPOINT_INTERVAL {
            self.log.checkpoints.insert(count, snapshot_bytes(&self.state));
        }
        self.log.committed.push(Entry { bytes, outcome: applied.outcome, reply_to });
        self.wake_replicas();
    }

    /// Returns the leader of that term, if its server has not stepped down yet.
    pub fn leader(&mut self, lead: Leadership) -> Option<&mut Leader> {
        let server = &mut self.servers[lead.server];
        server.leader.as_mut().filter(|leader| leader.lead == lead)
    }
}

/// Returns whether a command is tied to its leader's term. Such a command never commits after a later
/// leader's commands.
fn is_tied_to_term(kind: &Kind) -> bool {
    matches!(kind, Kind::RegisterNode { .. } | Kind::EstablishLeadership { .. } | Kind::StepClock { .. })
}

/// Encodes a state as a snapshot.
pub fn snapshot_bytes(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_snapshot(state, &mut bytes).expect("writing to memory cannot fail");
    bytes
}

fn describe(kind: &Kind) -> String {
    match kind {
        Kind::PutJob { job, expected, .. } => {
            let groups: Vec<_> = job.groups.iter().map(|(name, group)| (name, group.count)).collect();
            format!("PutJob {} {groups:?} expected {expected:?}", job.key)
        }
        Kind::RegisterNode { identity, reported, .. } => {
            let reported: Vec<_> =
                reported.iter().map(|(_, status, _)| (status.id.0, status.seq, status.state)).collect();
            format!("RegisterNode {} {} {reported:?}", identity.name, identity.id.0)
        }
        Kind::AllocStatus { node, generation, statuses } => {
            let phase = |status: &proto::model::AllocStatus| {
                (status.id.0, status.seq, status.state, status.tasks.first().map(|task| task.phase.clone()))
            };
            let statuses: Vec<_> = statuses.iter().map(phase).collect();
            format!("AllocStatus {} {generation} {statuses:?}", node.0)
        }
        other => format!("{other:?}"),
    }
}
