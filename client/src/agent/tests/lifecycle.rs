//! Tests of task ordering within an allocation, including across agent restarts.

use proto::model::{Lifecycle, RestartOn};

use super::*;

const PRESTART: Lifecycle = Lifecycle::Prestart { sidecar: false };
const PROXY: Lifecycle = Lifecycle::Prestart { sidecar: true };
const POSTSTART: Lifecycle = Lifecycle::Poststart { sidecar: false };

/// Builds a spec from task names, lifecycles and mock scripts.
fn with_lifecycles(kind: JobType, tasks: &[(&str, Lifecycle, &str)]) -> Spec {
    let scripts: Vec<(&str, &str)> = tasks.iter().map(|(name, _, script)| (*name, *script)).collect();
    let mut spec = scripted(kind, &scripts);
    for (name, lifecycle, _) in tasks {
        spec.group.tasks.get_mut(*name).expect("task exists").lifecycle = *lifecycle;
    }
    spec
}

impl Fixture {
    /// Returns the task names in start order. The first two start concurrently, so they are sorted.
    fn started(&self) -> Vec<String> {
        let mut tasks: Vec<String> = self.mock.starts().into_iter().map(|start| start.id.task).collect();
        tasks[..2].sort();
        tasks
    }

    /// Stops the agent and starts it again after `seconds`.
    async fn restart_after(&mut self, seconds: u64) {
        self.stop().await;
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        self.start().await;
    }

    async fn until_task(&self, name: &str, phase: TaskPhase) -> AllocStatus {
        self.until(1, name, |status| task(status, name).phase == phase).await
    }
}

#[tokio::test(start_paused = true)]
async fn prestart_finishes_before_main_starts_and_poststop_runs_after_it() {
    let mut fixture = Fixture::new().await;
    let spec = with_lifecycles(
        JobType::Batch,
        &[
            ("after", POSTSTART, "run 1s"),
            ("before", PRESTART, "run 20s"),
            ("proxy", PROXY, "run forever"),
            ("sweep", Lifecycle::Poststop, "run 2s"),
            ("work", Lifecycle::Main, "run 30s"),
        ],
    );
    let started_at = Instant::now();
    fixture.run(1, spec).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    assert_eq!(started_at.elapsed().as_secs(), 20);
    let status = fixture.until_ended(1).await;
    assert_eq!(status.state, AllocState::Complete);
    assert_eq!(fixture.started(), ["before", "proxy", "work", "after", "sweep"]);
    assert_eq!(reason(&status, "proxy"), Some(ExitReason::Stopped));
    assert_eq!(started_at.elapsed().as_secs(), 52, "the phases run sequentially");
    fixture.until_collected(1).await;
}

#[tokio::test(start_paused = true)]
async fn task_order_survives_agent_restart_in_every_phase() {
    let mut fixture = Fixture::new().await;
    let spec = with_lifecycles(
        JobType::Batch,
        &[
            ("before", PRESTART, "run 20s"),
            ("proxy", PROXY, "run forever"),
            ("sweep", Lifecycle::Poststop, "run 20s"),
            ("work", Lifecycle::Main, "run 20s"),
        ],
    );
    fixture.run(1, spec).await;
    fixture.until_task("before", TaskPhase::Running).await;
    fixture.restart_after(30).await;
    fixture.until_task("work", TaskPhase::Running).await;
    fixture.restart_after(30).await;
    fixture.until_task("sweep", TaskPhase::Running).await;
    fixture.restart_after(30).await;
    assert_eq!(fixture.until_ended(1).await.state, AllocState::Complete);
    assert_eq!(fixture.started(), ["before", "proxy", "work", "sweep"], "each task starts once");
    fixture.until_collected(1).await;
}

#[tokio::test(start_paused = true)]
async fn poststop_runs_after_failure_without_changing_result() {
    let mut fixture = Fixture::new().await;
    let tasks =
        [("sweep", Lifecycle::Poststop, "run 1s; exit 3"), ("web", Lifecycle::Main, "run 1s; exit 7")];
    fixture.run(1, with_attempts(0, with_lifecycles(JobType::Service, &tasks))).await;
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Failed, Some(ExitReason::Exit(7))));
    assert_eq!(reason(&status, "sweep"), Some(ExitReason::Exit(3)));
    fixture
        .run(
            2,
            with_attempts(
                0,
                with_lifecycles(JobType::Batch, &[tasks[0], ("web", Lifecycle::Main, "run 1s")]),
            ),
        )
        .await;
    assert_eq!(
        fixture.until_ended(2).await.state,
        AllocState::Complete,
        "a failed poststop task does not fail the batch"
    );
}

