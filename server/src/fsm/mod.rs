//! The Raft state machine: applies commands to the cluster state and publishes the result to readers.

mod checkpoints;
mod dirty_jobs;
mod view;

pub use dirty_jobs::{DirtyJobs, Drained};
pub use view::{EventBatch, View};

use std::io::{self, Read, Write};
use std::sync::Arc;

use proto::error::Kind as ErrorKind;
use server_core::state::{Changes, Outcome, Rejection, State, Touches, read_snapshot, write_snapshot};

use self::checkpoints::Period;
use crate::raft::{Fsm, FsmSnapshot, RestoreError};

/// The cluster state as a Raft state machine.
pub struct StateMachine {
    state: State,
    view: Arc<View>,
    changes: Changes,
    /// Set by the first command that cannot be decoded. Skipping it would make this server diverge from its
    /// peers, so nothing more is applied, published or snapshotted, and the server exits.
    broken: bool,
}

impl StateMachine {
    #[must_use]
    pub fn new() -> (Self, Arc<View>) {
        let view = Arc::new(View::default());
        let fsm =
            Self { state: State::default(), view: view.clone(), changes: Changes::default(), broken: false };
        (fsm, view)
    }

    fn refuse(&self) -> Outcome {
        let message = "this server is stopping because it cannot decode a command in the Raft log";
        Outcome::Rejected(Rejection::new(ErrorKind::Internal, message))
    }
}

impl Fsm for StateMachine {
    type Outcome = Outcome;

    fn apply(&mut self, index: u64, command: &[u8]) -> Outcome {
        if self.broken {
            return self.refuse();
        }

        let period = Period::of(&self.state);
        match self.state.apply_encoded(command) {
            Ok(applied) => {
                if Period::of(&self.state) != period {
                    self.view.checkpoints.add(&self.state);
                }
                self.changes.merge(applied.changes);
                applied.outcome
            }
            Err(error) => {
                self.broken = true;
                self.view.mark_broken(format!(
                    "cannot decode the command in Raft log entry {index} ({error}); \
                    run the version of minijob that wrote it, or a newer one"
                ));
                self.refuse()
            }
        }
    }

    fn batch_applied(&mut self, _: u64) {
        if !self.broken {
            self.view.publish(&self.state, std::mem::take(&mut self.changes));
        }
    }

    fn snapshot(&self) -> Box<dyn FsmSnapshot> {
        Box::new(StateSnapshot { state: self.state.clone(), broken: self.broken })
    }

    fn restore(&mut self, _: u64, content: &mut dyn Read) -> Result<(), RestoreError> {
        let state = read_snapshot(content).map_err(|error| RestoreError::Content(error.to_string()))?;
        // A restore can change anything, so mark all jobs and nodes as changed.
        let mut nodes = Touches::default();
        state.nodes.iter().for_each(|(id, _)| nodes.node(*id));
        self.changes = Changes {
            jobs: state.jobs.keys().cloned().collect(),
            nodes,
            freed_nodes: state.nodes.iter().map(|(id, _)| *id).collect(),
            events: Vec::new(),
        };
        self.state = state;
        Ok(())
    }
}

struct StateSnapshot {
    state: State,
    broken: bool,
}

impl FsmSnapshot for StateSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.broken {
            // The snapshot would cover log entries that were never applied.
            return Err(io::Error::other("the state is missing a command that could not be decoded"));
        }
        write_snapshot(&self.state, out)
    }
}

#[cfg(test)]
mod tests {
    use proto::ids::{ClusterEpoch, Revision, ServerId};
    use proto::time::Timestamp;
    use server_core::state::{Command, Kind, encode_command};

    use super::*;

    fn first_command() -> Vec<u8> {
        let kind =
            Kind::EstablishLeadership { server: ServerId(1), boot_nonce: 2, cluster_epoch: ClusterEpoch(3) };
        encode_command(&Command::internal(Timestamp(5), kind))
    }

    #[test]
    fn command_is_visible_only_after_its_batch_is_applied() {
        let (mut fsm, view) = StateMachine::new();
        assert_eq!(fsm.apply(1, &first_command()), Outcome::Done);
        assert_eq!(view.snapshot().revision, Revision(0));
        fsm.batch_applied(1);
        assert_eq!(view.snapshot().revision, Revision(1));
        assert_eq!(*view.revisions().borrow(), Revision(1));
    }

    #[test]
    fn nothing_is_applied_after_an_undecodable_command() {
        let (mut fsm, view) = StateMachine::new();
        fsm.apply(1, &first_command());
        fsm.batch_applied(1);
        assert!(matches!(fsm.apply(2, b"\xff\xff"), Outcome::Rejected(_)));
        assert!(matches!(fsm.apply(3, &first_command()), Outcome::Rejected(_)));
        fsm.batch_applied(3);
        assert_eq!(view.snapshot().revision, Revision(1));
        assert!(view.broken().borrow().is_some(), "the failure is reported so that the server exits");
        assert!(fsm.snapshot().write(&mut Vec::new()).is_err(), "an incomplete state cannot be snapshotted");
    }

    #[test]
    fn restore_publishes_the_restored_state() {
        let (mut fsm, _) = StateMachine::new();
        fsm.apply(1, &first_command());
        let mut bytes = Vec::new();
        fsm.snapshot().write(&mut bytes).unwrap();
        let (mut other, view) = StateMachine::new();
        other.restore(1, &mut bytes.as_slice()).unwrap();
        other.batch_applied(1);
        assert_eq!(view.snapshot().epochs.current, Some(ClusterEpoch(3)));
    }
}
