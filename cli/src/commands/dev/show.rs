//! The output of `minijob dev`: its address, job progress, and then task logs and warnings.

use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use proto::api::ingress::ConfigureIngress;
use proto::api::streams::{Events, Logs};
use proto::ids::{JobKey, Revision};
use proto::model::{Job, Liveness, Severity};

use crate::api_client::{Servers, read};
use crate::commands::run::OnExisting;
use crate::commands::{events, logs, run, ui};
use crate::config::docker_socket::DockerSocket;
use crate::exit::Failure;
use crate::global::Global;
use crate::output::merge::Merger;
use crate::output::{Out, Progress, Stderr, Tone};

/// How long `dev` waits for its node to register before it submits its jobs anyway.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for listing the jobs at shutdown.
const SHUTDOWN_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The name of the only node.
pub(super) const NODE: &str = "dev";
/// The default listen address, which is also the default address of the commands.
pub(super) const LISTEN: &str = "127.0.0.1:4650";

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) token: String,
}

/// Submits the jobs, then prints logs and events until the future is dropped. A failed job is reported and
/// left in place for inspection.
pub(super) async fn run_and_follow(
    endpoint: &Endpoint,
    jobs: &[Job],
    images: &run::ImageUpdates,
    docker: &DockerSocket,
    progress: &mut Progress,
    global: &Global,
) -> Result<(), Failure> {
    let Endpoint { url, token } = endpoint;
    let servers = Servers::with_token(url, token, None)?;
    let stderr = Stderr::new(global);
    servers.send(&ConfigureIngress { localhost: Some(true), ..ConfigureIngress::default() }).await?;
    let text = format!("minijob dev is listening on {url}; press Ctrl-C to stop the cluster and its tasks");
    progress.toned(Tone::Strong, text);
    let reported = run_all(&servers, jobs, images, docker, progress).await?;
    match ui::login_link(&servers, None).await {
        Ok(link) => progress.text(&format!("web UI: {}", link.url)),
        Err(error) => stderr.error(&error),
    }
    next_steps(url, jobs, progress);
    let mut outputs: FuturesUnordered<_> =
        jobs.iter().map(|job| follow_logs(&servers, job, global, stderr)).collect();
    let events = show_events(&servers, reported, global, stderr);
    tokio::pin!(events);
    loop {
        tokio::select! {
            ended = &mut events => return ended,
            Some(ended) = outputs.next() => ended?,
        }
    }
}

/// Returns the shutdown notice, which names the running jobs if they can be listed quickly.
pub(super) async fn shutdown_notice(endpoint: &Endpoint) -> String {
    let query = async {
        let servers = Servers::with_token(&endpoint.url, &endpoint.token, None)?;
        read::jobs(&servers, "").await
    };
    let listed = tokio::time::timeout(SHUTDOWN_QUERY_TIMEOUT, query).await;
    let Ok(Ok(jobs)) = listed else { return "stopping everything".to_owned() };
    let running = jobs.view.items.iter().filter(|job| job.running > 0);
    stopping_text(&running.map(|job| job.name.as_str()).collect::<Vec<_>>())
}

fn stopping_text(jobs: &[&str]) -> String {
    const MAX_NAMES: usize = 8;
    let more = if jobs.len() > MAX_NAMES { ", ..." } else { "" };
    let names = jobs.iter().take(MAX_NAMES).copied().collect::<Vec<_>>().join(", ");
    match jobs.len() {
        0 => "stopping everything".to_owned(),
        1 => format!("stopping 1 job: {names}"),
        count => format!("stopping {count} jobs: {names}{more}"),
    }
}

