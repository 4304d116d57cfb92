//! Keeps the table of local allocations, and removes the addresses of a task as soon as its process exits.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use client_core::names::local::Description;
use parking_lot::Mutex;
use proto::ids::AllocId;
use proto::time::{BootTime, boottime};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::net::unix::pipe;

use crate::tables::Tables;

#[derive(Debug)]
pub(super) struct Allocs {
    tables: Arc<Tables>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    descriptions: BTreeMap<AllocId, Description>,
    watched_pids: BTreeSet<u32>,
}

impl Allocs {
    pub(super) fn new(tables: Arc<Tables>) -> Arc<Self> {
        Arc::new(Self { tables, state: Mutex::default() })
    }

    pub(super) fn insert(self: &Arc<Self>, id: AllocId, mut description: Description) {
        let mut state = self.state.lock();
        let pids: BTreeSet<u32> = description.attempts.values().map(|attempt| attempt.pid).collect();
        for pid in &pids - &state.watched_pids {
            match open_process(pid) {
                Ok(process) => {
                    state.watched_pids.insert(pid);
                    tokio::spawn(self.clone().remove_at_exit(pid, process));
                }
                Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => {
                    description.remove_process(pid)
                }
                // The agent reports the exit a moment later.
                Err(error) => tracing::warn!(alloc = %id, pid, %error, "cannot watch the process of a task"),
            }
        }

        description.expire_claim(boottime());
        if let Some(claim) = description.claim {
            tokio::spawn(self.clone().expire_claim(id, claim.confirmed_until));
        }

        self.publish(id, &description);
        state.descriptions.insert(id, description);
    }

    pub(super) fn retain(&self, ids: &BTreeSet<AllocId>) {
        let mut state = self.state.lock();
        state.descriptions.retain(|id, _| ids.contains(id));
        self.tables.allocs.send_if_modified(|allocs| {
            let before = allocs.len();
            allocs.retain(|id, _| ids.contains(id));
            allocs.len() != before
        });
    }

    pub(super) fn has_running_tasks(&self) -> bool {
        self.state.lock().descriptions.values().any(|description| !description.attempts.is_empty())
    }

    async fn expire_claim(self: Arc<Self>, id: AllocId, at: BootTime) {
        tokio::time::sleep(at.since(boottime())).await;

        let mut state = self.state.lock();
        if let Some(description) = state.descriptions.get_mut(&id) {
            description.expire_claim(at);
            self.publish(id, description);
        }
    }

    async fn remove_at_exit(self: Arc<Self>, pid: u32, process: pipe::Receiver) {
        // An error means that the runtime is shutting down.
        process.readable().await.ok();

        let mut state = self.state.lock();
        state.watched_pids.remove(&pid);
        for (id, description) in &mut state.descriptions {
            if description.attempts.values().any(|attempt| attempt.pid == pid) {
                description.remove_process(pid);
                self.publish(*id, description);
            }
        }
    }

    fn publish(&self, id: AllocId, Description { alloc, .. }: &Description) {
        self.tables
            .allocs
            .send_if_modified(|allocs| allocs.insert(id, alloc.clone()).as_ref() != Some(alloc));
    }
}

/// Returns a pidfd, which becomes readable when the process exits. The type for pipes is tokio's only safe way to
/// poll such a descriptor.
fn open_process(pid: u32) -> io::Result<pipe::Receiver> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    pipe::Receiver::from_owned_fd_unchecked(pidfd_open(pid, PidfdFlags::empty())?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use client_core::names::Source;
    use client_core::names::local::Attempt;
    use proto::ids::NodeId;
    use proto::model::JobType;

    use super::*;

    #[tokio::test]
    async fn address_ends_with_its_process_even_if_the_agent_repeats_it() {
        let mut task = tokio::process::Command::new("sleep").arg("60").kill_on_drop(true).spawn().unwrap();
        let sources = vec![Source::Address([172, 17, 0, 2].into())];
        let attempt = Attempt { pid: task.id().unwrap(), sources, is_essential: true };
        let spec = client_core::testing::spec(JobType::Service, &["web"]);
        let description = Description::new(&spec, [("web".to_owned(), attempt)].into(), None);
        let tables = Arc::new(Tables::new(NodeId(1)));
        let (allocs, mut table) = (Allocs::new(tables.clone()), tables.allocs.subscribe());
        allocs.insert(AllocId(1), description.clone());
        tokio::task::yield_now().await;
        assert!(allocs.has_running_tasks() && !table.borrow()[&AllocId(1)].sources.is_empty());
        task.kill().await.unwrap();
        let removed = table.wait_for(|table| table[&AllocId(1)].sources.is_empty());
        assert!(tokio::time::timeout(Duration::from_secs(10), removed).await.is_ok());
        allocs.insert(AllocId(1), description);
        assert!(!allocs.has_running_tasks() && table.borrow()[&AllocId(1)].sources.is_empty());
    }
}
