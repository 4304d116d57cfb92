use jobspec::alertfile;
use proto::ids::JobKey;
use proto::model::{Acknowledgment, Severity};

use super::*;
use crate::state::Kind;
use crate::testing::World;

const MINUTE: u64 = 60_000;

/// A cluster state with manually set conditions, for testing routing decisions.
struct Fixture {
    world: World,
    file: Alerting,
    observed: Observed,
    /// The messages sent so far, such as `firing a,b`. A message to several channels appears once.
    sent: Vec<String>,
}

impl Fixture {
    fn new(text: &str) -> Self {
        let file = alertfile::read("a", text).expect("a file");
        let mut world = World::new(0);
        let channels = file.channels.keys().cloned().collect();
        let put = AlertChange::Put { text: text.into(), secrets: BTreeMap::new(), channels, expected: None };
        world.advance(1000 * MINUTE);
        world.apply(Kind::ChangeAlerts(Box::new(put)));
        Self { world, file, observed: Observed::default(), sent: Vec::new() }
    }

    fn fire(&mut self, name: &str, kind: AlertKind) {
        let json = serde_json::json!({
            "id": 0, "subject": format!("job default/{name}"), "kind": kind, "severity": "info", "namespace": "default",
            "job": name, "since": self.world.state.now, "summary": name,
        });
        let alert: Alert = serde_json::from_value(json).expect("an alert");
        self.observed.resolved.remove(&alert.subject);
        self.observed.firing.insert(alert.subject.clone(), alert.into());
    }

    fn resolve(&mut self, name: &str) {
        let subject = AlertSubject::Job(JobKey::new("default", name));
        self.observed.firing.remove(&subject);
        self.observed
            .resolved
            .insert(subject, Resolved { since: self.world.state.now, reason: proto::model::Reason::None });
    }

    /// Applies decisions until nothing more is due, and returns the next wake-up time.
    fn decide(&mut self) -> Option<u64> {
        for _ in 0..50 {
            let now = self.world.state.now;
            let decision = decide(&self.file, &self.world.state.alerts, &self.observed, "epoch", now);
            let Some(change) = decision.change else { return decision.wake_at.map(|at| at.0) };
            if let AlertChange::Notify { messages, .. } = &change {
                for (_, message) in messages {
                    let names: Vec<_> = message.alerts.iter().filter_map(|alert| alert.job.clone()).collect();
                    let more = if message.more == 0 { String::new() } else { format!("+{}", message.more) };
                    self.sent.push(format!("{} {}{more}", message.action.as_str(), names.join(",")));
                }
            }
            self.world.apply(Kind::ChangeAlerts(Box::new(change)));
        }
        panic!("routing does not converge for unchanged conditions");
    }

    fn advance(&mut self, minutes: u64) {
        for _ in 0..minutes {
            self.world.advance(MINUTE);
            self.decide();
        }
    }

    fn take_sent(&mut self) -> Vec<String> {
        std::mem::take(&mut self.sent)
    }
}

const ONE_CHANNEL: &str = "channels: {a: {command: [/bin/a]}}";

#[test]
fn alert_notifies_when_firing_repeating_and_resolved() {
    let mut router = Fixture::new(ONE_CHANNEL);
    router.fire("web", AlertKind::TaskFailed);
    router.decide();
    assert_eq!(router.take_sent(), ["firing web"]);
    router.fire("web", AlertKind::CrashLoop);
    router.advance(1);
    assert_eq!(router.take_sent(), ["severity_raised web"]);
    router.advance(60 * 40);
    assert_eq!(router.take_sent(), ["repeat web"; 3], "after 1 h, after 6 more, and then daily");
    router.resolve("web");
    router.advance(3);
    assert_eq!(router.take_sent(), ["resolved web"]);
    router.advance(60 * 48);
    assert!(router.take_sent().is_empty() && router.world.state.alerts.open.is_empty());
    assert_eq!(router.world.state.alerts.resolved.len(), 1);
}

#[test]
fn flapping_service_sends_few_messages() {
    let mut router = Fixture::new(ONE_CHANNEL);
    for _ in 0..24 * 12 {
        router.fire("web", AlertKind::TaskFailed);
        router.advance(1);
        router.resolve("web");
        router.advance(4);
    }
    let sent = router.take_sent();
    assert!(sent.len() <= 8, "{sent:?}");
}

