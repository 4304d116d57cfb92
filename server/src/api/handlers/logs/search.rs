//! Sends a search to every node, and merges the matches by time. The nodes select the allocations, because they keep
//! logs of allocations that the servers have already removed.

use std::collections::{BTreeSet, VecDeque};

use futures::future::join_all;
use proto::api::streams::Logs;
use proto::error::Error;
use proto::ids::NodeId;
use proto::search::{LogSearch, MAX_TAIL_LINES, Tail};
use proto::time::{Timestamp, millis};
use proto::wire::v1;
use server_core::state::State;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_stream::wrappers::ReceiverStream;

use super::batch::Batcher;
use super::{LOG_PIECES_QUEUED, Lines, LogChunk, notice_chunk, require_leader, runs, select};
use crate::api::handlers::resolve::{self, Target};
use crate::api::handlers::{Call, Caller};
use crate::sessions::Hub;

/// Starts a search, which ends when the stream is dropped. `base` has the options that only the web UI uses.
pub fn start(call: Call<'_>, query: &Logs, base: LogSearch) -> Result<ReceiverStream<LogChunk>, Error> {
    let Call { context, caller, .. } = call;
    let state = context.cluster.snapshot();
    let search = to_search(&state, caller, query, base)?;
    check(query, &search)?;
    require_leader(&context.cluster, "log searches")?;
    let hosts: BTreeSet<NodeId> =
        search.jobs.iter().flat_map(|job| state.allocs_of(job)).map(|it| it.node).collect();
    let inputs = resolve::node_or_all(&state, &query.node)?.into_iter().map(|(id, name)| Input {
        id,
        name,
        has_allocs: hosts.contains(&id),
        messages: None,
        matches: VecDeque::new(),
    });
    let request = v1::OpenLogs {
        search: Some(proto::encoding::encode(&search).into()),
        requester: Some(caller.requester()),
        ..v1::OpenLogs::default()
    };
    let (sender, chunks) = mpsc::channel(LOG_PIECES_QUEUED);
    let (hub, mut inputs, query) = (context.hub.clone(), Vec::from_iter(inputs), query.clone());
    tokio::spawn(async move {
        let run = async {
            join_all(inputs.iter_mut().map(|input| input.open(&hub, request.clone(), &sender))).await;
            merge(&mut inputs, &query, &sender).await;
        };
        tokio::select! {
            () = sender.closed() => {}
            () = run => {}
        }
    });
    Ok(ReceiverStream::new(chunks))
}

fn to_search(state: &State, caller: &Caller, query: &Logs, base: LogSearch) -> Result<LogSearch, Error> {
    let (name, group) =
        query.name.split_once('/').map_or((&*query.name, None), |(job, group)| (job, Some(group)));
    let mut search = LogSearch {
        group: group.map(str::to_owned),
        run: query.run,
        task: Some(query.task.clone()).filter(|task| !task.is_empty()),
        stderr: (query.stdout != query.stderr).then_some(query.stderr),
        pattern: query.grep.clone().unwrap_or_default(),
        since_ms: query.since.map(|age| millis(age.0)),
        until_ms: query.until.map(|age| millis(age.0)),
        tail: query.tail,
        ..base
    };
    let is_listed = caller.listed(&query.namespace)?;
    if name == Logs::ALL_JOBS {
        search.jobs = state.jobs.keys().filter(|key| is_listed(key)).cloned().collect();
        return Ok(search);
    }
    let target = resolve::target(state, caller, &query.namespace, name)?;
    select::check_task(state, &target, &query.task)?;
    runs::RunSelector::new(state, &target, query)?;
    Ok(match target {
        Target::Job(job) => LogSearch { jobs: [job].into(), ..search },
        Target::Slot(job, group, index) => {
            LogSearch { jobs: [job].into(), group: Some(group), index: Some(index), ..search }
        }
        Target::Alloc(id) => {
            let jobs = state.allocs.get(id).map(|alloc| alloc.job.as_ref().clone()).into_iter().collect();
            LogSearch { jobs, alloc: Some(id), ..search }
        }
    })
}

fn check(query: &Logs, search: &LogSearch) -> Result<(), Error> {
    let invalid = |message: &str, hint: &str| Err(Error::invalid(message).hint(hint));
    if let Err(reason) = search.regex() {
        let hint = "write a regular expression as for `grep -E`, with a backslash before a literal `(`, `[`, `*` or `?`";
        return invalid(&format!("cannot use the pattern `{:.100}`: {reason}", search.pattern), hint);
    }
    if query.follow {
        return invalid(
            "a search cannot follow new output",
            "filter it with `minijob logs -f JOB | grep PATTERN`",
        );
    }
    if search.since_ms.zip(search.until_ms).is_some_and(|(since, until)| since <= until) {
        return invalid("the range ends before it starts", "`since` must be earlier than `until`");
    }
    if search.tail > Some(MAX_TAIL_LINES) {
        return invalid(
            &format!("the tail of a search has at most {MAX_TAIL_LINES} lines"),
            "omit it to get all matches",
        );
    }
    Ok(())
}

async fn merge(inputs: &mut [Input], query: &Logs, sender: &Sender<LogChunk>) {
    let (mut batcher, mut tail) = (Batcher::new(sender.clone(), query.timestamps), query.tail.map(Tail::new));
    while let Some(input) =
        inputs.iter_mut().filter(|it| !it.matches.is_empty()).min_by_key(|it| it.matches[0].at_ms)
    {
        let LogChunk { alloc_id, job, group, index, task, stderr, data, at_ms, .. } =
            input.matches.pop_front().unwrap_or_default();
        let node = input.name.clone();
        let origin = LogChunk { alloc_id, job, group, index, task, node, ..LogChunk::default() };
        let line = Lines { stderr, time: at_ms.map(Timestamp), data };
        match &mut tail {
            Some(tail) => tail.push(line.data.len(), (origin, line)),
            None => batcher.push(&origin, line).await,
        }
        if input.matches.is_empty() {
            batcher.flush().await;
            input.fill(sender).await;
        }
    }
    for (origin, line) in tail.map(|tail| Vec::from_iter(tail.into_lines())).unwrap_or_default() {
        batcher.push(&origin, line).await;
    }
    batcher.flush().await;
}

/// The matches of one node.
struct Input {
    id: NodeId,
    name: String,
    /// Whether the servers know an allocation of the selected jobs on the node. Only then is its failure an error.
    has_allocs: bool,
    messages: Option<Receiver<v1::LogsUp>>,
    matches: VecDeque<LogChunk>,
}

impl Input {
    async fn open(&mut self, hub: &Hub, request: v1::OpenLogs, sender: &Sender<LogChunk>) {
        match hub.open_logs(self.id, request).await {
            Ok(messages) => self.messages = Some(messages),
            Err(error) => self.report(&error.message, sender).await,
        }
        self.fill(sender).await;
    }

    /// Waits until there is a match, or the node has no more.
    async fn fill(&mut self, sender: &Sender<LogChunk>) {
        while let Some(messages) = self.messages.as_mut().filter(|_| self.matches.is_empty()) {
            match messages.recv().await {
                Some(message) if message.error.is_empty() => self.matches = message.matches.into(),
                Some(message) => self.report(&message.error, sender).await,
                None => self.messages = None,
            }
        }
    }

    async fn report(&self, reason: &str, sender: &Sender<LogChunk>) {
        let notice = format!("matches from node {} may be missing: {reason}", self.name);
        sender.send(notice_chunk(notice, self.has_allocs)).await.ok();
    }
}
