//! A server's replica of the state. It applies committed commands at its own pace, and is rebuilt from its
//! snapshot and log after a restart.

use server_core::state::{State, decode_command, read_snapshot};

use crate::event::Event;
use crate::log::snapshot_bytes;
use crate::sim::{Sim, trace_line};

/// A follower that lags by more than this many commands receives a snapshot.
const SNAPSHOT_LAG: usize = 25;

#[derive(Default)]
pub struct Replica {
    pub state: State,
    /// The number of applied commands.
    pub applied: usize,
    /// The last snapshot on disk, with the number of commands that it covers.
    pub snapshot: Option<(usize, Vec<u8>)>,
    /// A `CatchUp` event is scheduled.
    catch_up_pending: bool,
}

impl Sim {
    /// Schedules every server to apply new commits. The leader has almost no delay.
    pub fn wake_replicas(&mut self) {
        for server in 0..self.servers.len() {
            self.schedule_catch_up(server);
        }
    }

    fn schedule_catch_up(&mut self, server: usize) {
        let leads = self.leading.is_some_and(|lead| lead.server == server);
        let host = &mut self.servers[server];
        if !host.up || std::mem::replace(&mut host.replica.catch_up_pending, true) {
            return;
        }
        let boot = host.boot;
        let lags = !leads && !self.faults_ended && self.rng.log.chance(30);
        let after = match (leads, lags) {
            (true, _) => self.rng.log.below(3),
            (false, true) => self.rng.log.within(300, 5000),
            (false, false) => self.rng.log.within(1, 40),
        };
        self.queue.at(self.now + after, Event::CatchUp(server, boot));
    }

    /// Applies committed commands to a server's replica.
    pub fn catch_up(&mut self, server: usize, boot: u64) {
        let leads = self.leading.is_some_and(|lead| lead.server == server);
        let host = &self.servers[server];
        if !host.up || host.boot != boot {
            return;
        }
        if host.partitioned {
            self.queue.at(self.now + 200, Event::CatchUp(server, boot));
            return;
        }
        self.servers[server].replica.catch_up_pending = false;
        if !leads && self.log.committed.len() > self.servers[server].replica.applied + SNAPSHOT_LAG {
            self.install_snapshot(server);
        }
        let most = if leads || self.faults_ended { usize::MAX } else { self.rng.log.within(1, 30) as usize };
        let behind = self.log.committed.len() - self.servers[server].replica.applied;
        for _ in 0..behind.min(most) {
            self.apply_next(server);
        }
        if behind > most {
            self.schedule_catch_up(server);
        }
    }

    fn apply_next(&mut self, server: usize) {
        let at = self.servers[server].replica.applied;
        let entry = &mut self.log.committed[at];
        let command = decode_command(&entry.bytes).expect("a command can be read");
        // Only the server that proposed it answers, and only once.
        let reply_to = entry.reply_to.take_if(|(lead, ..)| lead.server == server);
        let committed = entry.outcome.clone();
        let replica = &mut self.servers[server].replica;
        let applied = self.bug.apply(&mut replica.state, &command);
        replica.applied += 1;
        if !self.bug.shows_in_rebuilt_state() {
            if applied.outcome != committed {
                let message = format!(
                    "command {at} resulted in {:?} on server {server}, expected {committed:?}",
                    applied.outcome
                );
                self.record_violation("determinism", message);
            }
            self.compare_with_checkpoint(server);
        }
        self.publish(server, applied.changes);
        if let Some((lead, id)) = reply_to
            && let Some(proposer) = self.take_waiter(lead, id)
        {
            self.deliver_outcome(lead, proposer, Some(applied.outcome));
        }
    }

    /// Installs a snapshot of the leader's state on a lagging follower.
    fn install_snapshot(&mut self, server: usize) {
        let Some(lead) = self.leading else { return };
        let remote = &self.servers[lead.server].replica;
        let (applied, bytes) = (remote.applied, snapshot_bytes(&remote.state));
        if applied <= self.servers[server].replica.applied {
            return;
        }
        trace_line!(self, "server {server} is sent a snapshot of {applied} commands");
        let state = read_snapshot(&mut bytes.as_slice()).expect("a snapshot can be read");
        let replica = &mut self.servers[server].replica;
        (replica.state, replica.applied, replica.snapshot) = (state, applied, Some((applied, bytes)));
    }

    /// Writes a snapshot of a server's replica.
    pub fn take_snapshot(&mut self, server: usize) {
        let replica = &mut self.servers[server].replica;
        replica.snapshot = Some((replica.applied, snapshot_bytes(&replica.state)));
        trace_line!(
            self,
            "server {server} has a snapshot of {} commands",
            self.servers[server].replica.applied
        );
    }

    /// Rebuilds a restarted server's state from its snapshot and log. With `old_copy`, the server starts from
    /// an outdated disk, which is equivalent to a long absence.
    pub fn restart_replica(&mut self, server: usize, old_copy: bool) {
        let replica = &self.servers[server].replica;
        let (from, mut state) = match &replica.snapshot {
            Some((at, bytes)) => (*at, read_snapshot(&mut bytes.as_slice()).expect("a snapshot can be read")),
            None => (0, State::default()),
        };
        self.bug.after_restore(&mut state);
        let had = replica.applied;
        let applied = if old_copy { self.rng.log.within(from as u64, had as u64) as usize } else { had };
        for entry in &self.log.committed[self.bug.first_replayed(from)..applied] {
            let command = decode_command(&entry.bytes).expect("a command can be read");
            self.bug.apply(&mut state, &command);
        }
        if self.bug.shows_in_rebuilt_state() {
            self.state.next_id = state.next_id;
        } else if !old_copy && snapshot_bytes(&state) != snapshot_bytes(&replica.state) {
            let message = format!("server {server} rebuilt a different state from its disk");
            self.record_violation("determinism", message);
        }
        let replica = &mut self.servers[server].replica;
        (replica.state, replica.applied, replica.catch_up_pending) = (state, applied, false);
        self.schedule_catch_up(server);
    }
}
