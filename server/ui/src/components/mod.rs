//! The building blocks of pages.
//!
//! Templates escape every value except the types of this module, which escape their own content. No template uses
//! the filter `safe`.

mod action;
mod allocs;
mod badge;
mod chart;
mod diff;
mod history;
mod names;
mod routes;
mod uptime;

use std::fmt;

use askama::Template;
use askama::filters::HtmlSafe;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::text::sanitize;
use proto::time::Timestamp;
use proto::view::DeploymentView;

pub use action::{Action, FieldKind};
pub use allocs::AllocTable;
pub use badge::{Badge, Quorum, Tone};
pub use chart::{Chart, Line};
pub use diff::Diff;
pub use history::{Timeline, Why};
pub use names::NameTable;
pub use routes::RouteTable;
pub use uptime::UptimeBar;

impl HtmlSafe for Html {}
impl HtmlSafe for Action {}
impl HtmlSafe for Badge {}
impl HtmlSafe for Chart<'_> {}
impl HtmlSafe for Time {}
impl HtmlSafe for Meter {}
impl HtmlSafe for Output {}
impl HtmlSafe for Prose {}
impl HtmlSafe for Empty<'_> {}
impl HtmlSafe for Tabs {}
impl HtmlSafe for AllocTable<'_> {}
impl HtmlSafe for NameTable<'_> {}
impl HtmlSafe for RouteTable<'_> {}
impl HtmlSafe for Timeline<'_> {}
impl HtmlSafe for Why<'_> {}
impl HtmlSafe for UptimeBar {}
impl HtmlSafe for Deployment<'_> {}

/// A rendered template, for use in another template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Html(String);

impl Html {
    pub fn render(template: &impl Template) -> Self {
        Self(template.render().expect("no value in a template fails to format"))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Html {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Appends the parameters that have a value to a path, percent-encoded.
pub fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    let present = parameters.iter().filter(|(_, value)| !value.is_empty());
    present.enumerate().fold(path.to_owned(), |url, (index, (name, value))| {
        format!("{url}{}{name}={}", if index == 0 { '?' } else { '&' }, utf8_percent_encode(value, ENCODED))
    })
}

/// Returns the name of a job as users write it: with its namespace, unless that is the default one.
pub fn job_name(namespace: &str, name: &str) -> String {
    if namespace == proto::model::DEFAULT_NAMESPACE { name.to_owned() } else { format!("{namespace}/{name}") }
}

/// A time, which the browser formats and keeps current.
#[derive(Debug, Template)]
#[template(ext = "html", source = r#"<time datetime="{{ at }}" data-format="{{ format }}">{{ at }}</time>"#)]
pub struct Time {
    at: Timestamp,
    format: &'static str,
}

impl Time {
    /// Shows `3m ago` or `in 5s`.
    pub const fn relative(at: &Timestamp) -> Self {
        Self { at: *at, format: "relative" }
    }

    /// Shows when a step is due: `in 5s`, or `(due 3m ago)` if it is overdue.
    pub const fn due(at: &Timestamp) -> Self {
        Self { at: *at, format: "due" }
    }

    /// Shows the day, the hour and the minute.
    pub const fn short(at: Timestamp) -> Self {
        Self { at, format: "short" }
    }

    /// Shows the time that has passed, such as `3m`.
    pub const fn elapsed(at: &Timestamp) -> Self {
        Self { at: *at, format: "elapsed" }
    }

    /// Shows the time in the browser's time zone, with the date unless it is today.
    pub const fn clock(at: &Timestamp) -> Self {
        Self { at: *at, format: "clock" }
    }
}

/// A labeled bar that shows a part of a total.
#[derive(Debug, Template)]
#[template(path = "components/meter.html")]
pub struct Meter {
    label: String,
    text: String,
    percent: u64,
    tone: Tone,
}

impl Meter {
    /// `text` states the amounts, such as `2 of 3 updated`.
    pub fn new(label: &str, value: u64, total: u64, text: String) -> Self {
        let percent = (u128::from(value) * 100 / u128::from(total.max(1))).min(100) as u64;
        Self { label: label.to_owned(), text, percent, tone: Tone::Busy }
    }

    pub fn cpu(label: &str, millis: u64, total: u64) -> Self {
        let cores = |millis: u64| (millis as f64 / 10.0).round() / 100.0;
        Self::new(label, millis, total, format!("{} of {} cores", cores(millis), cores(total))).warn_if_full()
    }

    pub fn memory(label: &str, bytes: u64, total: u64) -> Self {
        let text = format!("{} of {}", proto::text::size(bytes), proto::text::size(total));
        Self::new(label, bytes, total, text).warn_if_full()
    }

    fn warn_if_full(self) -> Self {
        Self { tone: if self.percent >= 90 { Tone::Warn } else { self.tone }, ..self }
    }
}

/// The last lines that a task printed, without escape sequences. Renders nothing if there are none.
#[derive(Debug, Template)]
#[template(
    ext = "html",
    source = r#"{% if !text.is_empty() %}<pre class="output" tabindex="0" aria-label="Last output">{{ text }}</pre>{% endif %}"#
)]
pub struct Output {
    text: String,
}

