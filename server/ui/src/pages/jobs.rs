//! The list of jobs, with search, filters and paging.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use askama::Template;
use proto::links;
use proto::model::Health;
use proto::text::count;
use proto::view::{JobList, JobSummary, UptimeView};

use crate::components::{Badge, Empty, Prose, Time, UptimeBar, job_name, url};
use crate::layout::{Page, Section};
use crate::viewer::Viewer;

const PER_PAGE: usize = 50;
const ORDERS: [(&str, &str); 4] =
    [("", "health"), ("name", "name"), ("copies", "copies"), ("down", "latest failure")];

/// The query parameters. An empty one matches every job.
#[derive(Clone, Copy, Debug, Default)]
pub struct Filter<'a> {
    /// Text in the job's name or message, in any case.
    pub search: &'a str,
    pub health: &'a str,
    pub namespace: &'a str,
    /// A value of `ORDERS`.
    pub sort: &'a str,
    /// Counts from 1. A page that does not exist selects the nearest one.
    pub page: usize,
}

impl Filter<'_> {
    fn matches(&self, job: &JobSummary) -> bool {
        let search = self.search.trim().to_lowercase();
        let texts = [&job_name(&job.namespace, &job.name), &job.message];
        (self.health.is_empty() || Badge::health(&job.health).label == self.health)
            && (self.namespace.is_empty() || job.namespace == self.namespace)
            && texts.iter().any(|text| text.to_lowercase().contains(&search))
    }
}

#[derive(Debug, Template)]
#[template(path = "pages/jobs.html")]
pub struct Jobs<'a> {
    viewer: Viewer,
    all: &'a JobList,
    filter: Filter<'a>,
    matching: usize,
    rows: Vec<(&'a JobSummary, Option<UptimeView>)>,
}

impl<'a> Jobs<'a> {
    /// Calls `uptime` only for the jobs of the selected page.
    pub fn new(
        viewer: Viewer,
        all: &'a JobList,
        mut filter: Filter<'a>,
        uptime: impl Fn(&JobSummary) -> Option<UptimeView>,
    ) -> Self {
        let mut matching: Vec<_> = all.items.iter().filter(|job| filter.matches(job)).collect();
        match filter.sort {
            "name" => matching.sort_by_key(|job| (&job.name, &job.namespace)),
            "copies" => matching.sort_by_key(|job| Reverse(job.desired)),
            "down" => matching.sort_by_key(|job| Reverse(job.down_since)),
            _ => {}
        }
        filter.page = filter.page.min(matching.len().div_ceil(PER_PAGE)).max(1);
        let rows = matching.iter().skip((filter.page - 1) * PER_PAGE).take(PER_PAGE);
        let rows = rows.map(|job| (*job, uptime(job))).collect();
        Self { viewer, all, filter, matching: matching.len(), rows }
    }

    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Jobs, "Jobs", self)
    }

    fn namespaces(&self) -> BTreeSet<&str> {
        let used = self.all.items.iter().map(|job| job.namespace.as_str());
        used.chain([self.filter.namespace]).filter(|name| !name.is_empty()).collect()
    }

    fn pages(&self) -> usize {
        self.matching.div_ceil(PER_PAGE)
    }

    /// Returns the URL of the page at this distance, if it exists.
    fn neighbor(&self, distance: isize) -> Option<String> {
        let Filter { search, health, namespace, sort, page } = self.filter;
        let page =
            page.checked_add_signed(distance).filter(|page| (1..=self.pages()).contains(page))?.to_string();
        let query =
            [("q", search), ("health", health), ("namespace", namespace), ("sort", sort), ("page", &page)];
        Some(url(links::JOBS, &query))
    }
}

/// Returns the uptime of the longest period that has data.
fn overall(uptime: &UptimeView) -> Option<f64> {
    ["90d", "7d", "1d", "1h"].into_iter().find_map(|period| uptime.healthy_percent.get(period).copied())
}

#[cfg(test)]
mod tests {
    use proto::ids::{JobVersion, Revision};
    use proto::model::JobType;

    use super::*;

    fn job(number: usize) -> JobSummary {
        JobSummary {
            updated: None,
            namespace: if number < 110 { "default" } else { "shop" }.into(),
            name: format!("job-{number}"),
            kind: JobType::Service,
            version: JobVersion(1),
            health: if number < 3 { Health::Failing } else { Health::Healthy },
            desired: 1,
            running: 1,
            healthy: 1,
            down_since: None,
            message: if number == 1 { "Out of memory" } else { "" }.into(),
            next_at: None,
            origin: None,
            runs: None,
        }
    }

    #[test]
    fn filters_combine_and_paging_keeps_them() {
        let items = (0..120).map(job).collect();
        let all = JobList { items, next: None, revision: Revision(1), warnings: Vec::new() };
        let list = |search, health, namespace, page| {
            Jobs::new(Viewer::default(), &all, Filter { search, health, namespace, sort: "", page }, |_| None)
        };
        assert_eq!(list("", "", "", 0).rows.len(), 50);
        assert_eq!(list(" out OF", "failing", "", 0).matching, 1);
        assert_eq!((list("shop/", "", "", 0).matching, list("", "failing", "shop", 0).matching), (10, 0));
        let last = list("", "healthy", "default", usize::MAX);
        assert_eq!((last.rows.len(), last.neighbor(1)), (7, None));
        assert_eq!(last.neighbor(-1).as_deref(), Some("/ui/jobs?health=healthy&namespace=default&page=2"));
    }
}
