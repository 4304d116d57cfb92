//! Keeps the service catalog of the newest state for all sessions.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proto::ids::{JobKey, NodeId};
use proto::wire::v1;
use server_core::catalog::{Builder, OneOffs, Rows};
use server_core::state::State;
use tokio::sync::Notify;
use tokio::sync::mpsc::WeakSender;

use super::ExecChannels;
use super::session::message::position;
use crate::cluster::Cluster;

/// The minimum time between two announcements of a changed catalog. Changes within this time share a message.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(50);

/// How often the feed looks for one-off tasks that have ended.
const ONE_OFF_INTERVAL: Duration = Duration::from_secs(1);
/// How long the one-off task of another server counts as running after its last report.
const REPORT_VALIDITY: Duration = Duration::from_secs(30);

/// Followers keep the catalog too, so that a new leader does not have to build it while the agents register.
#[derive(Default)]
pub(super) struct CatalogFeed {
    builder: Mutex<Builder>,
    one_offs: Mutex<Vec<OneOff>>,
    /// The one-off tasks of former leaders, with the times of their last reports.
    reported_one_offs: Mutex<BTreeMap<(NodeId, JobKey), Instant>>,
    has_new_one_off: Notify,
}

struct OneOff {
    node: NodeId,
    job: JobKey,
    /// The task runs while its input exists.
    input: WeakSender<Result<v1::ExecInput, tonic::Status>>,
}

impl CatalogFeed {
    /// Returns the catalog of `state` or of a newer state, and the position of that state.
    pub(super) fn at_least(&self, state: &State) -> (Rows, v1::Position) {
        let mut builder = self.builder.lock();
        if builder.state().revision < state.revision {
            builder.advance(state);
        }
        (builder.rows().clone(), position(builder.state()))
    }

    /// Lets a node connect to services as `job` while a one-off task runs.
    pub(super) fn add_one_off(&self, node: NodeId, job: JobKey, task: &ExecChannels) {
        self.one_offs.lock().push(OneOff { node, job, input: task.input.downgrade() });
        self.has_new_one_off.notify_one();
    }

    pub(super) fn own_one_offs(&self) -> OneOffs {
        let mut one_offs = self.one_offs.lock();
        one_offs.retain(|task| task.input.strong_count() > 0);
        one_offs.iter().map(|task| (task.node, task.job.clone())).collect()
    }

    pub(super) fn confirm_one_offs(&self, running: OneOffs) {
        self.reported_one_offs.lock().extend(running.into_iter().map(|task| (task, Instant::now())));
        self.has_new_one_off.notify_one();
    }

    pub(super) fn all_one_offs(&self) -> OneOffs {
        let mut running = self.own_one_offs();
        let mut reported = self.reported_one_offs.lock();
        reported.retain(|_, at| at.elapsed() < REPORT_VALIDITY);
        running.extend(reported.keys().cloned());
        running
    }

    /// Passes the running one-off tasks to the builder. Returns whether there are any.
    fn update_one_offs(&self) -> bool {
        let running = self.all_one_offs();
        let has_any = !running.is_empty();
        self.builder.lock().set_one_offs(running);
        has_any
    }

    /// Calls `announce` whenever the catalog has changed. Runs until canceled.
    pub(super) async fn follow(&self, cluster: &Cluster, announce: impl Fn()) {
        let (mut revisions, mut announced) = (cluster.revisions(), Rows::default());
        loop {
            let has_one_offs = self.update_one_offs();
            let (rows, _) = self.at_least(&cluster.snapshot());
            // Equal rows are not enough, because a session may have sent a change that was undone since.
            if !rows.is_clone_of(&announced) {
                announced = rows;
                announce();
            }
            tokio::time::sleep(ANNOUNCEMENT_INTERVAL).await;
            tokio::select! {
                changed = revisions.changed() => if changed.is_err() { return },
                () = self.has_new_one_off.notified() => {}
                () = tokio::time::sleep(ONE_OFF_INTERVAL), if has_one_offs => {}
            }
        }
    }
}
