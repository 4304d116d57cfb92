//! Sends a signal to a running task through its agent. Signals are not written to the Raft log.

use std::time::Duration;

use proto::api::jobs::Signal;
use proto::error::Error;
use proto::ids::{AllocId, NodeId};
use proto::model::TaskPhase;
use proto::signals;
use proto::view::SignalResult;
use proto::wire::v1::{self, agent_request};
use server_core::state::{Alloc, State};

use super::{Call, Caller, Handler, logs, resolve};

/// Time for an agent to deliver a signal. Its executor may be blocked on a slow disk.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskQuery {
    /// Empty means the caller's own namespace.
    pub namespace: String,
    /// An allocation ID, a unique ID prefix, `job.group.index`, or the name of a job with a single
    /// allocation.
    pub alloc: String,
    /// May be empty if the allocation has only one task.
    pub task: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningTask {
    pub alloc: AllocId,
    pub task: String,
    pub node: NodeId,
}

impl RunningTask {
    /// Returns the target of an audit entry for an action on this task.
    pub(super) fn describe(&self, state: &State, arguments: &str) -> String {
        format!("{} task {} {arguments}", state.audit_name(self.alloc), self.task)
    }

    /// Sends a request about the task to its agent.
    pub(super) async fn send(&self, call: Call<'_>, kind: agent_request::Kind) -> Result<(), Error> {
        let request = v1::AgentRequest { alloc_id: self.alloc.0, ..call.agent_write(kind) };
        call.context.hub.call(self.node, request, SIGNAL_TIMEOUT).await.map(drop)
    }
}

/// Sends a signal to a running task. A repeated request ID returns the same result
/// without sending the signal again, as long as the agent remembers the ID.
///
/// # Errors
/// `invalid` for an unknown signal, `not_leader`, or `unavailable` if the node is not connected or does not
/// respond within 5 s. After `unavailable`, the signal may or may not have been sent.
impl Handler for Signal {
    async fn handle(self, call @ Call { cluster, caller, .. }: Call<'_>) -> Result<SignalResult, Error> {
        let number = signals::number(&self.signal).ok_or_else(|| no_signal(&self.signal))?;
        logs::require_leader(cluster, "task operations")?;
        let query = TaskQuery { namespace: self.namespace, alloc: self.id, task: self.task };
        let target = running_task(&cluster.snapshot(), caller, &query)?;
        cluster.audit(caller, "signal", target.describe(&cluster.snapshot(), &signals::show(number))).await?;
        let payload = v1::SendSignal { task: target.task.clone(), signal: number.unsigned_abs() };
        target.send(call, agent_request::Kind::Signal(payload)).await?;
        Ok(SignalResult { alloc: target.alloc, task: target.task, signal: signals::show(number) })
    }
}

/// Resolves a query to a running task.
///
/// # Errors
/// The errors of [`resolve::running_alloc`], `not_found` for an unknown task, `invalid` if the task is
/// ambiguous, or `refused` if the task is not running or its node is lost.
pub(super) fn running_task(state: &State, caller: &Caller, query: &TaskQuery) -> Result<RunningTask, Error> {
    let alloc = resolve::running_alloc(state, caller, &query.namespace, &query.alloc)?;
    let (name, id) = (alloc.name(), alloc.id);
    if alloc.is_terminal() {
        let error = Error::refused(format!("allocation {id} ({name}) has ended and has no running tasks"));
        return Err(error.hint(format!("run `minijob status {}` to see the running allocations", alloc.job)));
    }
    let task = task_of(state, alloc, &query.task)?;
    let node = state.node_name(alloc.node);
    if alloc.lost || !state.nodes.is_up(alloc.node) {
        let error =
            Error::refused(format!("node {node}, which runs allocation {id} ({name}), is not responding"));
        return Err(
            error.hint("check the agent on that node; its allocations will be rescheduled on other nodes")
        );
    }
    let phase = alloc.tasks.iter().find(|status| status.name == task).map(|status| &status.phase);
    if matches!(phase, Some(TaskPhase::Running | TaskPhase::Stopping)) {
        return Ok(RunningTask { alloc: id, task, node: alloc.node });
    }
    let phase = phase.map_or("waiting", TaskPhase::as_str);
    let message = format!("task `{task}` of {name} on node {node} is not running: its phase is {phase}");
    Err(Error::refused(message).hint(format!("run `minijob status {id}` to see why, and when it will start")))
}

fn task_of(state: &State, alloc: &Alloc, requested: &str) -> Result<String, Error> {
    let tasks = state.spec_of(alloc).map(|group| &group.tasks);
    // If the job version is no longer retained, fall back to the tasks that the agent reported.
    let names: Vec<&str> = match tasks {
        Some(tasks) => tasks.keys().map(String::as_str).collect(),
        None => alloc.tasks.iter().map(|task| task.name.as_str()).collect(),
    };
    match names.as_slice() {
        [one] if requested.is_empty() => Ok((*one).to_owned()),
        _ if !requested.is_empty() && names.contains(&requested) => Ok(requested.to_owned()),
        _ => Err(resolve::no_choice(&alloc.name(), "task", requested, &names)),
    }
}

