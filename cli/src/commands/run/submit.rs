//! The write: one request per job, the same request id however often it is sent.

use std::collections::BTreeMap;

use proto::error::{Error, Kind};
use proto::ids::{JobKey, JobVersion, Revision};
use proto::model::{Job, JobType};
use proto::view::{Health, Placement, Plan, Written};
use proto::wire::v1;

use crate::api_client::{Servers, read};
use crate::commands::placement::placed;
use crate::commands::written;
use crate::output::{Line, Progress, Tone};

/// A job that the servers have taken.
#[derive(Clone, Debug)]
pub struct Submitted {
    /// Which.
    pub key: JobKey,
    /// Service or batch.
    pub kind: JobType,
    /// What the servers said.
    pub written: Written,
}

/// What a job of that name which is there already means to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Present {
    /// It becomes what is submitted.
    Changes,
    /// It must be at this version; 0: it must not exist.
    At(u64),
    /// It must be the same job: nobody chose the name, so that another is a stranger's.
    Same,
}

/// Submits jobs one after another and tells at once where each was placed, or why not.
///
/// # Errors
/// The first refusal; it says which jobs had been taken before it. Sending the files again is safe: what is there already changes
/// nothing.
pub async fn submit(
    servers: &Servers,
    jobs: &[Job],
    present: Present,
    message: &str,
    progress: &mut Progress,
) -> Result<Vec<Submitted>, Error> {
    let mut submitted: Vec<Submitted> = Vec::new();
    for job in jobs {
        let request = v1::PutJobRequest {
            request_id: written::request_id(),
            job: Some(proto::wire::job::to_wire(job)),
            expected_version: match present {
                Present::Changes => None,
                Present::At(version) => Some(version),
                Present::Same => Some(0),
            },
            message: message.to_owned(),
        };
        let written = match put(servers, request.clone()).await {
            Err(error) if error.kind == Kind::Conflict && present == Present::Same => {
                put_same(servers, job, request).await
            }
            result => result,
        };
        let written = written.map_err(|error| explained(error, job, &submitted, jobs.len()))?;
        let one = Submitted { key: job.key.clone(), kind: job.kind, written };
        let note = if is_over(servers, &one).await { over(&one.key) } else { String::new() };
        tell(&one, &note, progress);
        submitted.push(one);
    }
    Ok(submitted)
}

async fn put(servers: &Servers, request: v1::PutJobRequest) -> Result<Written, Error> {
    let call = |mut client: crate::api_client::Client| {
        let request = request.clone();
        async move { client.put_job(request).await }
    };
    let reply = servers.ask(call).await?;
    let unreadable =
        |cause| Error::new(Kind::Internal, format!("the server's answer is not understood: {cause}"));
    let placement: Option<Placement> = match reply.placement_json.is_empty() {
        true => None,
        false => Some(serde_json::from_slice(&reply.placement_json).map_err(unreadable)?),
    };
    Ok(Written {
        changed: reply.changed,
        version: JobVersion(reply.version),
        revision: Revision(reply.revision),
        placement,
        by_tag: reply.by_tag,
    })
}

/// Submits a job whose name is taken, if it is the one that has it. The version that was compared is the one that is expected.
async fn put_same(servers: &Servers, job: &Job, mut request: v1::PutJobRequest) -> Result<Written, Error> {
    let asked = v1::PlanJobRequest { job: request.job.clone() };
    let call = |mut client: crate::api_client::Client| {
        let asked = asked.clone();
        async move { client.plan_job(asked).await }
    };
    let plan = read::understood::<Plan>(servers.ask(call).await?)?.view;
    if !plan.changes.is_empty() {
        return Err(taken(job));
    }
    // Another request than the one that was refused.
    request.request_id = written::request_id();
    request.expected_version = Some(plan.present.map_or(0, |version| version.0));
    put(servers, request).await
}

fn taken(job: &Job) -> Error {
    let name = &job.key.name;
    Error::new(Kind::Conflict, format!("there is a job `{}` already", job.key)).hint(format!(
        "give this one a name of its own (`--name`), or say `--name {name}` to change that one"
    ))
}

/// Says which job of several was refused, and what became of the others.
fn explained(mut error: Error, job: &Job, before: &[Submitted], all: usize) -> Error {
    if all > 1 {
        error.message = format!("{}: {}", job.key, error.message);
        let names: Vec<String> = before.iter().map(|one| one.key.to_string()).collect();
        error.details.push(match names.len() {
            0 => format!("none of {all} jobs was submitted"),
            some => format!("submitted before it: {} ({some} of {all})", names.join(", ")),
        });
    }
    error
}

/// Returns whether a batch job was complete already, so that nothing will run. Whoever cannot be asked leaves it open.
async fn is_over(servers: &Servers, one: &Submitted) -> bool {
    if one.written.changed || !one.kind.has_an_end() {
        return false;
    }
    let shown = read::job_status(servers, &one.key.namespace, &one.key.name, None).await;
    shown.is_ok_and(|shown| {
        let summary = shown.view.summary;
        summary.version == one.written.version && summary.health == Health::Complete
    })
}

fn over(key: &JobKey) -> String {
    format!("; it is complete and is not run again: `minijob restart {key}` would")
}

fn tell(one: &Submitted, note: &str, progress: &mut Progress) {
    let (key, written) = (&one.key, &one.written);
    let what = if written.changed { "submitted" } else { "nothing changed" };
    progress.text(&format!("{key}: {what}, version {}{note}", written.version));
    by_tag(key, &written.by_tag).iter().for_each(|line| progress.line(line));
    for (group, placement) in written.placement.iter().flat_map(|placement| &placement.groups) {
        for line in placed(&one.key, group, placement) {
            progress.line(&line);
        }
    }
}

/// `web: nginx:1.25 runs by its tag: its registry does not answer`; of several the first says why.
fn by_tag(job: &JobKey, images: &BTreeMap<String, String>) -> Option<Line> {
    let why = images.values().next()?;
    let names: Vec<&str> = images.keys().map(String::as_str).collect();
    let run = if names.len() == 1 { "runs by its tag" } else { "run by their tags" };
    Some(Line::new(Tone::Dim, format!("{job}: {} {run}: {why}", names.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_without_a_digest_are_one_line() {
        let job = JobKey::new("default", "web");
        let said = |images: &[(&str, &str)]| {
            let images = images.iter().map(|(image, why)| ((*image).to_owned(), (*why).to_owned())).collect();
            by_tag(&job, &images).map(|line| line.text)
        };
        assert_eq!(said(&[]), None);
        assert_eq!(said(&[("a:1", "gone")]).as_deref(), Some("web: a:1 runs by its tag: gone"));
        assert_eq!(
            said(&[("a:1", "gone"), ("b", "")]).as_deref(),
            Some("web: a:1, b run by their tags: gone")
        );
    }
}
