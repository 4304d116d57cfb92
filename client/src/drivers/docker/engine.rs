//! Connection to the Docker daemon and tracking of its availability.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use bollard::errors::Error;
use bollard::{API_DEFAULT_VERSION, Docker};
use executor::clock;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::lock;

/// How often the Docker daemon is pinged. A node without it should stop receiving containers quickly.
pub const ENGINE_POLL: Duration = Duration::from_secs(2);

/// Timeout of a simple Docker API request. A daemon that is starting 100 containers takes a second or two.
pub const ENGINE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a start waits for an unavailable Docker daemon, so that a Docker upgrade does not exhaust restart
/// attempts.
pub const ENGINE_RETURN: Duration = Duration::from_secs(30);

/// Whether the engine can be reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// It answers.
    Up {
        /// Its own version.
        version: String,
    },
    /// It does not.
    Away {
        /// What the last try met, in words for people.
        why: String,
    },
}

/// Nobody answers.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the container engine does not answer: {why}")]
pub struct Away {
    pub(super) why: String,
}

/// One engine.
#[derive(Debug)]
pub struct Engine {
    socket: PathBuf,
    /// The connection with the version that both speak; none: it was away when it was last asked.
    client: Mutex<Option<Docker>>,
    status: watch::Sender<Status>,
    absence: Mutex<Absence>,
}

/// When an engine was away last, and what that meant for its containers; wall time in ms.
#[derive(Debug, Clone, Copy, Default)]
struct Absence {
    since_ms: u64,
    until_ms: u64,
    /// Whether containers live on without it (`live-restore`): then it knows how they ended.
    spares_containers: bool,
}

impl Engine {
    /// Knows where it is, and nothing else yet.
    pub fn at(socket: &Path) -> Engine {
        let away = Status::Away { why: "not asked yet".into() };
        Engine {
            socket: socket.to_owned(),
            client: Mutex::new(None),
            status: watch::Sender::new(away),
            absence: Mutex::default(),
        }
    }

    /// Returns whether it can be reached, to be watched.
    pub(super) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Returns the engine, greeted if it was away.
    ///
    /// # Errors
    /// When it does not answer within [`ENGINE_TIMEOUT`].
    pub async fn client(&self) -> Result<Docker, Away> {
        let known = lock(&self.client).clone();
        match known {
            Some(client) => Ok(client),
            None => self.greet().await,
        }
    }

    /// Returns the engine, and waits for one that is away: an update of it takes some seconds, and its containers are to begin again then.
    ///
    /// # Errors
    /// When it stays away for [`ENGINE_RETURN`].
    pub(super) async fn await_client(&self) -> Result<Docker, Away> {
        let until = Instant::now() + ENGINE_RETURN;
        loop {
            match self.client().await {
                Err(_) if Instant::now() < until => tokio::time::sleep(ENGINE_POLL / 4).await,
                answer => return answer,
            }
        }
    }

    /// Returns whether a container that ended at that wall time in ms was ended because the engine went or came.
    pub(super) fn took_along(&self, ended_at_ms: u64) -> bool {
        // It looks at what was left when it begins, before it answers anybody.
        let absence = *lock(&self.absence);
        !absence.spares_containers
            && (absence.since_ms..=absence.until_ms).contains(&ended_at_ms)
            && absence.since_ms > 0
    }

    /// Connects, and agrees on a version of the protocol: old engines know no newer one, new ones refuse old ones.
    async fn greet(&self) -> Result<Docker, Away> {
        let greeting = async {
            // Beyond this any single request has failed; streams are not bounded by it.
            let seconds = ENGINE_TIMEOUT.as_secs() * 24;
            let client =
                Docker::connect_with_unix(&self.socket.display().to_string(), seconds, API_DEFAULT_VERSION)?;
            let client = client.negotiate_version().await?;
            let info = client.info().await?;
            Ok::<_, Error>((client, info))
        };
        match timeout(ENGINE_TIMEOUT, greeting).await {
            Ok(Ok((client, info))) => {
                let mut absence = lock(&self.absence);
                *absence = Absence {
                    until_ms: clock::wall_ms(),
                    spares_containers: info.live_restore_enabled == Some(true),
                    ..*absence
                };
                drop(absence);
                *lock(&self.client) = Some(client.clone());
                self.tell(Status::Up { version: info.server_version.unwrap_or_default() });
                Ok(client)
            }
            Ok(Err(error)) => Err(self.lose(&self.words(&error))),
            Err(_) => Err(self.lose(&format!("no answer within {ENGINE_TIMEOUT:?}"))),
        }
    }

