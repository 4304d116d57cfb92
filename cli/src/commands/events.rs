//! `minijob events`: lists or follows events.

use proto::api::grpc::encode;
use proto::api::streams::Events;
use proto::ids::Revision;
use proto::model::{Event, EventKind, Severity};
use proto::time::now;
use proto::view::EventList;

use crate::api_client::read::parse_document;
use crate::api_client::{self, Servers, is_transient, pause_for_outage, with_servers};
use crate::commands::since::Since;
use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{Out, Stderr, Tone, wrap_after};

const EXAMPLES: &str = "\
Examples:
  minijob events --limit 20                   Show the last 20 events
  minijob events -f web                       Follow the events of a job
  minijob events --severity warning           Show warnings and critical events
  minijob events --kind node_lost --since 7d  Show nodes lost in the last week

--json prints one JSON document, or one per event with --follow.";

/// Width of the subject column. It is fixed because events are printed as they arrive, and a longer subject
/// shifts its message.
const SUBJECT_WIDTH: usize = 24;

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Only show events of this job or node
    #[arg(value_name = "JOB or NODE")]
    pub subject: Option<String>,
    /// Follow new events
    #[arg(short, long)]
    pub follow: bool,
    /// Minimum severity to show
    #[arg(long, value_parser = Severity::ALL.map(Severity::as_str))]
    pub severity: Option<String>,
    /// Only show these comma-separated event kinds, such as task_exited or node_lost
    #[arg(long = "kind", value_name = "KIND", value_delimiter = ',', hide_possible_values = true)]
    #[arg(value_parser = EventKind::ALL.map(EventKind::as_str))]
    pub kinds: Vec<String>,
    /// Show events since a duration ago (10m, 2d) or a timestamp (2026-11-21T09:30:00Z)
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub since: Option<Since>,
    /// Only show the last N events
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: Option<u32>,
}

/// # Errors
/// Fails if the server rejects the request or, without `--follow`, if the connection is lost.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut out = Out::new(global);
    let (namespace, subject) = global.filter(args.subject.as_deref());
    let mut request = Events {
        namespace: namespace.to_owned(),
        subject: subject.to_owned(),
        follow: args.follow,
        after: Revision(0),
        limit: args.limit.map(|limit| limit as usize),
        severity: args.severity.clone().unwrap_or_default(),
        kinds: args.kinds.join(","),
        since: args.since.map(|since| since.age(now())),
    };
    with_servers(global, async |servers| {
        // The name of a node can have the same form as that of a group.
        if let Some(text) = &args.subject
            && let Some((job, _)) = super::target::split_group(subject)
            && super::target::find_with_service(&servers, global, text).await.is_ok()
        {
            request.subject = job.to_owned();
        }

        if args.follow {
            return follow(&servers, request, Stderr::new(global), |event| show(&mut out, event)).await;
        }
        let mut all =
            EventList { items: Vec::new(), next: None, revision: Revision(0), warnings: Vec::new() };
        stream_once(&servers, &request, |mut list| {
            all.items.append(&mut list.items);
            (all.next, all.revision) = (list.next, list.revision);
            Ok(())
        })
        .await?;
        if out.json {
            return out.write_json(&all);
        }
        all.items.iter().try_for_each(|event| show(&mut out, event))
    })?;
    Ok(Exit::SUCCESS)
}

/// Passes each event to `on_event` exactly once, reconnecting if the connection is lost.
///
/// # Errors
/// Fails if the server rejects the request or `on_event` fails.
pub async fn follow(
    servers: &Servers,
    mut request: Events,
    stderr: Stderr,
    mut on_event: impl FnMut(&Event) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut last = None;
    let mut disconnected = false;
    loop {
        let result = stream_once(servers, &request, |list| {
            disconnected = false;
            for event in &list.items {
                let position = Some((event.revision, event.ordinal));
                if position > last {
                    last = position;
                    on_event(event)?;
                }
            }
            Ok(())
        });
        let error = match result.await {
            Ok(()) => return Ok(()),
            Err(Failure::Rejected(error)) if is_transient(&error) => error,
            Err(failure) => return Err(failure),
        };
        if let Some((revision, _)) = last {
            // The last revision's events may have arrived only in part. Request it again and skip those
            // already shown.
            (request.after, request.limit) = (Revision(revision.0.saturating_sub(1)), None);
        }
        pause_for_outage(&mut disconnected, stderr, &format!("{}; reconnecting", error.message)).await;
    }
}

async fn stream_once(
    servers: &Servers,
    request: &Events,
    mut on_batch: impl FnMut(EventList) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let document = &encode(request)?;
    let call = |client| async move { api_client::streams(client).events(document.clone()).await };
    let mut lists = servers.call(call).await?;
    while let Some(list) = lists.message().await.map_err(|status| api_client::stream_error(&status))? {
        on_batch(parse_document::<EventList>(list)?.view)?;
    }
    Ok(())
}

fn show(out: &mut Out, event: &Event) -> Result<(), Failure> {
    if out.json {
        return out.write_json(event);
    }
    let (tone, word) = (tone(event.severity), event.severity.as_str());
    let prefix = format!("{}  {word:<8}  {:<SUBJECT_WIDTH$}  ", event.time, subject(event));
    let text = wrap_after(&prefix, &event.message, out.width);
    out.toned(tone, &text)
}

#[must_use]
pub const fn tone(severity: Severity) -> Tone {
    match severity {
        Severity::Info => Tone::Plain,
        Severity::Warning => Tone::Warn,
        Severity::Critical => Tone::Bad,
    }
}

/// Returns the most specific name of an event's subject: `web.api.0/server`, `web` or `node n1`. The task is
/// omitted if it has the same name as its group.
#[must_use]
pub fn subject(event: &Event) -> String {
    let subject = &event.subject;
    let Some(job) = subject.job_key() else {
        return match (&subject.node_name, subject.node) {
            (Some(name), _) => format!("node {name}"),
            // The node has been purged.
            (None, Some(id)) => format!("node {id:.8}"),
            (None, None) => "cluster".to_owned(),
        };
    };
    let mut name = job.to_string();
    if let Some(group) = &subject.group {
        name = proto::names::group_name(&name, group);
    }
    if let Some(index) = subject.index {
        name = format!("{name}.{index}");
    }
    match &subject.task {
        Some(task) if subject.group.as_ref() != Some(task) => format!("{name}/{task}"),
        _ => name,
    }
}
