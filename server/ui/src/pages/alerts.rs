//! Open and resolved alerts, mutes and notification channels, and the page of a single alert.

use askama::Template;
use proto::links;
use proto::model::{Alert, AlertSubject, Mute};
use proto::text::format_duration;
use proto::view::{AlertList, ChannelKind, ChannelView};

use crate::components::{Action, Badge, Empty, Html, Output, Prose, Time, Tone};
use crate::layout::{Page, Section};
use crate::viewer::Viewer;

/// The most open alerts, and the most resolved ones, in the list.
const SHOWN: usize = 50;
const MUTE_TIMES: [(&str, &str); 5] =
    [("30m", "30 minutes"), ("2h", "2 hours"), ("8h", "8 hours"), ("1d", "1 day"), ("7d", "7 days")];

#[derive(Debug, Template)]
#[template(path = "pages/alerts.html")]
pub struct Alerts {
    pub viewer: Viewer,
    pub list: AlertList,
    /// Lists only the alerts whose subject or summary contains this text.
    pub search: String,
}

#[derive(Template)]
#[template(path = "pages/alert.html")]
struct Card<'a> {
    all: &'a Alerts,
    alert: &'a Alert,
    /// Whether the alert has the page to itself.
    is_alone: bool,
}

impl Alerts {
    #[must_use]
    pub fn page(&self) -> Page {
        Page::new(Section::Alerts, "Alerts", self)
    }

    /// Returns the page of one alert, or `None` if it is not in the list.
    #[must_use]
    pub fn page_of(&self, id: u64) -> Option<Page> {
        let alert = self.list.items.iter().find(|alert| alert.id == id)?;
        Some(Page::new(Section::Alerts, &format!("Alert #{id}"), &Card { all: self, alert, is_alone: true }))
    }

    fn matching(&self, is_open: bool) -> Vec<&Alert> {
        let search = self.search.trim().to_lowercase();
        let is_found =
            |alert: &Alert| format!("{} {}", alert.subject, alert.summary).to_lowercase().contains(&search);
        self.list.items.iter().filter(|alert| alert.ended.is_none() == is_open && is_found(alert)).collect()
    }

    fn card(&self, alert: &Alert) -> Html {
        Html::render(&Card { all: self, alert, is_alone: false })
    }

    /// Starts a request that mutes or unmutes a subject. Returns `None` if the viewer may not, or if the subject is
    /// not a job, a node or `*`.
    fn mute_request(&self, label: &str, subject: &AlertSubject) -> Option<Action> {
        let (namespace, target) = match subject {
            AlertSubject::Job(key) if self.viewer.can_mute => (key.namespace.as_str(), key.name.clone()),
            AlertSubject::Node(_) | AlertSubject::All if self.viewer.can_operate => ("", subject.to_string()),
            _ => return None,
        };
        let action = Action::post(label, "/v1/mutes".to_owned());
        Some(action.text("namespace", "", namespace).text("target", "", &target))
    }

    fn mute(&self, label: &str, subject: &AlertSubject) -> Option<Action> {
        let consequence = "No notification is sent until the mute ends, not even for a new problem.";
        let action =
            self.mute_request(label, subject)?.confirm(format!("Mute {}?", muted(subject)), consequence);
        Some(action.text("for", "For", "2h").options(&MUTE_TIMES))
    }

    fn unmute(&self, mute: &Mute) -> Option<Action> {
        let action = self.mute_request("Unmute", &mute.subject)?;
        Some(action.confirm(format!("Unmute {}?", muted(&mute.subject)), "Notifications are sent again."))
    }

    fn test(&self, channel: &ChannelView) -> Option<Action> {
        let name = &channel.name;
        let is_allowed =
            if channel.kind == ChannelKind::Command { self.viewer.is_admin } else { self.viewer.can_operate };
        let action = Action::post("Test", format!("/v1/channels/{name}/test"))
            .done("The test notification was delivered.");
        let question = format!("Test channel {name}?");
        is_allowed.then(|| action.confirm(question, "Its recipients get a test notification."))
    }
}

impl Card<'_> {
    fn actions(&self) -> impl Iterator<Item = Action> {
        let Self { all, alert, .. } = self;
        let mute = all.mute("Mute", &alert.subject.mute_target());
        let mute = mute.filter(|_| all.list.mute_of(alert).is_none());
        [acknowledge(&all.viewer, alert), mute].into_iter().flatten().filter(|_| alert.ended.is_none())
    }

    fn subject_url(&self) -> Option<String> {
        let job = self.alert.namespace.as_ref().zip(self.alert.job.as_ref());
        job.map(|(namespace, job)| links::job(namespace, job))
            .or_else(|| self.alert.node.as_deref().map(links::node))
    }
}

pub(super) fn acknowledge(viewer: &Viewer, alert: &Alert) -> Option<Action> {
    let acknowledge = Action::post("Acknowledge", format!("/v1/alerts/{}/acknowledge", alert.id)).confirm(
        format!("Acknowledge alert #{}?", alert.id),
        "Its reminders and its escalation stop. A new cause is still notified.",
    );
    (viewer.can_mute && alert.acknowledged.is_none()).then_some(acknowledge)
}

pub(super) fn muted(subject: &AlertSubject) -> String {
    if *subject == AlertSubject::All { "all alerts".to_owned() } else { subject.to_string() }
}

/// Names the channels that have received a resolved alert.
fn recipients(alert: &Alert) -> String {
    let names: Vec<&str> = alert.channels.keys().map(String::as_str).collect();
    if names.is_empty() { "nobody".to_owned() } else { names.join(", ") }
}

fn lasted(alert: &Alert) -> String {
    alert.ended.map(|ended| format_duration(ended.since(alert.since))).unwrap_or_default()
}

fn channel_state(channel: &ChannelView) -> Badge {
    match (channel.failing_since, channel.delivered_at) {
        (Some(_), _) => Badge::new(Tone::Bad, "failing"),
        (None, None) => Badge::new(Tone::Idle, "untested"),
        (None, Some(_)) => Badge::new(Tone::Good, "ok"),
    }
}
