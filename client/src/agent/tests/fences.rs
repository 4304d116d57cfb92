//! Tests of fencing. A fenced task starts with a deadline, runs while the servers renew its lease, and stops
//! permanently when the lease expires.

use client_core::spec::Fence;
use proto::model::Lifecycle;
use proto::time::{BootTime, boottime};

use super::*;

const FENCE_AFTER: Duration = Duration::from_secs(2);

fn fenced(scripts: &[(&str, &str)]) -> Spec {
    let mut spec = scripted(JobType::Service, scripts);
    spec.fence = Some(Fence { after: FENCE_AFTER, token: 42 });
    spec.group.tasks.values_mut().for_each(|task| task.stop_timeout = Duration::ZERO);
    spec
}

impl Fixture {
    async fn confirm(&self, sent: BootTime) {
        self.manager().confirm_heartbeat(sent, Vec::new()).await.expect("agent is running");
    }
}

async fn short_sleep() {
    tokio::time::sleep(Duration::from_millis(200)).await;
}

#[tokio::test]
async fn fenced_task_needs_lease_to_start_and_keep_running() {
    let mut fixture = Fixture::with_clock(Clock::System).await;
    let mut spec = fenced(&[("sweep", "run 10ms"), ("web", "run forever")]);
    spec.group.tasks.get_mut("sweep").expect("task exists").lifecycle = Lifecycle::Poststop;
    fixture.run(1, spec).await;
    short_sleep().await;
    assert!(fixture.attempts().is_empty(), "there is no deadline yet");
    fixture.confirm(BootTime(boottime().0 - 1_900)).await;
    short_sleep().await;
    assert!(fixture.attempts().is_empty(), "the deadline is about to expire");

    fixture.confirm(boottime()).await;
    fixture.until(1, "runs", |status| status.state == AllocState::Running).await;
    let start = fixture.mock.starts().remove(0);
    assert!(start.deadline_boot_ms.is_some_and(|at| at <= boottime().0 + 2_000), "{start:?}");
    assert!(start.env.contains(&("MINIJOB_FENCE_TOKEN".into(), "42".into())), "{:?}", start.env);
    for _ in 0..15 {
        short_sleep().await;
        fixture.confirm(boottime()).await;
    }
    assert_eq!(*fixture.manager().fence().borrow(), Some(FENCE_AFTER));
    let last = Instant::now();
    let status = fixture.until_ended(1).await;
    assert!(last.elapsed() <= FENCE_AFTER + Duration::from_millis(500), "{:?}", last.elapsed());
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Failed, Some(ExitReason::Lease)));
    fixture.confirm(boottime()).await;
    short_sleep().await;
    assert_eq!(
        fixture.attempts(),
        [1],
        "no restart and no poststop task, because a replacement may be running"
    );
    assert_eq!(*fixture.manager().fence().borrow(), None, "a terminal allocation needs no lease");
}

#[tokio::test]
async fn restarted_agent_extends_deadline_after_lease_renewal() {
    let mut fixture = Fixture::with_clock(Clock::System).await;
    fixture.run(1, fenced(&[("web", "run forever")])).await;
    fixture.confirm(boottime()).await;
    fixture.until(1, "runs", |status| status.state == AllocState::Running).await;
    fixture.stop().await;
    fixture.start().await;
    fixture.confirm(boottime()).await;
    for _ in 0..15 {
        short_sleep().await;
        fixture.confirm(boottime()).await;
    }
    let status = fixture.until(1, "runs", |status| status.state == AllocState::Running).await;
    assert_eq!(task(&status, "web").attempt, 1, "the deadline was extended");
}