#[tokio::test(start_paused = true)]
async fn stop_orders_main_then_sidecars_then_time_limited_poststop() {
    let mut fixture = Fixture::new().await;
    let tasks = [
        ("proxy", PROXY, "run forever"),
        ("sweep", Lifecycle::Poststop, "ignore-term; run forever"),
        ("web", Lifecycle::Main, "ignore-term; run forever"),
    ];
    fixture.run(1, with_lifecycles(JobType::Service, &tasks)).await;
    fixture.until(1, "running", |status| status.state == AllocState::Running).await;
    fixture.assign(vec![(1, STOP)], vec![]).await;
    let stopping = fixture.until_task("web", TaskPhase::Stopping).await;
    assert_eq!(
        task(&stopping, "proxy").phase,
        TaskPhase::Running,
        "the sidecar runs until the main task exits"
    );
    fixture.until_task("sweep", TaskPhase::Running).await;
    let started_at = Instant::now();
    fixture.restart_after(100).await;
    let status = fixture.until_ended(1).await;
    assert_eq!((status.state, reason(&status, "sweep")), (AllocState::Stopped, Some(ExitReason::Stopped)));
    let took = started_at.elapsed().as_secs();
    assert!((305..=311).contains(&took), "expected 5 min plus twice the stop_timeout, got {took} s");
}

#[tokio::test(start_paused = true)]
async fn final_exit_of_critical_task_stops_its_siblings() {
    let mut fixture = Fixture::new().await;
    for (id, script, state) in
        [(1, "run 5s", AllocState::Complete), (2, "run 5s; exit 4", AllocState::Failed)]
    {
        let tasks = [("main", Lifecycle::Main, script), ("side", Lifecycle::Main, "run forever")];
        let mut spec = with_attempts(0, with_lifecycles(JobType::Batch, &tasks));
        spec.group.tasks.get_mut("main").expect("task exists").critical = true;
        fixture.run(id, spec).await;
        let status = fixture.until_ended(id).await;
        assert_eq!((status.state, reason(&status, "side")), (state, Some(ExitReason::Stopped)));
    }
}

#[tokio::test(start_paused = true)]
async fn batch_times_out_even_across_agent_restart() {
    for away in [false, true] {
        let mut fixture = Fixture::new().await;
        let mut spec = with_lifecycles(JobType::Batch, &[("work", Lifecycle::Main, "run 1000s")]);
        spec.group.max_run = Some(Duration::from_secs(60));
        fixture.run(1, spec).await;
        fixture.until_task("work", TaskPhase::Running).await;
        let started_at = Instant::now();
        if away {
            fixture.restart_after(40).await;
        }
        let status = fixture.until_ended(1).await;
        assert_eq!((status.state, reason(&status, "work")), (AllocState::Failed, Some(ExitReason::Timeout)));
        assert_eq!(started_at.elapsed().as_secs(), 60);
        assert_eq!(fixture.attempts(), [1]);
    }
}

#[tokio::test(start_paused = true)]
async fn restart_on_failure_completes_service_on_exit_0() {
    let mut fixture = Fixture::new().await;
    let mut spec = scripted(JobType::Service, &[("web", "run 1s")]);
    spec.group.restart.on = RestartOn::Failure;
    fixture.run(1, spec).await;
    assert_eq!(fixture.until_ended(1).await.state, AllocState::Complete);

    let mut spec = scripted(JobType::Service, &[("web", "run 1s; exit 1")]);
    spec.group.restart.on = RestartOn::Never;
    fixture.run(2, spec).await;
    let status = fixture.until_ended(2).await;
    assert_eq!((status.state, reason(&status, "web")), (AllocState::Failed, Some(ExitReason::Exit(1))));
    assert_eq!((fixture.attempts(), task(&status, "web").max_attempts), (vec![1, 1], Some(1)));
}
