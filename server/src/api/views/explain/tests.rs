//! Tests of the text of explanations.

use std::time::Duration;

use proto::ids::{AllocId, JobKey};
use proto::model::{AllocState, ExitReason, TaskPhase, TaskStatus};
use proto::view::{Explanation, ExplanationLine};
use server_core::state::Kind;

use super::*;
use crate::testing::{START, World, batch, job, running, task_exit};

/// Renders an explanation line by line, with times in seconds since the start of the test.
fn text(explanation: &Explanation) -> String {
    let mut lines = vec![explanation.headline.clone()];
    let parts = [("past", &explanation.past), ("present", &explanation.present), ("next", &explanation.next)];
    for (heading, entries) in parts {
        lines.extend(entries.iter().map(|one| format!("{heading} {} {}", second(one), one.text)));
    }
    lines.join("\n")
}

fn second(line: &ExplanationLine) -> String {
    line.at.map_or_else(|| "-".to_owned(), |at| at.since(START).as_secs().to_string())
}

#[track_caller]
fn check(explanation: &Explanation, expected: &str) {
    let expected: Vec<&str> = expected.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert_eq!(text(explanation), expected.join("\n"), "\n{}\n", text(explanation));
}

fn of_web(world: &World) -> Explanation {
    of_job(&world.state, world.state.jobs.get(&JobKey::new("default", "web")).expect("the job"), world.now)
}

fn of_one(world: &World, id: AllocId) -> Explanation {
    of_alloc(&world.state, world.state.allocs.get(id).expect("the allocation"))
}

fn failed(world: &World, phase: TaskPhase) -> TaskStatus {
    let last_exit = Some(task_exit(ExitReason::Exit(7), world.now, Duration::from_secs(9)));
    TaskStatus { phase, restart_attempt: 2, attempt: 2, pid: 0, last_exit, ..running("web", world.now) }
}

#[test]
fn healthy_allocation_explains_its_placement() {
    let mut world = World::new(3);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 2);
    world.healthy(id);
    check(
        &of_one(&world, id),
        &format!(
            "
        web.0 ({id}) on n2 is healthy
        past 0 task web of web.0 started (pid 4711)
        present 0 web.0 was placed on n2; 3 of 3 nodes could run it, and n2 had none of this group's allocations and was the best fit
        present 0 web.0 is healthy
        "
        ),
    );
}

#[test]
fn crash_loop_shows_last_exit_and_next_attempt() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.advance(60);
    let until = world.now.plus(Duration::from_secs(2));
    world.report(id, AllocState::Running, vec![failed(&world, TaskPhase::Backoff(until))]);
    let explanation = of_web(&world);
    check(
        &explanation,
        "
        web is failing: web.0 on n1: exit code 7; attempt 2 of 4
        past 0 job `web` was submitted
        past 61 task web of web.0 ended: exit code 7; restarting in 2s (attempt 2 of 4)
        present 0 version 1 was submitted by server
        present 0 web.0 was placed on n1; it is the only node
        present 61 task web of web.0 is waiting to start attempt 2 of 4; its last attempt ended after 9s: exit code 7
        next 63 attempt 2 of 4 of task web of web.0
        ",
    );
    assert_eq!(explanation.present[2].tail, "boom\n", "the output is attached to the exit");
}

#[test]
fn unplaced_job_shows_reason_and_next_step() {
    let mut world = World::new(2);
    world.put(&job("web", 1));
    world.wait("web", 1, "2 of 2 nodes lack memory (16GiB requested)");
    check(
        &of_web(&world),
        "
        web is waiting: 1 allocation of web cannot be placed: 2 of 2 nodes lack memory (16GiB requested)
        past 0 job `web` was submitted
        past 0 1 allocation of job `web` cannot be placed: 2 of 2 nodes lack memory (16GiB requested)
        present 0 version 1 was submitted by server
        present 0 1 allocation of web cannot be placed: 2 of 2 nodes lack memory (16GiB requested)
        next - web will be placed as soon as a node can run it
        ",
    );
}

#[test]
fn replacement_and_lost_allocation_refer_to_each_other() {
    let mut world = World::new(2);
    world.put(&job("web", 1));
    let first = world.place("web", 0, 1);
    world.healthy(first);
    world.advance(10);
    world.lose(1);
    let second = world.place("web", 0, 2);
    let explanation = text(&of_one(&world, second));
    assert!(
        explanation.contains(&format!("present 11 it replaces {first}, which was lost with node n1")),
        "{explanation}"
    );
    let explanation = text(&of_one(&world, first));
    assert!(explanation.contains("present 11 web.0 is lost: its node is not responding"), "{explanation}");
    assert!(
        explanation
            .ends_with(&format!("next - it was replaced by {second}; run `minijob why web.0` for details")),
        "{explanation}"
    );
}

#[test]
fn exhausted_allocation_suggests_restart_command() {
    let mut world = World::new(1);
    let mut no_retry = job("web", 1);
    no_retry
        .groups
        .values_mut()
        .for_each(|group| group.restart.on_exhausted = proto::model::OnExhausted::Fail);
    world.put(&no_retry);
    let id = world.place("web", 0, 1);
    world.report(id, AllocState::Failed, vec![failed(&world, TaskPhase::Ended)]);
    let explanation = text(&of_one(&world, id));
    let next = "next - web.0: will not be retried: fix the cause, then run `minijob restart web.0`";
    assert!(explanation.ends_with(next), "{explanation}");
    assert!(text(&of_web(&world)).ends_with(next));
}