fn no_signal(text: &str) -> Error {
    let error = Error::invalid(format!("`{text}` is not a valid signal"));
    let upper = text.to_ascii_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    match resolve::nearest(bare, signals::NAMES.into_iter()) {
        Some(name) => error.hint(format!("did you mean `SIG{name}`?")),
        None => error.hint("use a name such as SIGHUP, or a number from 1 to 64"),
    }
}

#[cfg(test)]
mod tests {
    use proto::error::Kind;
    use proto::model::{AllocState, TaskStatus};

    use super::*;
    use crate::testing::{World, job, running};

    fn query(alloc: &str, task: &str) -> TaskQuery {
        TaskQuery { alloc: alloc.into(), task: task.into(), ..TaskQuery::default() }
    }

    fn refusal(world: &World, alloc: &str, task: &str) -> Error {
        running_task(&world.state, &Caller::admin(), &query(alloc, task)).expect_err("refused")
    }

    /// Returns a job with one allocation that is running on node 1.
    fn world() -> (World, AllocId) {
        let mut world = World::new(1);
        world.put(&job("web", 1));
        let id = world.place("web", 0, 1);
        let now = world.now;
        world.report(id, AllocState::Running, vec![running("web", now)]);
        (world, id)
    }

    #[test]
    fn single_task_needs_no_name() {
        let (world, id) = world();
        let found = running_task(&world.state, &Caller::admin(), &query("web", ""));
        assert_eq!(found, Ok(RunningTask { alloc: id, task: "web".into(), node: NodeId(1) }));
        assert_eq!(running_task(&world.state, &Caller::admin(), &query("web.0", "web")), found);
    }

    #[test]
    fn unknown_job_or_task_gets_a_hint() {
        let (world, _) = world();
        assert_eq!(refusal(&world, "wbe", "").hint, "did you mean `web`?");
        let error = refusal(&world, "web", "shipper");
        assert_eq!((error.kind, error.hint.as_str()), (Kind::NotFound, "available tasks: web"));
    }

    #[test]
    fn ambiguous_task_must_be_named() {
        let mut world = World::new(1);
        let mut two = job("web", 1);
        let group = two.groups.get_mut("web").expect("it");
        group.tasks.insert("shipper".into(), proto::model::Task::new("/bin/true").into());
        world.put(&two);
        world.place("web", 0, 1);
        let error = refusal(&world, "web", "");
        assert_eq!((error.kind, error.hint.as_str()), (Kind::Invalid, "available tasks: shipper, web"));
    }

    #[test]
    fn error_reports_phase_of_task_that_is_not_running() {
        let (mut world, id) = world();
        let now = world.now;
        let waits = TaskStatus { phase: TaskPhase::Backoff(now), pid: 0, ..running("web", now) };
        world.report(id, AllocState::Running, vec![waits]);
        let error = refusal(&world, "web", "");
        assert!(error.message.contains("is not running: its phase is backoff"), "{error:?}");
        assert!(error.hint.contains(&id.to_string()), "{error:?}");
        world.report(id, AllocState::Stopped, vec![]);
        let error = refusal(&world, &id.to_string(), "");
        assert_eq!((error.kind, error.message.contains("has ended")), (Kind::Refused, true), "{error:?}");
    }

    #[test]
    fn job_name_resolves_only_to_running_allocations() {
        let mut world = World::new(1);
        world.put(&job("web", 4));
        let ended: Vec<AllocId> = (0..2).map(|slot| world.place("web", slot, 1)).collect();
        for id in ended {
            world.report(id, AllocState::Failed, vec![]);
        }
        let error = refusal(&world, "web", "");
        assert_eq!(
            (error.kind, error.message.as_str()),
            (Kind::Refused, "job `web` has no running allocations")
        );
        assert_eq!(error.hint, "run `minijob status web` to see why");

        let now = world.now;
        let (waits, runs) = (world.place("web", 2, 1), world.place("web", 3, 1));
        world.report(waits, AllocState::Pending, vec![]);
        world.report(runs, AllocState::Running, vec![running("web", now)]);
        let found = running_task(&world.state, &Caller::admin(), &query("web", "")).expect("one runs");
        assert_eq!(found.alloc, runs);
    }

    #[test]
    fn lost_node_error_has_name_and_hint() {
        let (mut world, id) = world();
        world.lose(1);
        let error = refusal(&world, &id.to_string(), "");
        assert_eq!(error.kind, Kind::Refused);
        assert!(error.message.contains("node n1") && !error.hint.is_empty(), "{error:?}");
    }

    #[test]
    fn misspelled_signal_gets_suggestion() {
        assert_eq!(no_signal("SIGHPU").hint, "did you mean `SIGHUP`?");
        assert!(no_signal("65").hint.contains("1 to 64"));
    }
}
