//! Signals a container through Docker, for the cases in which the executor cannot.

use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::KillContainerOptions;

use super::{Shared, daemon, unavailable};
use crate::drivers::{AttemptId, Driver as _, Unavailable};

impl Shared {
    /// Sends a signal through Docker. Does nothing if the container has exited.
    pub(super) async fn kill(&self, id: &AttemptId, signal: i32) -> Result<(), Unavailable> {
        let client = self.daemon.client().await.map_err(unavailable)?;
        match self.docker_id(&client, id).await.map_err(unavailable)? {
            Some(docker_id) => self.signal_container(&client, &docker_id, signal).await.map_err(unavailable),
            None => Ok(()),
        }
    }

    pub(super) async fn signal_container(
        &self,
        client: &bollard::Docker,
        docker_id: &str,
        signal: i32,
    ) -> Result<(), daemon::Unavailable> {
        let options = KillContainerOptions { signal: signal.to_string() };
        match client.kill_container(docker_id, Some(options)).await {
            Ok(()) => Ok(()),
            Err(error) => self.daemon.classify(error).map(drop),
        }
    }

    /// Stops a container through Docker, because the executor may not signal its processes. The stop timeout
    /// is only enforced while the agent runs.
    pub(super) fn stop_via_docker(self: Arc<Self>, id: AttemptId, signal: i32, timeout: Duration) {
        tokio::spawn(async move {
            if !timeout.is_zero() {
                let _ = self.kill(&id, signal).await;
                let mut exits = self.executor.exits();
                let exited = async { while exits.next().await.is_some_and(|exit| exit.id != id) {} };
                if tokio::time::timeout(timeout, exited).await.is_ok() {
                    return;
                }
            }
            let _ = self.kill(&id, libc::SIGKILL).await;
        });
    }
}