#[test]
fn alert_storm_is_grouped_into_few_messages() {
    let mut router = Fixture::new("channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}");
    for number in 0..100 {
        router.fire(&format!("j{number:04}"), AlertKind::TaskFailed);
    }
    router.decide();
    let sent = router.take_sent();
    assert!(sent.len() == 1 && sent[0].ends_with("+80"), "{sent:?}");
    for number in 100..1000 {
        router.fire(&format!("j{number:04}"), AlertKind::TaskFailed);
        if number % 50 == 0 {
            router.decide();
        }
    }
    router.advance(2);
    let sent = router.take_sent();
    assert!(sent.len() <= 12, "{}: {sent:?}", sent.len());
    assert!(
        router.world.state.alerts.open.values().all(|alert| alert.notification_count == 1),
        "every alert is notified once"
    );
    router.world.check();
}

#[test]
fn quiet_hours_delay_non_critical_alerts() {
    // The simulated time is 16:40 on the first day.
    let mut router = Fixture::new(&format!("{ONE_CHANNEL}\nquiet_hours: {{from: 16h, to: 18h}}"));
    router.fire("can-wait", AlertKind::TaskFailed);
    router.fire("cannot", AlertKind::RetriesExhausted);
    router.decide();
    assert_eq!(router.take_sent(), ["firing cannot"]);
    router.advance(79);
    assert_eq!(router.take_sent(), ["repeat cannot"], "after an hour");
    router.advance(1);
    assert_eq!(router.take_sent(), ["firing can-wait"], "at 18:00");
}

#[test]
fn alert_escalates_and_acknowledgment_stops_reminders() {
    let text = "channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}\nrules: [{channels: [a]}]\nescalate: {after: 15m, to: [b]}";
    let mut router = Fixture::new(text);
    router.fire("web", AlertKind::TaskFailed);
    router.advance(16);
    assert_eq!(router.take_sent(), ["firing web", "escalated web"]);
    assert_eq!(router.world.state.alerts.channels["b"].queue.len(), 1);
    let acknowledged = AlertChange::Acknowledge { alert: 1, by: Some("ann".into()) };
    router.world.apply(Kind::ChangeAlerts(Box::new(acknowledged)));
    let stored = &router.world.state.alerts.open[&1];
    assert!(matches!(&stored.acknowledged, Some(Acknowledgment { by, .. }) if by == "ann"));
    router.advance(60 * 24 * 3);
    assert!(router.take_sent().is_empty());
    router.resolve("web");
    router.advance(3);
    assert_eq!(router.take_sent(), ["resolved web"], "every notified channel receives the resolution");
    assert_eq!(router.world.state.alerts.channels["b"].queue.len(), 2);
}

#[test]
fn muted_alert_is_sent_when_mute_expires() {
    let mut router = Fixture::new(ONE_CHANNEL);
    let until = Some(router.world.state.now.plus(Duration::from_secs(7200)));
    let mute =
        AlertChange::Mute { subject: AlertSubject::Job(JobKey::new("default", "web")), until, by: None };
    router.world.apply(Kind::ChangeAlerts(Box::new(mute)));
    router.fire("web", AlertKind::TaskFailed);
    router.advance(119);
    assert!(router.take_sent().is_empty());
    assert_eq!(router.world.state.alerts.open.len(), 1, "a muted alert is still listed");
    router.advance(2);
    assert_eq!(router.take_sent(), ["firing web"]);
}

#[test]
fn failing_channel_has_bounded_queue_and_counts_drops() {
    let mut router = Fixture::new(ONE_CHANNEL);
    for number in 0..300 {
        router.fire(&format!("j{number}"), AlertKind::TaskFailed);
        router.advance(5);
    }
    let outbox = &router.world.state.alerts.channels["a"];
    assert_eq!(outbox.queue.len(), crate::state::MESSAGES_PER_CHANNEL);
    assert!(outbox.dropped >= 200, "{}", outbox.dropped);
    assert!(router.world.state.alerts.open.values().all(|alert| alert.severity == Severity::Warning));
}

