//! The pools that the jobs and tokens of a node share. `docs/reference/limits.md` describes them.

use pool::{Owner, Pool};
use tokio::task::JoinError;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

/// The agent's pools. Clones share them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Each script uses a thread and a process.
    pub scripts: Pool,
    /// The scripts that began a moment ago. Too many at once would compete for the CPU and time out.
    pub script_starts: Pool,
    pub network_checks: Pool,
    pub docker_checks: Pool,
    /// Each command uses a connection, a thread and a process.
    pub execs: Pool,
    /// Each stream uses a connection and polls its files.
    pub log_streams: Pool,
    /// The log streams that are searching their files for the first line to send.
    pub log_searches: Pool,
    /// Each search of the logs uses a thread.
    pub log_scans: Pool,
    /// Each query holds one file of the history in memory.
    pub history_reads: Pool,
    pub requests: Pool,
    /// Each operation uses a thread.
    pub disk: Pool,
    pub renderings: Pool,
    /// Each download and each unpacking uses a process.
    pub artifacts: Pool,
    pub ports: Pool,
    /// In KiB.
    pub secrets: Pool,
    /// The services and keys that templates watch.
    pub lookups: Pool,
    /// Connections for blocking queries. Consul accepts 200 connections from one address by default, and the
    /// service registration and the tasks need some of them.
    pub consul_watches: Pool,
    /// Connections for the lookups that are polled, because they got no connection for a blocking query.
    pub consul_polls: Pool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            scripts: Pool::new("script checks and reload commands", 256),
            script_starts: Pool::new("starts of script checks", 32),
            network_checks: Pool::new("network checks", 2048),
            docker_checks: Pool::new("queries of Docker health checks", 64),
            execs: Pool::new("exec sessions per node", 256),
            log_streams: Pool::new("log streams per node", 1024),
            log_searches: Pool::new("log searches", 16),
            log_scans: Pool::new("log searches with a pattern", 8),
            history_reads: Pool::new("queries of the usage history", 4),
            requests: Pool::new("requests per node", 512),
            disk: Pool::new("disk operations", 64),
            renderings: Pool::new("template renderings", jobspec::sandbox::MAX_CHILDREN),
            artifacts: Pool::new("artifact downloads", 64),
            ports: Pool::new("dynamic ports", proto::model::DYNAMIC_PORTS.len()),
            secrets: Pool::new("KiB of secrets per node", 64 << 10),
            lookups: Pool::new("template lookups", 4096),
            consul_watches: Pool::new("blocking queries to Consul", 96),
            consul_polls: Pool::new("polls of Consul", 16),
        }
    }
}

impl Limits {
    /// Returns the pools whose exhaustion is a node condition. Running out of blocking queries is no problem.
    #[must_use]
    pub const fn reported(&self) -> [&Pool; 15] {
        [
            &self.scripts,
            &self.script_starts,
            &self.network_checks,
            &self.docker_checks,
            &self.execs,
            &self.log_streams,
            &self.log_searches,
            &self.requests,
            &self.disk,
            &self.renderings,
            &self.artifacts,
            &self.ports,
            &self.secrets,
            &self.lookups,
            &self.consul_polls,
        ]
    }

    /// Runs blocking I/O on a thread of `tracker`, once the owner's share of the disk operations allows it. Dropping the
    /// future cancels the operation, unless it has begun.
    ///
    /// # Errors
    /// If `work` panics.
    pub async fn run_disk_operation<T: Send + 'static>(
        &self,
        tracker: &TaskTracker,
        owner: Owner,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let (disk, threads, span) = (self.disk.clone(), tracker.clone(), tracing::Span::current());

        // The operation waits in its own task, because the caller may not be polled when the permit is granted. An
        // allocation's actor does not poll its background operations while it saves its record. If they held the
        // permits that the saves wait for, no allocation would make progress again.
        let operation = tracker.spawn(async move {
            let permit = disk.acquire(&owner, 1).await;

            // The thread holds the permit, because it continues if the caller is canceled.
            let thread = threads.spawn_blocking(move || {
                let _permit = permit;
                span.in_scope(work)
            });
            thread.await
        });

        AbortOnDropHandle::new(operation).await?
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures::poll;
    use proto::ids::JobKey;
    use tokio::time::timeout;

    use super::*;

    fn one_disk_operation() -> (Limits, TaskTracker, Owner) {
        let limits = Limits { disk: Pool::new("disk operations", 1), ..Limits::default() };
        (limits, TaskTracker::new(), Owner::Job(JobKey::new("default", "web")))
    }

    #[tokio::test]
    async fn disk_operation_that_is_not_polled_does_not_block_the_next_one() {
        let (limits, tracker, owner) = one_disk_operation();
        let held = limits.disk.acquire(&owner, 1).await;
        let mut background = pin!(limits.run_disk_operation(&tracker, owner.clone(), || "measured"));
        assert!(poll!(&mut background).is_pending());
        tokio::task::yield_now().await;
        drop(held);

        let save = limits.run_disk_operation(&tracker, owner, || "saved");
        let saved = timeout(Duration::from_secs(10), save).await.expect("the save gets the permit");

        assert_eq!((saved.ok(), background.await.ok()), (Some("saved"), Some("measured")));
    }

    #[tokio::test]
    async fn disk_operation_is_canceled_while_it_waits() {
        let (limits, tracker, owner) = one_disk_operation();
        let _held = limits.disk.acquire(&owner, 1).await;

        let waiting = limits.run_disk_operation(&tracker, owner, || ());
        assert!(timeout(Duration::from_millis(10), waiting).await.is_err());

        tracker.close();
        timeout(Duration::from_secs(10), tracker.wait()).await.expect("no task is left waiting");
    }
}