#[test]
fn start_failure_on_only_node_shows_no_retry() {
    let mut world = World::new(1);
    let mut spec = job("web", 1);
    spec.groups.values_mut().for_each(|group| group.reschedule.attempts = Some(0));
    world.put(&spec);
    let id = world.place("web", 0, 1);
    let reason = ExitReason::StartFailed {
        job_fault: true,
        step: "exec".into(),
        errno: 2,
        message: "no such file".into(),
    };
    let last_exit = Some(task_exit(reason, world.now, Duration::ZERO));
    world.report(id, AllocState::Failed, vec![TaskStatus { last_exit, ..failed(&world, TaskPhase::Ended) }]);
    world.advance(60);
    let next = "next - web.0: will not be retried: fix the cause, then run `minijob restart web.0`";
    for explanation in [of_web(&world), of_one(&world, id)] {
        assert!(text(&explanation).ends_with(next), "{}", text(&explanation));
        assert_eq!(explanation.next.len(), 1, "{}", text(&explanation));
        let present = explanation.present.iter().filter(|one| one.text.contains("cannot be placed"));
        assert_eq!(present.count(), 0, "it is not waiting for placement: {}", text(&explanation));
    }
}

#[test]
fn backoff_is_in_headline_and_output_appears_once() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    let until = world.now.plus(Duration::from_secs(8));
    world.report(id, AllocState::Running, vec![failed(&world, TaskPhase::Backoff(until))]);
    let explanation = of_one(&world, id);
    let headline = format!("web.0 ({id}) on n1 is waiting to start attempt 2 of 4");
    assert_eq!(explanation.headline, headline);
    let lines = [&explanation.past, &explanation.present, &explanation.next].into_iter().flatten();
    assert_eq!(lines.filter(|one| one.tail == "boom\n").count(), 1, "{explanation:?}");
}

#[test]
fn late_report_uses_actual_exit_time() {
    let mut world = World::new(1);
    world.put(&batch("web", 1));
    let id = world.place("web", 0, 1);
    world.report(id, AllocState::Running, vec![running("web", world.now)]);
    world.advance(12);
    let last_exit = Some(task_exit(ExitReason::Exit(0), world.now, Duration::from_secs(12)));
    let ended = TaskStatus { phase: TaskPhase::Ended, pid: 0, last_exit, ..running("web", START) };
    world.advance(30);
    world.report(id, AllocState::Complete, vec![ended]);
    let explanation = of_one(&world, id);
    let text = text(&explanation);
    assert!(text.contains("present 12 web.0 has ended: complete"), "{text}");
    let past = "task web of web.0 ended: exit code 0 (2023-11-14T22:13:32.000Z, reported later)";
    assert!(text.contains(past), "{text}");
}

#[test]
fn service_exiting_with_0_gets_batch_hint() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    let last_exit = Some(task_exit(ExitReason::Exit(0), world.now, Duration::from_secs(1)));
    let until = world.now.plus(Duration::from_secs(2));
    let between = TaskStatus { last_exit, ..failed(&world, TaskPhase::Backoff(until)) };
    world.report(id, AllocState::Running, vec![between.clone()]);
    let advice = |explanation: &Explanation| {
        let last = explanation.next.last().map(|one| one.text.clone()).unwrap_or_default();
        assert!(
            last.contains("`type: batch`") && last.contains("`minijob run --batch -- CMD`"),
            "{explanation:?}"
        );
    };
    advice(&of_web(&world));
    advice(&of_one(&world, id));
    world.report(id, AllocState::Failed, vec![TaskStatus { phase: TaskPhase::Ended, ..between }]);
    advice(&of_web(&world));
    advice(&of_one(&world, id));
}

#[test]
fn a_job_that_is_scaled_to_0_is_not_called_healthy() {
    let mut world = World::new(1);
    world.put(&job("web", 0));
    assert_eq!(of_web(&world).headline, "web is scaled to 0");
}

#[test]
fn stop_and_restart_show_who_requested_them() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    world.apply(Kind::RestartAlloc { alloc: id });
    let explanation = text(&of_one(&world, id));
    assert!(explanation.contains("past 1 stopping web.0: restart requested by a user"), "{explanation}");
    assert!(
        explanation.contains("present - the servers requested that web.0 stop: restarted"),
        "{explanation}"
    );
    world.stop("web");
    let explanation = text(&of_web(&world));
    assert!(explanation.contains("past 1 job `web` was stopped by server"), "{explanation}");
    assert!(
        explanation.ends_with("next - the job is stopped; start it with `minijob start web`"),
        "{explanation}"
    );
}

#[test]
fn explanation_of_large_job_is_bounded() {
    let mut world = World::new(1);
    let mut large = job("web", 30);
    large.groups.values_mut().for_each(|group| group.ports.clear());
    world.put(&large);
    for index in 0..30 {
        world.place("web", index, 1);
    }
    let explanation = of_web(&world);
    assert_eq!(explanation.present.len(), 1 + MAX_ALLOCS_EXPLAINED + 1);
    assert_eq!(
        explanation.present.last().map(|one| one.text.as_str()),
        Some("and 20 more; `minijob status web` lists them")
    );
}

#[test]
fn old_crash_keeps_its_version_after_in_place_updates() {
    let mut world = World::new(1);
    world.put(&job("web", 1));
    let id = world.place("web", 0, 1);
    world.healthy(id);
    let last_exit = Some(task_exit(ExitReason::Exit(7), world.now, Duration::from_secs(1)));
    world.report(id, AllocState::Running, vec![TaskStatus { last_exit, ..running("web", world.now) }]);
    world.put(&job("web", 2));
    world.put(&job("web", 3));
    world.state.allocs.get_mut(id).expect("the allocation").version = proto::ids::JobVersion(2);
    let shown = text(&of_web(&world));
    assert!(shown.contains("ended: exit code 7 (v1)"), "{shown}");
}