    /// Notes that it does not answer any more, and says so in words.
    pub(super) fn lose(&self, why: &str) -> Away {
        if lock(&self.client).take().is_some() {
            let mut absence = lock(&self.absence);
            *absence = Absence { since_ms: clock::wall_ms(), until_ms: u64::MAX, ..*absence };
        }
        self.tell(Status::Away { why: why.to_owned() });
        Away { why: why.to_owned() }
    }

    /// Splits an error: what the engine answered, with its status, or that it is away.
    pub fn answer(&self, error: Error) -> Result<Refusal, Away> {
        match error {
            Error::DockerResponseServerError { status_code, message } => {
                Ok(Refusal { status: status_code, message })
            }
            Error::DockerStreamError { error } => Ok(Refusal { status: 500, message: error }),
            // It answered, and not what it should.
            error @ (Error::JsonDataError { .. } | Error::DockerContainerWaitError { .. }) => {
                Ok(Refusal { status: 500, message: error.to_string() })
            }
            error => Err(self.lose(&self.words(&error))),
        }
    }

    /// Asks from time to time whether it is there, for as long as somebody wants to know.
    pub(super) async fn look_after(&self) {
        loop {
            let known = lock(&self.client).clone();
            match known {
                Some(client) => match timeout(ENGINE_TIMEOUT, client.ping()).await {
                    Ok(Ok(_)) => {}
                    Ok(Err(error)) => drop(self.lose(&self.words(&error))),
                    Err(_) => drop(self.lose(&format!("no answer within {ENGINE_TIMEOUT:?}"))),
                },
                None => drop(self.greet().await),
            }
            tokio::time::sleep(ENGINE_POLL).await;
        }
    }

    fn tell(&self, status: Status) {
        self.status.send_if_modified(|known| {
            let is_news = std::mem::discriminant(known) != std::mem::discriminant(&status);
            match &status {
                Status::Up { version } if is_news => tracing::info!(version, "the container engine is there"),
                Status::Away { why } if is_news => tracing::warn!(why, "the container engine is away"),
                _ => {}
            }
            let differs = *known != status;
            *known = status;
            differs
        });
    }

    /// What a person can do something about.
    fn words(&self, error: &Error) -> String {
        let socket = self.socket.display();
        if !self.socket.exists() {
            return format!("there is no {socket}; install one, such as Debian's docker.io");
        }
        let mut cause: &dyn std::error::Error = error;
        while let Some(deeper) = cause.source() {
            cause = deeper;
        }
        format!("{socket}: {cause}")
    }
}

/// The engine understood and will not, or could not.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// As in HTTP.
    pub(super) status: u16,
    /// Its own words.
    pub(super) message: String,
}

impl Refusal {
    /// Whether there is no such thing.
    pub(super) const fn is_missing(&self) -> bool {
        self.status == 404
    }

    /// Whether there is no such image.
    pub(super) fn lacks_image(&self) -> bool {
        self.is_missing() && self.message.contains("No such image")
    }

    /// Whether something is there already, or in the way.
    pub(super) const fn is_conflict(&self) -> bool {
        self.status == 409
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_engine_that_is_not_there_says_what_to_do() {
        let engine = Engine::at(Path::new("/nonexistent/docker.sock"));
        let away = engine.client().await.expect_err("there is none");
        assert!(away.to_string().contains("there is no /nonexistent/docker.sock; install one"), "{away}");
        assert_eq!(*engine.status().borrow(), Status::Away { why: away.why });
    }
}
