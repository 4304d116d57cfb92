//! The pools that the jobs and tokens of a node share. `docs/reference/limits.md` describes them.

use pool::Pool;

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
}
