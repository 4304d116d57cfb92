//! The commands of periodic and parameterized jobs.

use std::time::Duration;

use proto::model::{AllocState, ExitReason, IfMissed, Overlap, Parameter, Schedule, Times};
use proto::time::Timestamp;
use server_core::controllers::{Controller, ScheduleController};
use server_core::state::Kind;

use crate::{History, batch};

/// Leaves a job with missed, ended and open runs.
pub fn periodic_job(history: &mut History) {
    let mut job = batch("report", 1);
    let times = Times::Every(Duration::from_secs(1));
    job.schedule = Some(Box::new(Schedule { times, overlap: Overlap::Queue, if_missed: IfMissed::RunOnce }));
    job.parameters = Some([("day".to_owned(), Parameter { default: Some("today".into()) })].into());
    let key = job.key.clone();
    history.apply(
        900,
        Kind::PutJob { job: Box::new(job), expected: None, message: String::new(), found: Vec::new() },
    );
    history.now += 3000;
    for kind in ScheduleController.decide(&history.state, Timestamp(history.now)).proposals {
        history.apply_internal(kind);
    }
    let parameters = [("day".to_owned(), "monday".to_owned())].into();
    history.apply(901, Kind::StartRun { key, parameters, idempotency_key: Some("once".into()) });
    history.settle();
    history.report("report", AllocState::Complete, Some(ExitReason::Exit(0)));
    history.settle();
}