/// Submits and follows the jobs. Returns the latest revision that has been reported.
async fn run_all(
    servers: &Servers,
    jobs: &[Job],
    images: &run::ImageUpdates,
    docker: &DockerSocket,
    progress: &mut Progress,
) -> Result<Revision, Failure> {
    if !jobs.is_empty() && tokio::time::timeout(NODE_TIMEOUT, wait_for_node(servers)).await.is_err() {
        progress.stderr.notice("the node is not up yet; submitting the jobs anyway");
    }

    // The cluster of `dev` belongs to the files on its command line.
    let mut jobs = jobs.to_vec();
    for origin in jobs.iter_mut().filter_map(|job| job.origin.as_mut()) {
        origin.claim.replace = true;
    }

    run::build_images(&mut jobs, run::Purpose::Deploy, docker, servers, progress).await?;
    let submitted =
        run::submit(servers, &jobs, images, OnExisting::Update, "minijob dev", pending(), progress).await?;
    let mut reported = Revision(0);
    for report in run::watch(servers, &submitted, run::FollowOptions::default(), progress).await? {
        report.print_success(progress);
        if let Some(error) = report.error() {
            progress.stderr.error(&error);
        }
        reported = reported.max(report.last.map_or(Revision(0), |status| status.revision));
    }
    Ok(reported)
}

/// Waits until the node is up, so that jobs do not first report that there are no nodes. Returns early on an
/// error, which the submission then reports.
async fn wait_for_node(servers: &Servers) {
    let mut after = None;
    while let Ok(nodes) = read::nodes(servers, after).await {
        if nodes.view.items.iter().any(|node| node.name == NODE && node.liveness == Liveness::Up) {
            return;
        }
        after = Some(nodes.view.revision);
    }
}

/// Prints the commands to try in a second terminal, which finds this cluster automatically unless environment
/// variables select another.
fn next_steps(url: &str, jobs: &[Job], progress: &mut Progress) {
    let usual = url == format!("http://{LISTEN}");
    let addr = if usual { String::new() } else { format!(" --addr {url}") };
    progress.text("next, in another terminal:");
    match jobs.first() {
        Some(job) => {
            progress.text(&format!("  minijob status {}{addr}", job.key));
            progress.text(&format!("  minijob logs -f {}{addr}", job.key));
        }
        None => {
            progress.text(&format!("  minijob run FILE{addr}"));
            progress.text(&format!("  minijob status{addr}"));
        }
    }
    progress.text(&format!("  minijob ui{addr}  # the link above works once; this opens a new one"));
}

/// Follows events and prints the warnings and critical ones. With `--json`, prints all events.
async fn show_events(
    servers: &Servers,
    after: Revision,
    global: &Global,
    stderr: Stderr,
) -> Result<(), Failure> {
    let mut out = Out::new(global);
    let request = Events { follow: true, after, ..Events::default() };
    events::follow(servers, request, stderr, |event| {
        if out.json {
            return out.write_json(event);
        }
        if event.severity < Severity::Warning {
            return Ok(());
        }
        let (tone, word) = (events::tone(event.severity), event.severity.as_str());
        out.toned(tone, &format!("{word}: {}: {}", events::subject(event), event.message))
    })
    .await
}

async fn follow_logs(servers: &Servers, job: &Job, global: &Global, stderr: Stderr) -> Result<(), Failure> {
    let mut out = Out::new(global);
    let JobKey { namespace, name } = job.key.clone();
    let request = Logs { namespace, name, follow: true, ..Logs::default() };
    let merger = Merger::new(&job.key.name, true, out.paint);
    match logs::stream(servers, request, merger, &mut out, stderr).await {
        // A purged job or unreadable logs must not stop the cluster.
        Err(Failure::Rejected(error)) => {
            stderr.notice(&format!("{}: stopped following logs: {}", job.key, error.message));
            Ok(())
        }
        result => result.map(|_| ()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shutdown_notice_names_running_jobs() {
        assert_eq!(stopping_text(&[]), "stopping everything");
        assert_eq!(stopping_text(&["web"]), "stopping 1 job: web");
        assert_eq!(stopping_text(&["db", "web"]), "stopping 2 jobs: db, web");
        assert!(stopping_text(&["a"; 9]).ends_with("a, ..."));
    }
}