impl Output {
    pub fn last_lines(tail: &str, max: usize) -> Self {
        let lines: Vec<&str> = tail.trim_end().lines().collect();
        Self { text: sanitize(&lines[lines.len().saturating_sub(max)..].join("\n")) }
    }
}

/// A message from the servers, with the parts in backticks set as code.
#[derive(Debug, Template)]
#[template(
    ext = "html",
    source = "{% for part in text.split('`') %}{% if loop.index % 2 == 0 && !loop.last %}<code>{{ part }}</code>\
              {% else %}{% if loop.index % 2 == 0 %}`{% endif %}{{ part }}{% endif %}{% endfor %}"
)]
pub struct Prose {
    text: String,
}

impl Prose {
    pub fn new(text: &str) -> Self {
        Self { text: sanitize(text) }
    }
}

/// Stands in for a list without items, and tells the user what to do next.
#[derive(Debug, Template)]
#[template(
    ext = "html",
    source = r#"<div class="empty"><strong>{{ title }}</strong><p>{{ Prose::new(advice) }}</p></div>"#
)]
pub struct Empty<'a> {
    title: &'a str,
    advice: &'a str,
}

impl<'a> Empty<'a> {
    pub const fn new(title: &'a str, advice: &'a str) -> Self {
        Self { title, advice }
    }
}

/// Links to the pages about one object.
#[derive(Debug, Template)]
#[template(path = "components/tabs.html")]
pub struct Tabs {
    /// The label and the URL of each page.
    pub items: Vec<(&'static str, String)>,
    /// The label of the page that is shown.
    pub current: &'static str,
}

/// The state of a deployment: its progress per group, or the cause of its failure.
#[derive(Debug, Template)]
#[template(path = "components/deployment.html")]
pub struct Deployment<'a> {
    view: &'a DeploymentView,
}

impl<'a> Deployment<'a> {
    pub const fn new(view: &'a DeploymentView) -> Self {
        Self { view }
    }

    fn progress(&self) -> impl Iterator<Item = Meter> {
        self.view.groups.iter().filter(|_| self.view.status.is_active()).map(|(name, group)| {
            let (done, all, what) = match group.canaries {
                0 => (group.updated, group.desired, "updated"),
                canaries => (group.healthy_canaries, canaries, "canaries healthy"),
            };
            Meter::new(name, done.into(), all.into(), format!("{done} of {all} {what}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_text_stays_text() {
        let hostile = "\u{1b}[31m<script>\u{202e}`\"><b>`x`";
        assert_eq!(Prose::new(hostile).to_string(), "&#60;script&#62;<code>&#34;&#62;&#60;b&#62;</code>x`");
        assert!(
            Output::last_lines(&format!("old\n{hostile}\n"), 1).to_string().contains(">&#60;script&#62;`")
        );
        assert_eq!(url("/a", &[("x", ""), ("q", "a&b=\"#"), ("n", "1")]), "/a?q=a%26b%3D%22%23&n=1");
    }
}
