//! The search in the stored logs, with the explanation of a past time, and the page that finds an object by its name.

use askama::Template;
use proto::ids::AllocId;
use proto::links;
use proto::time::Timestamp;
use proto::view::{Explanation, JobList, NodeList, RouteView, SecretList};

use crate::components::{Badge, Empty, Output, Prose, Time, job_name, url};
use crate::layout::{Page, Section};

pub const LINES_SHOWN: usize = 300;
const NAMES_SHOWN: usize = 30;

#[derive(Debug)]
pub struct LogLine {
    pub time: Timestamp,
    /// The number of earlier lines with the same time.
    pub rank: usize,
    /// The line is only shown because a neighbor matches.
    pub is_context: bool,
    pub alloc: AllocId,
    pub source: String,
    pub stderr: bool,
    /// Without escape sequences.
    pub text: String,
}

#[derive(Debug, Default, Template)]
#[template(path = "pages/search.html")]
pub struct LogSearch<'a> {
    /// An empty filter matches everything.
    pub namespace: &'a str,
    pub job: &'a str,
    pub node: &'a str,
    pub pattern: &'a str,
    pub is_regex: bool,
    pub is_latest: bool,
    /// The time and the rank of the next page's first line.
    pub next: Option<(Timestamp, usize)>,
    /// The time that the user has selected in a chart.
    pub at: Option<Timestamp>,
    pub why: Option<Explanation>,
    pub lines: Vec<LogLine>,
    pub notices: Vec<String>,
}

impl LogSearch<'_> {
    /// The page has no live updates, because each would search again.
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Logs, "Logs", self).without_updates()
    }

    const fn filters(&self) -> [(&str, &str); 3] {
        [("namespace", self.namespace), ("job", self.job), ("node", self.node)]
    }

    fn link(&self, position: &[(&str, &str)]) -> String {
        let search = [("q", self.pattern), ("regex", if self.is_regex { "true" } else { "" })];
        url(links::LOGS, &[&self.filters()[..], &search, position].concat())
    }

    /// Returns the index of the line that the page scrolls to.
    fn selected(&self) -> Option<usize> {
        self.lines.iter().rposition(|line| Some(line.time) <= self.at)
    }

    /// Returns the links to the neighboring lines.
    fn paging(&self) -> Vec<(&'static str, String)> {
        let link =
            |time: Timestamp, skip: i64| self.link(&[("at", &time.to_string()), ("skip", &skip.to_string())]);
        let earlier = self
            .lines
            .first()
            .map(|line| ("Earlier", link(line.time, line.rank as i64 - LINES_SHOWN as i64)));
        let later = self.next.map(|(time, rank)| ("Later", link(time, rank as i64)));
        let latest = (!self.is_latest).then(|| ("Latest", self.link(&[])));
        [earlier, later, latest].into_iter().flatten().collect()
    }
}

#[derive(Debug, Template)]
#[template(path = "pages/find.html")]
pub struct Find<'a> {
    pub query: &'a str,
    pub jobs: JobList,
    pub nodes: NodeList,
    pub routes: Vec<RouteView>,
    pub secrets: SecretList,
    /// The allocation that the query names.
    pub alloc: Option<AllocId>,
}

impl Find<'_> {
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(None, "Go to", self)
    }

    /// Returns the name, the kind, the URL and the state of each match, best first.
    fn results(&self) -> Vec<(String, &'static str, String, Option<Badge>)> {
        let jobs = self.jobs.items.iter().map(|it| {
            let name = job_name(&it.namespace, &it.name);
            (name, "job", links::job(&it.namespace, &it.name), Some(Badge::health(&it.health)))
        });
        let nodes = self.nodes.items.iter();
        let nodes = nodes.map(|it| (it.name.clone(), "node", links::node(&it.name), Some(Badge::node(it))));
        let route_url = |name: &str| url(links::ROUTE, &[("route", name)]);
        let routes = self.routes.iter().map(|it| (it.name.clone(), "route", route_url(&it.name), None));
        let secrets = self.secrets.items.iter().map(|it| {
            (job_name(&it.namespace, &it.name), "secret", format!("{}/secrets", links::CLUSTER), None)
        });
        let query = self.query.trim().to_lowercase();
        let all = jobs.chain(nodes).chain(routes).chain(secrets);
        let mut found: Vec<_> = all.filter(|(name, ..)| name.to_lowercase().contains(&query)).collect();
        found.sort_by_cached_key(|(name, ..)| (!name.starts_with(&query), name.clone()));
        found.truncate(NAMES_SHOWN);
        found.extend(self.alloc.map(|id| (id.to_string(), "allocation", links::alloc(id), None)));
        found
    }
}
