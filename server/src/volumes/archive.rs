//! Relays an export or an import between a client and an agent, and records its progress in the state.
//! The job cannot run during an import, or during an export with `--stop`.

use std::slice::from_ref;
use std::time::Duration;

use proto::error::{Error, Kind};
use proto::model::{DataIds, Volume};
use proto::volumes::{Input, Inspection, Operation};
use proto::wire::v1::{self, exec_end, exec_input, exec_output};
use server_core::state::volumes::{Step, Writer};
use tokio::sync::mpsc;
use tracing::Instrument as _;

use super::Driver;
use crate::sessions::ExecChannels;

/// The messages that can wait in each direction between the client and the relay.
const QUEUED: usize = 4;
/// A step that takes longer is announced to the client.
const NOTICE_DELAY: Duration = Duration::from_secs(3);

/// The streams of the client's `Exec` call.
struct Client {
    input: mpsc::Receiver<Result<v1::ExecInput, tonic::Status>>,
    output: mpsc::Sender<v1::ExecOutput>,
}

impl Client {
    async fn send(&self, kind: exec_output::Kind) {
        // The operation must reach its end even if the client has disconnected.
        self.output.send(v1::ExecOutput { kind: Some(kind) }).await.ok();
    }

    /// Runs `work`, and cancels it if the client disconnects. The work must be safe to cancel at any point.
    async fn while_connected<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            result = work => result,
            () = self.output.closed() => Err(Error::unavailable("the client disconnected")),
        }
    }

    /// Runs `work`, and sends the notice if it is slow.
    async fn with_notice<T>(&self, notice: String, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Ok(result) = tokio::time::timeout(NOTICE_DELAY, &mut work).await {
            return result;
        }

        self.send(exec_output::Kind::Notice(notice)).await;
        work.await
    }
}

impl Driver {
    /// Starts an export or an import. `is_restoring` means that the transfer is a restore that has already begun.
    pub fn start_archive(
        self,
        volume: Volume,
        options: v1::ArchiveOptions,
        is_restoring: bool,
    ) -> ExecChannels {
        let (input, from_client) = mpsc::channel(QUEUED);
        let (to_client, output) = mpsc::channel(QUEUED);

        let span = self.span();
        let work = async move {
            let mut client = Client { input: from_client, output: to_client };
            let result = if !options.import {
                self.export(&volume, options.stop, &client).await
            } else if is_restoring {
                self.import_in_restore(&volume, options.replace, &mut client).await
            } else {
                self.import(&volume, options.replace, &mut client).await
            };
            client.send(exec_output::Kind::End(to_exec_end(result))).await;
        };
        tokio::spawn(work.instrument(span));
        ExecChannels { input, output }
    }

    /// Streams a volume to the client. Only an export with `stop` is recorded as a transfer, which stops the
    /// job.
    async fn export(&self, volume: &Volume, stop: bool, client: &Client) -> Result<(), Error> {
        self.agents.verify(&self.key, self.transfer.to, from_ref(volume)).await?;
        self.announce_export(stop, client).await?;

        let relay = async {
            if stop {
                self.until_unused(|_| true).await;
            }
            let export = Operation::Export { is_stopped: stop };
            let mut agent = self.agents.start(self.transfer.to, from_ref(volume), export).await?;
            client.send(exec_output::Kind::Started(v1::ExecStarted {})).await;
            while let Some(bytes) = agent.archive_part().await? {
                client.send(exec_output::Kind::Stdout(bytes)).await;
            }
            Ok(())
        };
        let work = client.while_connected(relay);

        if !stop {
            return work.await;
        }
        self.step(Step::Begin(self.transfer.clone())).await?;
        let exported = self.unless_interrupted(work).await;
        // An export changes no identity.
        self.conclude(exported.map(|()| DataIds::new())).await
    }

    /// Tells the client what the export means for a running job. Fails if the job could not start again after `stop`.
    async fn announce_export(&self, stop: bool, client: &Client) -> Result<(), Error> {
        let state = self.agents.snapshot();
        let Some(user) = self.find_alloc_using_volumes(&state, |_| true) else { return Ok(()) };
        if stop && state.nodes.get(&self.transfer.to).is_none_or(|node| !node.is_schedulable()) {
            let message = format!("{user} could not start again, because its node is cordoned or draining");
            return Err(Error::refused(message).hint("run `minijob node uncordon`, or stop the job yourself"));
        }

        let notice = if stop {
            format!("stopping {user} for the export")
        } else {
            format!("{user} is running, so the copy may be inconsistent; `--stop` avoids that")
        };
        client.send(exec_output::Kind::Notice(notice)).await;
        Ok(())
    }

