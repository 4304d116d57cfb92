//! Reports this server's one-off tasks to a new leader. They survive an election, and must keep their access to services.

use std::time::Duration;

use proto::api::cluster::{ReportOneOffs, RunningOneOff};
use proto::api::grpc::Prepared;
use tokio::time::{sleep, timeout};

use super::Context;

/// A node holds a connection from an unknown caller for five seconds, so no connection fails before the first report.
const INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub async fn report_one_offs(context: Context) {
    loop {
        sleep(INTERVAL).await;
        // The next report replaces a lost one.
        timeout(INTERVAL, report(&context)).await.ok();
    }
}

async fn report(context: &Context) -> Option<()> {
    let leadership = context.cluster.leadership().borrow().clone();
    let running = context.hub.own_one_offs();
    if leadership.is_leader || running.is_empty() {
        return None;
    }

    let entries = running.into_iter().map(|(node, job)| RunningOneOff {
        node,
        namespace: job.namespace,
        job: job.name,
    });
    let channel = context.forward.channel_to(&leadership.leader?).ok()?;
    Prepared::new(&ReportOneOffs { entries: entries.collect() }).ok()?.send(channel).await.ok().map(drop)
}
