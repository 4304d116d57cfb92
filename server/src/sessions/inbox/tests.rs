use proto::model::AllocState;

use super::*;

fn status(id: u64, seq: u64) -> AllocStatus {
    AllocStatus::new(AllocId(id), seq, AllocState::Running, vec![])
}

fn batch(ids: &[u64], seq: u64, bytes: usize) -> Vec<(AllocStatus, usize)> {
    ids.iter().map(|id| (status(*id, seq), bytes)).collect()
}

#[test]
fn only_the_latest_report_of_an_allocation_is_kept() {
    let mut pending = PendingReports::default();
    pending.accept(1, batch(&[1, 2], 1, 10)).unwrap();
    pending.accept(2, batch(&[1], 2, 10)).unwrap();
    let (acks, statuses) = pending.next().unwrap();
    assert_eq!(acks, [1, 2]);
    assert_eq!(statuses, [status(1, 2), status(2, 1)]);
    assert!(pending.next().is_none());
}

#[test]
fn batch_is_acknowledged_with_its_last_report() {
    let mut pending = PendingReports::default();
    let third = STATUS_BYTES_MAX / 3;
    pending.accept(1, batch(&[1, 2, 3, 4], 1, third)).unwrap();
    pending.accept(2, vec![]).unwrap();
    let (acks, statuses) = pending.next().unwrap();
    assert_eq!((acks.len(), statuses.len()), (0, 3), "the fourth did not fit");
    let (acks, statuses) = pending.next().unwrap();
    assert_eq!((acks, statuses.len()), (vec![1, 2], 1));
}

#[test]
fn too_many_pending_reports_are_rejected() {
    let mut pending = PendingReports::default();
    let refused = (0..).find(|number| pending.accept(*number, vec![]).is_err());
    assert_eq!(refused, Some(BATCHES_PENDING as u64));
    let mut pending = PendingReports::default();
    let many: Vec<u64> = (0..=STATUSES_PENDING as u64).collect();
    assert!(pending.accept(1, batch(&many, 1, 10)).is_err());
}

#[test]
fn oversized_report_loses_only_its_output() {
    let end = v1::TaskExit {
        reason: Some(proto::wire::status::reason_to_wire(&proto::model::ExitReason::Exit(3))),
        tail: "x".repeat(4096),
        ..Default::default()
    };
    let task = |number: usize| v1::TaskStatus {
        name: format!("t{number}"),
        phase: v1::TaskPhase::Ended.into(),
        last_exit: Some(end.clone()),
        ..Default::default()
    };
    let tasks: Vec<_> = (0..100).map(task).collect();
    let report = v1::AllocStatus {
        replication_role: 0,
        id: 1,
        seq: 2,
        state: v1::AllocState::Failed.into(),
        tasks,
        ports: [("http".to_owned(), 20_000)].into(),
        origin: None,
        data: Default::default(),
    };
    let (status, bytes) = read(report).unwrap();
    assert!(bytes <= STATUS_BYTES_MAX, "{bytes} bytes");
    assert_eq!(status.tasks.len(), 100);
    assert_eq!(status.ports["http"], 20_000);
    let ends = status.tasks.iter().filter_map(|task| task.last_exit.as_ref());
    assert!(ends.clone().all(|end| end.reason == proto::model::ExitReason::Exit(3) && end.tail.is_empty()));
    assert_eq!(ends.count(), 100);
}