    /// Runs an import as a transfer of its own.
    async fn import(&self, volume: &Volume, replace: bool, client: &mut Client) -> Result<(), Error> {
        self.step(Step::Begin(self.transfer.clone())).await?;
        let filled = async {
            self.fill(volume, replace, client).await?;
            self.agents.mark(self.transfer.to, from_ref(volume)).await
        };
        self.conclude(filled.await).await
    }

    /// Fills one volume of a manual restore, which the user finishes later.
    async fn import_in_restore(
        &self,
        volume: &Volume,
        replace: bool,
        client: &mut Client,
    ) -> Result<(), Error> {
        self.fill(volume, replace, client).await?;
        let notice = format!(
            "imported; when all volumes are filled, run `minijob volume restore {} --finish`",
            self.key
        );
        client.send(exec_output::Kind::Notice(notice)).await;
        Ok(())
    }

    /// Relays the client's tar file to the agent, and records whether the volume is complete afterward.
    /// Refuses a volume that has data, unless `replace` is set.
    async fn fill(&self, volume: &Volume, replace: bool, client: &mut Client) -> Result<(), Error> {
        let name = volume.source.name();
        let node = self.transfer.to;

        // The job cannot start during the transfer, so a hung disk must not keep it open after Ctrl-C.
        let inspect = self.unless_interrupted(self.agents.ask(node, from_ref(volume), Operation::Inspect));
        let notice = format!("waiting for {} to inspect {name}", self.agents.name(node));
        let found: Vec<Inspection> = client.with_notice(notice, client.while_connected(inspect)).await?;
        if !replace && found.iter().any(|inspection| inspection.has_data) {
            let message = format!("{name} on {} is not empty", self.agents.name(node));
            return Err(Error::refused(message).hint("pass `--replace` to replace its data"));
        }

        let mut agent = self.agents.start(node, from_ref(volume), Operation::Import).await?;
        // The state must show the import before the agent receives any data.
        self.step(Step::Import(name.to_owned())).await?;
        client.send(exec_output::Kind::Started(v1::ExecStarted {})).await;

        let input = agent.input.clone();
        let forward = async {
            while let Some(Ok(message)) = client.input.recv().await {
                match message.kind {
                    Some(exec_input::Kind::Stdin(bytes)) => input.send(Input::Archive(bytes)).await,
                    _ => input.send(Input::End).await,
                }
            }
            // If the client has left early, the agent finds the archive truncated, and reports that it has changed nothing.
            input.send(Input::End).await;
            // Only the agent's result or an interruption may end the `select!` below.
            std::future::pending().await
        };
        let result = tokio::select! {
            result = self.unless_interrupted(async { agent.next().await.map(drop) }) => result,
            never = forward => never,
        };

        // A refused import has changed nothing, so the previous writer applies again. After any other error,
        // the volume's content is unknown.
        let (writer, hint) = match &result {
            Ok(()) => (Some(Writer::Completed), ""),
            Err(error) if error.kind == Kind::Refused => {
                (self.transfer.writers.get(name).copied(), "the volume is unchanged")
            }
            Err(_) => {
                (Some(Writer::Import), "repeat the import; the job does not start on an incomplete volume")
            }
        };
        let recorded = self.step(Step::Imported(name.to_owned(), writer)).await;
        result.map_err(|error| error.hint(hint)).and(recorded)
    }
}

/// Reports a result to the client as the end of a command.
fn to_exec_end(result: Result<(), Error>) -> v1::ExecEnd {
    let kind = match result {
        Ok(()) => exec_end::Kind::Code(0),
        Err(Error { kind, message, hint, .. }) => {
            let error = Some(v1::AgentError { kind: kind.as_str().to_owned(), message, hint });
            exec_end::Kind::NotStarted(v1::NotStarted { code: 0, error })
        }
    };
    v1::ExecEnd { kind: Some(kind) }
}
