//! The sources of the log search, and of the page that finds an object by its name.

use std::time::Duration;

use futures::StreamExt as _;
use proto::api::ingress::GetIngress;
use proto::api::jobs::{ListJobs, Why};
use proto::api::nodes::ListNodes;
use proto::api::secrets::ListSecrets;
use proto::api::streams::Logs;
use proto::error::{Error, Kind};
use proto::ids::AllocId;
use proto::names::alloc_name;
use proto::text::sanitize;
use proto::time::Timestamp;
use serde::Deserialize;
use ui::Page;
use ui::pages::search::{self, LINES_SHOWN, LogLine};

use super::Source;
use crate::api::handlers::{self, Call};

/// The range that is tried first, because the last matches of a longer one require reading all of it.
const RECENT: Duration = Duration::from_mins(15);
const CONTEXT_LINES: u8 = 2;
const END: Timestamp = Timestamp(u64::MAX);
const LINE_CHARS: usize = 1000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::api) struct LogSearch {
    namespace: String,
    job: String,
    node: String,
    q: String,
    regex: bool,
    at: Option<Timestamp>,
    /// The page starts this many lines after the first one at `at`, because many lines can have the same time.
    skip: Option<i32>,
}

impl Source for LogSearch {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let Self { namespace, job, node, q: pattern, .. } = &*self;
        let at = self.at.filter(|_| self.skip.is_none()).map(|at| at.min(call.cluster.now()));
        let is_latest = self.at.is_none();
        let mut page = search::LogSearch {
            namespace,
            job,
            node,
            pattern,
            is_regex: self.regex,
            at,
            is_latest,
            ..Default::default()
        };

        match self.fill(call, &mut page).await {
            // The form stays, so that the user can correct the pattern.
            Err(error) if error.kind == Kind::Invalid => {
                page.notices = vec![format!("{}; {}", error.message, error.hint)]
            }
            result => result?,
        }

        let target = if job.is_empty() { node } else { job }.clone();
        if at.is_some() && !target.is_empty() {
            page.why = Some(call.run(Why { target, namespace: namespace.clone(), at }).await?);
        }
        Ok(page.page())
    }
}

impl LogSearch {
    async fn fill(&self, call: Call<'_>, page: &mut search::LogSearch<'_>) -> Result<(), Error> {
        let search::LogSearch { lines, notices, .. } = page;
        let (from, skip) = match (self.at, self.skip) {
            (Some(at), Some(skip @ 0..)) => (at, skip.unsigned_abs() as usize),
            (Some(at), Some(skip)) => {
                self.go_back(call, at, LINES_SHOWN.min(skip.unsigned_abs() as usize), notices).await?
            }
            (Some(at), None) => self.go_back(call, at, LINES_SHOWN / 2, notices).await?,
            (None, _) => self.go_back(call, END, LINES_SHOWN, notices).await?,
        };

        let mut skipped = 0..skip;
        let add = |line| {
            lines.extend(skipped.next().is_none().then_some(line));
            lines.len() <= LINES_SHOWN
        };
        self.read(call, (from, END), None, notices, add).await?;

        page.next = page.lines.get(LINES_SHOWN).map(|line| (line.time, line.rank));
        page.lines.truncate(LINES_SHOWN);
        Ok(())
    }

    /// Returns the time and the rank of the line that is `count` lines before `at`, or of the first line.
    async fn go_back(
        &self,
        call: Call<'_>,
        at: Timestamp,
        count: usize,
        notices: &mut Vec<String>,
    ) -> Result<(Timestamp, usize), Error> {
        let recent = Timestamp(at.min(call.cluster.now()).0.saturating_sub(proto::time::millis(RECENT)));
        let mut times = Vec::new();
        for from in [recent, Timestamp(0)] {
            times.clear();
            let add = |line: LogLine| {
                times.push(line.time);
                true
            };
            self.read(call, (from, Timestamp(at.0.saturating_sub(1))), Some(count), notices, add).await?;

            // Merely opening the page must not read all logs of the cluster.
            if times.len() >= count || (self.q.is_empty() && self.skip.is_none()) {
                break;
            }
        }

        let Some(&first) = times.first() else { return Ok((at, 0)) };
        let mut total: usize = 0;
        let count = |_| {
            total += 1;
            true
        };
        self.read(call, (first, first), None, notices, count).await?;
        Ok((first, total.saturating_sub(times.iter().filter(|time| **time == first).count())))
    }

    /// Passes the lines of a range to `take`, until that returns false.
    async fn read(
        &self,
        call: Call<'_>,
        between: (Timestamp, Timestamp),
        tail: Option<usize>,
        notices: &mut Vec<String>,
        mut take: impl FnMut(LogLine) -> bool,
    ) -> Result<(), Error> {
        let pattern =
            format!("(?i){}", if self.regex { self.q.clone() } else { proto::search::escape(self.q.trim()) });
        let query = Logs {
            namespace: self.namespace.clone(),
            name: if self.job.is_empty() { Logs::ALL_JOBS } else { &self.job }.to_owned(),
            node: self.node.clone(),
            grep: Some(pattern.clone()),
            tail: tail.map(|lines| lines as u32),
            timestamps: true,
            ..Logs::default()
        };
        let context = if self.q.is_empty() { 0 } else { CONTEXT_LINES };
        let base =
            proto::search::LogSearch { pattern, between: Some(between), context, ..Default::default() };
        let regex = base.regex();

        let mut chunks = handlers::logs::search::start(call, &query, base)?;
        let mut previous = None;
        while let Some(chunk) = chunks.next().await {
            if !chunk.notice.is_empty() && !notices.contains(&chunk.notice) {
                notices.push(chunk.notice.clone());
            }

            let time = Timestamp(chunk.at_ms.unwrap_or_default());
            let task = if chunk.task == chunk.group { String::new() } else { format!("/{}", chunk.task) };
            // A node starts at an entry of its time index, which can be earlier.
            for text in String::from_utf8_lossy(&chunk.data)
                .lines()
                .filter(|_| (between.0..=between.1).contains(&time))
            {
                let rank = previous.filter(|(at, _)| *at == time).map_or(0, |(_, rank)| rank + 1);
                previous = Some((time, rank));
                let line = LogLine {
                    time,
                    rank,
                    alloc: AllocId(chunk.alloc_id),
                    source: alloc_name(&chunk.job, &chunk.group, chunk.index) + &task,
                    stderr: chunk.stderr,
                    is_context: regex.as_ref().is_ok_and(|regex| !regex.is_match(text.as_bytes())),
                    text: sanitize(text).chars().take(LINE_CHARS).collect(),
                };
                if !take(line) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

#[derive(Deserialize)]
pub(in crate::api) struct Find {
    #[serde(default)]
    q: String,
}

impl Source for Find {
    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let find = search::Find {
            query: &self.q,
            jobs: call.run(ListJobs::default()).await?,
            nodes: call.run(ListNodes::default()).await?,
            routes: call.run(GetIngress::default()).await?.routes,
            secrets: call.run(ListSecrets { namespace: String::new() }).await?,
            alloc: handlers::alloc_status(call, "", self.q.trim()).ok().map(|alloc| alloc.id),
        };
        Ok(find.page())
    }
}
