//! Starts the server and keeps it running until it is stopped or fails.

use std::path::PathBuf;

use proto::error::Error;
use proto::key::ClusterKey;
use server::server::{Config, Handle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Running;

/// A server that is ready to handle requests.
#[derive(Debug)]
pub struct RunningServer {
    /// The token with which clients authenticate.
    pub token: String,
    pub token_file: PathBuf,
    /// Whether the token was created during this start.
    pub first_start: bool,
    /// Replaces the server's cluster keys. The newest key comes first.
    pub keys: watch::Sender<Vec<ClusterKey>>,
    pub running: Running,
}

/// Starts a server and returns once it handles requests.
///
/// # Errors
/// `Kind::Refused` with the cause if the server cannot start.
pub async fn start(mut config: Config) -> Result<RunningServer, Error> {
    let token_file = config.data_dir.join(server::identity::TOKEN_FILE);
    config.convert_compose = import::convert_pasted;
    let handle = start_copy(&config).await?;
    let (token, first_start) = (handle.token().to_owned(), handle.is_first_start());
    let stop = CancellationToken::new();
    let (keys, rekeyed) = watch::channel(Vec::new());
    let running = Running::spawn("server", stop.clone(), serve(handle, config, rekeyed, stop));
    Ok(RunningServer { token, token_file, first_start, keys, running })
}

async fn start_copy(config: &Config) -> Result<Handle, Error> {
    let refused = |error: &dyn std::error::Error| Error::refused(super::error_chain(error));
    let copy = config.try_clone().map_err(|error| refused(&error))?;
    server::server::start(copy).await.map_err(|error| refused(&error))
}

/// Runs the server until it is stopped or fails. It is paused while `operator raft recover` runs.
async fn serve(
    mut handle: Handle,
    mut config: Config,
    mut rekeyed: watch::Receiver<Vec<ClusterKey>>,
    stop: CancellationToken,
) -> Result<(), Error> {
    loop {
        let mut fatal = handle.fatal();
        let failure = loop {
            tokio::select! {
                () = stop.cancelled() => break None,
                Ok(reason) = fatal.wait_for(Option::is_some) => break reason.clone(),
                () = handle.recovery_requested() => {
                    tracing::warn!("pausing this server while `minijob operator raft recover` runs");
                    break None;
                }
                Ok(()) = rekeyed.changed() => {
                    let keys = rekeyed.borrow_and_update();
                    handle.rekey(&keys);
                    (config.key, config.old_key) = (keys.first().cloned(), keys.get(1).cloned());
                }
            }
        };
        handle.stop().await;
        if let Some(reason) = failure {
            let message = format!("the server stopped after a fatal error: {reason}");
            return Err(Error::internal(message));
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(()),
            () = server::recovery::pause::finished(&config.data_dir) => handle = start_copy(&config).await?,
        }
    }
}