#[test]
fn delivered_message_is_dequeued_and_its_reference_stored() {
    let mut router = Fixture::new(ONE_CHANNEL);
    router.fire("web", AlertKind::TaskFailed);
    router.decide();
    let id = router.world.state.alerts.channels["a"].queue[0].id.clone();
    let delivered = |message: &str| AlertChange::Delivered {
        channel: "a".into(),
        message: message.into(),
        reference: "7".into(),
    };
    router.world.apply(Kind::ChangeAlerts(Box::new(delivered("other"))));
    assert_eq!(router.world.state.alerts.channels["a"].queue.len(), 1);
    for _ in 0..2 {
        router.world.apply(Kind::ChangeAlerts(Box::new(delivered(&id))));
        assert!(router.world.state.alerts.channels["a"].queue.is_empty());
    }
    assert_eq!(router.world.state.alerts.open[&1].channels["a"], "7");
}

#[test]
fn alerts_that_a_message_only_counts_are_delivered_with_the_last_message() {
    let mut router = Fixture::new("channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}");
    for number in 0..60 {
        router.fire(&format!("j{number}"), AlertKind::TaskFailed);
        if number % 30 == 29 {
            router.decide();
        }
    }

    let mut deliver_next = || {
        let message = router.world.state.alerts.channels["a"].queue[0].id.clone();
        let delivered = AlertChange::Delivered { channel: "a".into(), message, reference: "7".into() };
        router.world.apply(Kind::ChangeAlerts(Box::new(delivered)));

        let open = &router.world.state.alerts.open;
        ["a", "b"].map(|channel| open.values().filter(|alert| !alert.channels[channel].is_empty()).count())
    };

    assert_eq!(deliver_next(), [ALERTS_PER_MESSAGE, 0]);
    assert_eq!(deliver_next(), [60, 0]);
}

#[test]
fn repeated_notifications_of_one_job_do_not_delay_the_first_of_another() {
    let mut router = Fixture::new(ONE_CHANNEL);
    use AlertKind::{CheckFailing, OutOfMemory, RolledBack, RolloutHalted, SecretOutdated, TaskFailed};
    for kind in [CheckFailing, TaskFailed, OutOfMemory, RolledBack, RolloutHalted, SecretOutdated] {
        router.fire("flapping", kind);
        router.decide();
    }
    assert_eq!(router.take_sent().len(), RATE_LIMIT_MESSAGES / 2, "the channel is rate limited");
    router.fire("web", TaskFailed);
    router.decide();
    assert_eq!(router.take_sent(), ["firing web"]);
}

#[test]
fn flood_of_one_job_neither_displaces_nor_precedes_the_message_of_another() {
    let mut router = Fixture::new(ONE_CHANNEL);
    router.fire("web", AlertKind::TaskFailed);
    router.decide();
    let web = router.world.state.alerts.channels["a"].queue[0].clone();
    let stopped = Alert {
        kind: AlertKind::Stopped,
        subject: AlertSubject::Job(JobKey::new("a", "b")),
        ..web.alerts[0].clone()
    };
    let flood = Message { id: "flood".into(), alerts: vec![stopped], ..Message::clone(&web) };
    let other = Message { id: "other".into(), ..Message::clone(&web) };
    let messages = [vec![flood.clone(); 20], vec![other], vec![flood; 200]].concat();
    let last_message = router.world.state.alerts.last_message;
    router.world.apply(Kind::ChangeAlerts(Box::new(AlertChange::Notify {
        alerts: Vec::new(),
        messages: messages.into_iter().map(|message| (["a".to_owned()].into(), message)).collect(),
        last_message,
        expected_last_message: last_message,
    })));
    let outbox = &router.world.state.alerts.channels["a"];
    let ids: Vec<&str> = outbox.delivery_order().map(|message| message.id.as_str()).take(3).collect();
    assert_eq!(ids, [web.id.as_str(), "other", "flood"]);
    assert_eq!(outbox.queue.len(), crate::state::MESSAGES_PER_CHANNEL);
}

#[test]
fn many_alerts_of_one_namespace_do_not_hide_another_namespace() {
    let mut router = Fixture::new(ONE_CHANNEL);
    (0..50).for_each(|number| router.fire(&format!("j{number}"), AlertKind::TaskFailed));
    router.fire("web", AlertKind::TaskFailed);
    let subject = proto::model::AlertSubject::Job(proto::ids::JobKey::new("default", "web"));
    router.observed.firing.get_mut(&subject).unwrap().alert.namespace = Some("shop".into());
    for cause in &mut router.observed.firing.get_mut(&subject).unwrap().causes {
        cause.alert.namespace = Some("shop".into());
    }
    router.decide();
    assert!(router.take_sent()[0].starts_with("firing j0,web,"));
}
