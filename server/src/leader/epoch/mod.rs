//! Begins a leader epoch and runs the leader's loops until the epoch ends.

use std::time::Duration;

use proto::ids::{ClusterEpoch, LeaderEpoch, random_u64};
use server_core::controllers::{
    AllocHealthController, DrainController, GcController, MassLossController, ScheduleController,
};
use server_core::state::Kind;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::{
    clock, controller_loop, external_services, fitness, job_health, liveness, scheduler_loop, watchdog,
};
use crate::alerts::{self, Alerting};
use crate::backup::uploads;
use crate::cluster::Cluster;
use crate::membership::Membership;
use crate::raft::Leadership;
use crate::sessions::{Hub, LeaseTable};
use crate::volumes::Agents;

/// Delay between leader epochs, so that epochs that keep failing do not flood the log.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct LeaderContext {
    pub cluster: Cluster,
    /// Access to the other servers. `None` if there can be none.
    pub membership: Option<Membership>,
    pub leases: LeaseTable,
    pub hub: Hub,
    pub alerts: Alerting,
}

/// Runs the leader loops whenever this server is the Raft leader, until `stop` is canceled. All loops have
/// stopped when this returns.
pub async fn run(
    context: LeaderContext,
    mut leadership: watch::Receiver<Leadership>,
    stop: CancellationToken,
) {
    loop {
        let elected = leadership.wait_for(|now| now.is_leader);
        tokio::select! {
            () = stop.cancelled() => return,
            elected = elected => if elected.is_err() { return },
        }
        let lost = leadership_lost(leadership.clone());
        run_epoch(&context, lost, &stop).await;
        context.cluster.clock().follow();
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
}

/// Waits until this server is no longer the leader of the current Raft term.
async fn leadership_lost(mut leadership: watch::Receiver<Leadership>) {
    let term = leadership.borrow().term;
    // A closed channel means that Raft has stopped, which also ends leadership.
    leadership.wait_for(|now| !now.is_leader || now.term != term).await.ok();
}

async fn run_epoch(context: &LeaderContext, lost: impl Future<Output = ()>, stop: &CancellationToken) {
    let cluster = &context.cluster;
    tokio::pin!(lost);
    let epoch = tokio::select! {
        epoch = begin(context) => epoch,
        () = &mut lost => None,
        () = stop.cancelled() => None,
    };
    let Some(leader_epoch) = epoch else { return };
    tracing::info!(%leader_epoch, "became the leader");
    context.leases.begin(&cluster.snapshot());
    cluster.set_leader_epoch(Some(leader_epoch));
    let mut loops = JoinSet::new();
    tokio::select! {
        () = &mut lost => tracing::info!(%leader_epoch, "lost leadership"),
        () = epoch_superseded(cluster, leader_epoch) => tracing::info!(%leader_epoch, "a newer leader epoch has started"),
        () = supervise(context, leader_epoch, &mut loops) => {}
        () = stop.cancelled() => {}
    }
    cluster.set_leader_epoch(None);
    // Wait for the loops to stop. A leftover loop could close resources that the next epoch has opened.
    loops.shutdown().await;
    context.leases.end();
}

/// Runs the loops, and restarts them around each clock step, because their timers hold state times. Returns
/// if the epoch cannot continue.
async fn supervise(context: &LeaderContext, leader_epoch: LeaderEpoch, loops: &mut JoinSet<()>) {
    while synchronize_clock(context).await {
        *loops = spawn_loops(context, leader_epoch);
        tokio::select! {
            ended = loops.join_next() => {
                return tracing::error!(?ended, "a leader loop exited; starting a new leader epoch");
            }
            () = clock::wall_clock_stepped(&context.cluster) => loops.shutdown().await,
        }
    }
}

/// Steps the state time to this server's wall clock, unless a server with a better clock takes over. Returns false
/// if the step is necessary and fails.
async fn synchronize_clock(context: &LeaderContext) -> bool {
    fitness::before_clock_step(&context.cluster, context.membership.as_ref()).await;
    clock::synchronize(&context.cluster).await
}

fn spawn_loops(context: &LeaderContext, leader_epoch: LeaderEpoch) -> JoinSet<()> {
    let cluster = || context.cluster.clone();
    let mut loops = JoinSet::new();
    let agents = Agents::for_leader(cluster(), context.hub.clone());
    loops.spawn(scheduler_loop::run(cluster(), agents, context.leases.clone(), leader_epoch));
    loops.spawn(liveness::run(cluster(), context.leases.clone(), context.membership.clone()));
    if let Some(membership) = context.membership.clone() {
        loops.spawn(fitness::run(cluster(), context.leases.clone(), membership));
    }
    loops.spawn(controller_loop::run(cluster(), "health", AllocHealthController));
    loops.spawn(controller_loop::run(cluster(), "schedule", ScheduleController));
    loops.spawn(controller_loop::run(cluster(), "gc", GcController));
    loops.spawn(controller_loop::run(cluster(), "drain", DrainController));
    loops.spawn(controller_loop::run(cluster(), "mass_loss", MassLossController));
    loops.spawn(external_services::run(cluster(), context.hub.monitored().clone()));
    loops.spawn(job_health::run(cluster()));
    loops.spawn(watchdog::run(cluster()));
    loops.spawn(clock::tick(cluster()));
    alerts::spawn(&mut loops, &context.alerts);
    loops.spawn(uploads::run(cluster(), context.alerts.secret_store.clone()));
    loops
}

/// Starts a leader epoch. Returns `None` if the proposal fails or another server's epoch followed.
async fn begin(context: &LeaderContext) -> Option<LeaderEpoch> {
    let cluster = &context.cluster;
    cluster.clock().lead(cluster.command_time().await);
    if !synchronize_clock(context).await {
        return None;
    }
    let member = cluster.member();
    let kind = Kind::EstablishLeadership {
        server: member.server,
        boot_nonce: member.boot_nonce,
        cluster_epoch: ClusterEpoch(random_u64()),
    };
    if let Err(error) = cluster.propose(kind).await {
        tracing::debug!(%error, "cannot start a leader epoch");
        return None;
    }

    // Another epoch may have followed: another server's, or one of ours whose outcome was unknown.
    let record = cluster.snapshot().leader_epoch?;
    (record.server == member.server && record.boot_nonce == member.boot_nonce).then_some(record.epoch)
}

async fn epoch_superseded(cluster: &Cluster, leader_epoch: LeaderEpoch) {
    let mut revisions = cluster.revisions();
    while cluster.snapshot().leader_epoch.is_some_and(|record| record.epoch == leader_epoch) {
        if revisions.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests;
