//! The source of the usage history of a job, an allocation, a node or a route.

use std::time::Duration;

use futures::StreamExt as _;
use proto::api::DurationParam;
use proto::api::ingress::GetIngress;
use proto::api::jobs::GetUsage;
use proto::api::streams::Events;
use proto::error::Error;
use proto::ids::JobKey;
use proto::view::UsageView;
use serde::Deserialize;
use tokio::time::Instant;
use ui::Page;
use ui::pages::alloc::AllocHeader;
use ui::pages::usage::{self, Subject, TimeRange};

use super::{Source, job, viewer};
use crate::api::handlers::{self, Call};

/// A page asks the agents this often in one step of its charts, however often the state changes.
const QUERIES_PER_STEP: u32 = 10;

/// The shortest period of a chart.
const MIN_STEPS: u32 = 5;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(in crate::api) struct Usage {
    /// Without a namespace, `name` is a node.
    namespace: String,
    name: String,
    id: String,
    route: String,
    range: String,
    only: String,
    /// The age of the job or the allocation, to which the default range is cut.
    #[serde(skip)]
    age: Option<Duration>,
    #[serde(skip)]
    cached: Option<(Instant, UsageView)>,
}

impl Usage {
    fn range(&self) -> TimeRange {
        TimeRange::named_or_fitting(&self.range, self.age)
    }

    async fn subject(&self, call: Call<'_>) -> Result<Subject, Error> {
        if !self.id.is_empty() {
            let alloc = handlers::alloc_status(call, "", &self.id)?;
            let header = AllocHeader { viewer: viewer(call.caller), alloc, tab: "Usage" };
            return Ok(Subject::Alloc(Box::new(header)));
        }

        if self.name.is_empty() {
            let routes = call.run(GetIngress::default()).await?.routes;
            let route = routes.into_iter().find(|route| route.name == self.route);
            let route = route.ok_or_else(|| Error::not_found("route not found"))?;
            return Ok(Subject::Route(Box::new(route)));
        }
        if self.namespace.is_empty() {
            return Ok(Subject::Node(self.name.clone()));
        }

        Ok(Subject::Job(Box::new(job::header(call, &self.namespace, &self.name, "Usage")?)))
    }
}

impl Source for Usage {
    fn refresh(&self) -> Duration {
        self.range().step / QUERIES_PER_STEP
    }

    async fn render(&mut self, call: Call<'_>) -> Result<Page, Error> {
        let subject = self.subject(call).await?;
        let (namespace, job) = subject.job();
        let created_at = match &subject {
            Subject::Job(header) => Some(header.job.created_at),
            Subject::Alloc(header) => Some(header.alloc.created_at),
            Subject::Node(_) | Subject::Route(_) => None,
        };
        self.age = created_at.filter(|_| self.range.is_empty()).map(|at| call.cluster.now().since(at));

        let range = self.range();
        let length = self
            .age
            .map_or(range.length, |age| (age + range.step).clamp(range.step * MIN_STEPS, range.length));
        let since = Some(DurationParam(length));

        let request = GetUsage {
            namespace: namespace.to_owned(),
            job: job.to_owned(),
            node: subject.node().to_owned(),
            route: self.route.clone(),
            since,
            until: None,
            step: Some(DurationParam(range.step)),
            by_copy: matches!(subject, Subject::Alloc(_)),
        };
        let cached = match self.cached.take().filter(|(at, _)| at.elapsed() < self.refresh()) {
            Some(cached) => cached,
            None => (Instant::now(), call.run(request).await?),
        };
        let (_, view) = self.cached.insert(cached);

        if let Subject::Alloc(header) = &subject {
            // The node may run other copies of the job too.
            let slot = JobKey::new(namespace, &header.alloc.name).to_string();
            view.series.retain(|series| series.name == slot || series.name.starts_with(&format!("{slot}/")));
        }

        let name = if job.is_empty() { subject.node() } else { job };
        let query =
            Events { namespace: namespace.to_owned(), subject: name.to_owned(), since, ..Events::default() };
        let events = handlers::events(call, query)?.map(|list| list.items).concat().await;

        Ok(usage::Usage { subject, view, events, range: range.name, only: &self.only }.page())
    }
}
