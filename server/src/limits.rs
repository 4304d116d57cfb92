//! The pools that tokens, agents and unauthenticated clients share on one server. `docs/reference/limits.md`
//! explains their sizes.

use std::num::NonZero;
use std::sync::LazyLock;
use std::time::Duration;

use pool::{Exhausted, Pool};
use rustix::process::{Resource, getrlimit};

/// Maximum connections that have not authenticated yet.
pub(crate) const MAX_UNAUTHENTICATED: usize = 1_000;
/// Time between two checks for limits to log. A pool reports a refusal for as long.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const KIB_PER_MIB: usize = 1 << 10;

/// The calls that parse, validate or simulate on a blocking thread. The pool belongs to the process, like the
/// template processes that these calls start.
pub(crate) static BLOCKING_CALLS: LazyLock<Pool> =
    LazyLock::new(|| Pool::new("validations and plans", jobspec::sandbox::MAX_CHILDREN));

/// The pools of one kind of caller. No kind can use the pools of another.
#[derive(Debug)]
pub(crate) struct Budget {
    pub(crate) connections: Pool,
    /// The requests whose response is not completely sent yet, including streams and blocking reads.
    pub(crate) requests: Pool,
    /// The large messages of those requests, in KiB.
    pub(crate) memory: Pool,
}

#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) clients: Budget,
    pub(crate) agents: Budget,
    pub(crate) unauthenticated: Budget,
    /// The reads that may be in the runtime's run queue.
    pub(crate) running_reads: Pool,
    /// The commands of clients that are proposed and not applied yet, in KiB.
    pub(crate) pending_writes: Pool,
    pub(crate) live_pages: Pool,
}

impl Default for Limits {
    fn default() -> Self {
        // The daemon has raised its soft limit to this value. A fifth of the descriptors stays free for the log
        // store and the other servers.
        let files = getrlimit(Resource::Nofile).maximum.map_or(usize::MAX, |files| files as usize);
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self {
            clients: Budget {
                connections: Pool::new("client connections", 2048.min(files / 8)),
                requests: Pool::new("open requests", 4096),
                memory: Pool::new("message memory (KiB)", 128 * KIB_PER_MIB),
            },
            agents: Budget {
                connections: Pool::new("agent connections", 16_384.min(files / 2)),
                requests: Pool::new("agent streams", 16_384),
                memory: Pool::new("agent message memory (KiB)", 128 * KIB_PER_MIB),
            },
            unauthenticated: Budget {
                connections: Pool::new("unauthenticated connections", MAX_UNAUTHENTICATED.min(files / 8)),
                requests: Pool::new("unauthenticated requests", 1024),
                memory: Pool::new("unauthenticated message memory (KiB)", 32 * KIB_PER_MIB),
            },
            running_reads: Pool::new("running reads", 2 * cores),
            pending_writes: Pool::new("pending writes (KiB)", KIB_PER_MIB),
            live_pages: Pool::new("live pages", 256),
        }
    }
}

impl Limits {
    pub(crate) fn pools(&self) -> impl Iterator<Item = &Pool> {
        let budgets = [&self.clients, &self.agents, &self.unauthenticated].into_iter();
        let of_budgets = budgets.flat_map(|budget| [&budget.connections, &budget.requests, &budget.memory]);
        of_budgets.chain([&self.running_reads, &self.pending_writes, &self.live_pages, &BLOCKING_CALLS])
    }

    /// Returns the limits that were reached in the past minute.
    pub(crate) fn reached(&self) -> impl Iterator<Item = Exhausted> {
        self.pools().filter_map(Pool::exhausted)
    }

    /// Logs the limits that were reached, once per minute so that a flood cannot fill the log. Never returns.
    pub(crate) async fn log_reached(&self) {
        loop {
            tokio::time::sleep(LOG_INTERVAL).await;
            self.reached().for_each(|limit| tracing::warn!("{limit}"));
        }
    }
}
