//! Asks the servers what a submission would change.

use proto::api::EncodedJob;
use proto::api::jobs::PlanJob;
use proto::error::{Error, Kind};
use proto::model::Job;
use proto::view::Plan;

use super::images::ImageUpdates;
use crate::api_client::Servers;

pub(super) async fn fetch_plan(servers: &Servers, job: &Job, images: &ImageUpdates) -> Result<Plan, Error> {
    let request = PlanJob {
        job: EncodedJob(job.clone()),
        images: images.of(&job.key),
        namespaces: images.namespaces(),
    };
    servers.send(&request).await
}

/// Plans `job`. If it is refused, the error also lists the refusals of the other `jobs`, so that the user
/// sees all problems, such as missing secrets, at once.
pub async fn plan_one_of(
    servers: &Servers,
    job: &Job,
    jobs: &[Job],
    images: &ImageUpdates,
) -> Result<Plan, Error> {
    let is_refusal = |error: &Error| matches!(error.kind, Kind::Refused | Kind::NameTaken);
    let mut error = match fetch_plan(servers, job, images).await {
        Err(error) if is_refusal(&error) => error,
        result => return result,
    };

    for other in jobs.iter().filter(|other| other.key != job.key) {
        match fetch_plan(servers, other, images).await {
            Ok(_) => {}
            Err(refusal) if is_refusal(&refusal) => {
                error.details.push(format!("{}: {}", other.key, refusal.message))
            }
            // The other refusals are optional details, so this error must not replace the first refusal.
            Err(_) => break,
        }
    }
    Err(error)
}
