//! Connects an `exec` request to the reverse connection that the agent opens for it.

use proto::error::Error;
use proto::ids::{JobKey, NodeId, random_u64};
use proto::model::Group;
use proto::wire::v1::{self, exec_output, exec_up};
use server_core::catalog::OneOffs;
use server_core::state::{State, VersionRecord};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use super::reverse_conn::ReverseConns;
use super::{FIRST_MESSAGE_TIMEOUT, Hub, desired};

/// The input and output of a running command. Dropping either channel hangs up the command.
#[derive(Debug)]
pub struct ExecChannels {
    /// Standard input and terminal size changes.
    pub input: mpsc::Sender<Result<v1::ExecInput, Status>>,
    /// The command's output. The last message reports its exit, unless the agent could not send it.
    pub output: mpsc::Receiver<v1::ExecOutput>,
}

/// The channel ends that are attached to the agent's connection.
pub(super) struct ExecAgentSide {
    pub(super) output: mpsc::Sender<v1::ExecOutput>,
    pub(super) input: mpsc::Receiver<Result<v1::ExecInput, Status>>,
}

impl Hub {
    /// Like [`Self::open_exec`], for a one-off task of `job`.
    pub(crate) async fn open_one_off(
        &self,
        node: NodeId,
        job: &JobKey,
        request: v1::OpenExec,
    ) -> Result<ExecChannels, Error> {
        let task = self.open_exec(node, request).await?;
        self.shared.catalog.add_one_off(node, job.clone(), &task);
        Ok(task)
    }

    /// Returns the running one-off tasks that this server has started.
    pub(crate) fn own_one_offs(&self) -> OneOffs {
        self.shared.catalog.own_one_offs()
    }

    /// Returns the job of a one-off task that runs on a node. Only the leader knows them all.
    pub(crate) fn one_off_on(&self, node: NodeId) -> Option<JobKey> {
        self.shared.catalog.all_one_offs().into_iter().find(|(host, _)| *host == node).map(|(_, job)| job)
    }

    /// Records that the one-off tasks of another server still run.
    pub(crate) fn confirm_one_offs(&self, running: OneOffs) {
        self.shared.catalog.confirm_one_offs(running);
    }

    /// Describes the allocation of a one-off task in a slot on a node. The group and the task must exist in `version`.
    pub(crate) fn one_off_assignment(
        &self,
        state: &State,
        version: &VersionRecord,
        (group, task): (&str, &str),
        place: (u32, NodeId),
    ) -> v1::Assignment {
        let (job, spec) = (&version.job, &version.job.groups[group]);
        // The servers count their IDs upward from 1.
        let mut assignment = v1::Assignment { alloc_id: random_u64() | 1 << 63, ..Default::default() };
        let only = Group { tasks: [(task.to_owned(), spec.tasks[task].clone())].into(), ..(**spec).clone() };
        self.secret_store().fill_for(state, &job.key.namespace, &only, &mut assignment);
        let run = job.has_runs().then(|| v1::RunSpec {
            id: 0,
            scheduled_at_ms: proto::time::now().0,
            parameters: desired::default_parameters(job).collect(),
        });
        assignment.spec =
            Some(v1::AllocSpec { run, ..desired::group_spec(state, version, (group, spec), place) });
        assignment
    }
}

/// Reads the ticket from a new connection and returns the channels that wait for it.
///
/// # Errors
/// Fails if no ticket arrives in time or the ticket is unknown.
pub(super) async fn admit(
    conns: &ReverseConns<ExecAgentSide>,
    up: &mut Streaming<v1::ExecUp>,
) -> Result<ExecAgentSide, Status> {
    let first = timeout(FIRST_MESSAGE_TIMEOUT, up.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("timed out waiting for a ticket"))??;
    let Some(exec_up::Kind::Ticket(ticket)) = first.and_then(|first| first.kind) else {
        return Err(Status::invalid_argument("the first message has no ticket"));
    };
    conns.take(ticket).ok_or_else(|| Status::not_found("unknown or expired ticket"))
}

/// Forwards a command's output until it exits or the receiver is dropped.
pub(super) async fn forward_output(mut up: Streaming<v1::ExecUp>, output: mpsc::Sender<v1::ExecOutput>) {
    loop {
        let message = tokio::select! {
            message = up.message() => message,
            () = output.closed() => return,
        };
        let chunk = match message {
            Ok(Some(v1::ExecUp { kind: Some(exec_up::Kind::Output(chunk)) })) => chunk,
            // Skip messages of a newer agent that this version does not know.
            Ok(Some(_)) => continue,
            Ok(None) => return,
            Err(status) => connection_lost(&status),
        };
        let is_last = matches!(chunk.kind, Some(exec_output::Kind::End(_)));
        if output.send(chunk).await.is_err() || is_last {
            return;
        }
    }
}

fn connection_lost(status: &Status) -> v1::ExecOutput {
    let refusal = v1::AgentError {
        kind: "unavailable".to_owned(),
        message: format!("the connection to the agent broke: {}", status.message()),
        hint: "the agent hangs up the command once it notices the broken connection".to_owned(),
    };
    let end = v1::ExecEnd { kind: Some(v1::exec_end::Kind::Aborted(refusal)) };
    v1::ExecOutput { kind: Some(exec_output::Kind::End(end)) }
}
