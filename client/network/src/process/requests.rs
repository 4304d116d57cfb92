//! Serves the connections to the control socket.

use std::io;
use std::sync::Arc;

use pki::Identity;
use pki::tls::Trust;
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::net::unix::ReadHalf;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Process, sockets};
use crate::control::{self, Condition, Event, Request};

/// The number of finished waits that may be queued while the agent reads slowly.
const ANSWER_QUEUE: usize = 64;

impl Process {
    /// Returns when the other side has closed the connection.
    pub(super) async fn serve_connection(self: Arc<Self>, mut stream: UnixStream) -> io::Result<()> {
        match control::receive(&mut stream).await? {
            Request::Attach => {
                self.agents.send_modify(|count| *count += 1);
                let Err(error) = self.serve_agent(stream).await;
                self.agents.send_modify(|count| *count -= 1);
                Err(error)
            }
            Request::ShareSockets => {
                let descriptors = self.sockets.borrow().clone();
                sockets::share(descriptors.ok_or(io::ErrorKind::NotFound)?, &stream).await?;

                if control::receive::<Request>(&mut stream).await? == Request::Retire {
                    tracing::info!("a new process has taken over; exiting after the last connection");
                    self.sockets.send_replace(None);
                    self.retired.cancel();
                }
                Ok(())
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    async fn serve_agent(self: &Arc<Self>, mut stream: UnixStream) -> io::Result<!> {
        let (reader, mut writer) = stream.split();
        let (answers, mut done) = mpsc::channel(ANSWER_QUEUE);
        let report = async {
            let ready = self.tables.ready_allocs();
            let settings = self.settings.clone();
            let mut is_retired = self.retired.is_cancelled();
            control::send(&mut writer, &Event::Attached { settings, is_retired, ready }).await?;

            let mut problems = self.tables.problems.subscribe();
            problems.mark_changed();
            loop {
                let event = tokio::select! {
                    Some(number) = done.recv() => Event::Done(number),
                    Ok(()) = problems.changed() => Event::Problems(problems.borrow_and_update().clone()),
                    traffic = self.tables.traffic.take() => Event::Traffic(traffic),
                    () = self.retired.cancelled(), if !is_retired => Event::Retired,
                };
                is_retired |= event == Event::Retired;
                control::send(&mut writer, &event).await?;
            }
        };
        tokio::select! {
            ended = report => ended,
            ended = self.handle_requests(BufReader::new(reader), &answers) => ended,
        }
    }

    async fn handle_requests(
        self: &Arc<Self>,
        mut reader: BufReader<ReadHalf<'_>>,
        answers: &mpsc::Sender<u64>,
    ) -> io::Result<!> {
        loop {
            match control::receive(&mut reader).await? {
                Request::Catalog(changes) => self.tables.change_catalog(changes),
                Request::Alloc(id, description) => self.allocs.insert(id, *description),
                Request::Retain(ids) => self.allocs.retain(&ids),
                Request::Credentials { identity, trust } => {
                    self.set_credentials(&String::from_utf8_lossy(&identity.0), &trust)
                }
                Request::InSession => self.tables.confirm_catalog(),
                Request::Synced => self.synced.cancel(),
                Request::Quit => self.quit.cancel(),
                Request::Wait(number, condition) => {
                    let process = self.clone();
                    let answers = answers.clone();
                    tokio::spawn(async move {
                        process.wait_for(condition).await;
                        // An error means that the agent has disconnected.
                        answers.send(number).await.ok();
                    });
                }
                Request::Attach | Request::ShareSockets | Request::Retire => {
                    return Err(io::ErrorKind::InvalidData.into());
                }
            }
        }
    }

    /// Returns when the condition holds or its time limit has passed. The agent gets the same answer in both cases.
    async fn wait_for(&self, condition: Condition) {
        match condition {
            Condition::Received => {}
            Condition::Serving(_) if self.settings.ingress.is_some() => {}
            Condition::Serving(limit) => {
                drop(timeout(limit, self.retired.run_until_cancelled(self.wait_until_serving())).await)
            }
            Condition::Drained(alloc, limit) => drop(timeout(limit, self.proxy.drain(alloc)).await),
        }
    }

    fn set_credentials(&self, identity: &str, trust: &str) {
        let Some(credentials) = &self.credentials else { return };
        let loaded = Trust::from_pem(trust).map_err(io::Error::other).and_then(|trust| {
            credentials.set_trust(trust);
            credentials.set_identity(&Identity::from_pem(identity).map_err(io::Error::other)?);
            Ok(())
        });

        let message =
            |error| format!("cannot load the certificate for service names: {error}; restart the agent");
        self.tables.set_problem("certificate for service names", loaded.err().map(message));
    }
}
