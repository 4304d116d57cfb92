use jobspec::alertfile;
use proto::model::{Acknowledged, Severity};

use super::*;
use crate::state::Kind;
use crate::testing::World;

const MINUTE: u64 = 60_000;

/// A cluster that is told what is wrong, and decides.
struct Fixture {
    world: World,
    file: Alerting,
    seen: Observed,
    /// What was told, as `began job a, job b`, once for all channels.
    told: Vec<String>,
}

impl Fixture {
    fn new(text: &str) -> Self {
        let file = alertfile::read("a", text).expect("a file");
        let mut world = World::new(0);
        let channels = file.channels.keys().cloned().collect();
        let put = AlertChange::Put { text: text.into(), secrets: BTreeMap::new(), channels, expected: None };
        world.pass(1000 * MINUTE);
        world.apply(Kind::ChangeAlerts(Box::new(put)));
        Self { world, file, seen: Observed::default(), told: Vec::new() }
    }

    fn wrong(&mut self, name: &str, kind: AlertKind) {
        let json = serde_json::json!({
            "id": 0, "subject": format!("job default/{name}"), "kind": kind, "severity": "info", "namespace": "default",
            "job": name, "since": self.world.state.now, "summary": name,
        });
        let alert: Alert = serde_json::from_value(json).expect("an alert");
        self.seen.resolved.remove(&alert.subject);
        self.seen.firing.insert(alert.subject.clone(), alert.into());
    }

    fn well(&mut self, name: &str) {
        let subject = format!("job default/{name}");
        self.seen.firing.remove(&subject);
        self.seen.resolved.insert(subject, Resolved { since: self.world.state.now, how: "" });
    }

    /// Decides until there is nothing to do now, and returns when to look again.
    fn decide(&mut self) -> Option<u64> {
        for _ in 0..50 {
            let now = self.world.state.now;
            let decision = decide(&self.file, &self.world.state.alerts, &self.seen, "life", now);
            let Some(change) = decision.change else { return decision.wake_at.map(|at| at.0) };
            if let AlertChange::Tell { messages, .. } = &change {
                for (_, message) in messages {
                    let names: Vec<_> = message.alerts.iter().filter_map(|alert| alert.job.clone()).collect();
                    let more = if message.more == 0 { String::new() } else { format!("+{}", message.more) };
                    self.told.push(format!("{} {}{more}", message.action.word(), names.join(",")));
                }
            }
            self.world.apply(Kind::ChangeAlerts(Box::new(change)));
        }
        panic!("deciding again on the same facts proposes something");
    }

    fn pass(&mut self, minutes: u64) {
        for _ in 0..minutes {
            self.world.pass(MINUTE);
            self.decide();
        }
    }

    fn told(&mut self) -> Vec<String> {
        std::mem::take(&mut self.told)
    }
}

const ONE: &str = "channels: {a: {command: [/bin/a]}}";

#[test]
fn it_is_told_once_again_while_it_lasts_and_when_it_is_over() {
    let mut router = Fixture::new(ONE);
    router.wrong("web", AlertKind::TaskFailed);
    router.decide();
    assert_eq!(router.told(), ["began web"]);
    router.wrong("web", AlertKind::CrashLoop);
    router.pass(1);
    assert_eq!(router.told(), ["worse web"]);
    router.pass(60 * 40);
    assert_eq!(router.told(), ["lasts web"; 3], "after 1 h, after 6 more, and then daily");
    router.well("web");
    router.pass(3);
    assert_eq!(router.told(), ["over web"]);
    router.pass(60 * 48);
    assert!(router.told().is_empty() && router.world.state.alerts.open.is_empty());
    assert_eq!(router.world.state.alerts.ended.len(), 1);
}

#[test]
fn a_service_that_flaps_all_day_is_a_handful_of_messages() {
    let mut router = Fixture::new(ONE);
    for _ in 0..24 * 12 {
        router.wrong("web", AlertKind::TaskFailed);
        router.pass(1);
        router.well("web");
        router.pass(4);
    }
    let told = router.told();
    assert!(told.len() <= 8, "{told:?}");
}

#[test]
fn a_storm_is_a_few_messages_that_name_all_or_count_them() {
    let mut router = Fixture::new("channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}");
    for number in 0..100 {
        router.wrong(&format!("j{number:04}"), AlertKind::TaskFailed);
    }
    router.decide();
    let told = router.told();
    assert!(told.len() == 1 && told[0].ends_with("+80"), "{told:?}");
    for number in 100..1000 {
        router.wrong(&format!("j{number:04}"), AlertKind::TaskFailed);
        if number % 50 == 0 {
            router.decide();
        }
    }
    router.pass(2);
    let told = router.told();
    assert!(told.len() <= 12, "{}: {told:?}", told.len());
    assert!(router.world.state.alerts.open.values().all(|alert| alert.told == 1), "nobody is left out");
    router.world.check();
}

#[test]
fn quiet_hours_hold_back_what_can_wait_until_they_end() {
    // The world's time is 16:40 on the first day.
    let mut router = Fixture::new(&format!("{ONE}\nquiet_hours: {{from: 16h, to: 18h}}"));
    router.wrong("can-wait", AlertKind::TaskFailed);
    router.wrong("cannot", AlertKind::GaveUp);
    router.decide();
    assert_eq!(router.told(), ["began cannot"]);
    router.pass(79);
    assert_eq!(router.told(), ["lasts cannot"], "after an hour");
    router.pass(1);
    assert_eq!(router.told(), ["began can-wait"], "at 18:00");
}

#[test]
fn who_knows_is_left_alone_and_who_does_not_answer_is_not_the_last() {
    let text = "channels: {a: {command: [/bin/a]}, b: {command: [/bin/b]}}\nrules: [{channels: [a]}]\nescalate: {after: 15m, to: [b]}";
    let mut router = Fixture::new(text);
    router.wrong("web", AlertKind::TaskFailed);
    router.pass(16);
    assert_eq!(router.told(), ["began web", "escalated web"]);
    assert_eq!(router.world.state.alerts.channels["b"].queue.len(), 1);
    let acknowledged = AlertChange::Acknowledge { alert: 1, by: Some("ann".into()) };
    router.world.apply(Kind::ChangeAlerts(Box::new(acknowledged)));
    let known = &router.world.state.alerts.open[&1];
    assert!(matches!(&known.acknowledged, Some(Acknowledged { by, .. }) if by == "ann"));
    router.pass(60 * 24 * 3);
    assert!(router.told().is_empty());
    router.well("web");
    router.pass(3);
    assert_eq!(router.told(), ["over web"], "its end is told to all who were told");
    assert_eq!(router.world.state.alerts.channels["b"].queue.len(), 2);
}

#[test]
fn what_is_muted_is_told_when_that_ends() {
    let mut router = Fixture::new(ONE);
    let until = Some(router.world.state.now.plus(Duration::from_secs(7200)));
    let mute = AlertChange::Mute { subject: "job default/web".into(), until, by: None };
    router.world.apply(Kind::ChangeAlerts(Box::new(mute)));
    router.wrong("web", AlertKind::TaskFailed);
    router.pass(119);
    assert!(router.told().is_empty());
    assert_eq!(router.world.state.alerts.open.len(), 1, "it can be seen");
    router.pass(2);
    assert_eq!(router.told(), ["began web"]);
}

#[test]
fn a_channel_that_is_dead_for_a_day_keeps_a_bounded_number_and_counts_the_rest() {
    let mut router = Fixture::new(ONE);
    for number in 0..300 {
        router.wrong(&format!("j{number}"), AlertKind::TaskFailed);
        router.pass(5);
    }
    let outbox = &router.world.state.alerts.channels["a"];
    assert_eq!(outbox.queue.len(), crate::state::MESSAGES_PER_CHANNEL);
    assert!(outbox.dropped >= 200, "{}", outbox.dropped);
    assert!(router.world.state.alerts.open.values().all(|alert| alert.severity == Severity::Warning));
}

#[test]
fn a_message_that_was_taken_goes_and_its_name_stays() {
    let mut router = Fixture::new(ONE);
    router.wrong("web", AlertKind::TaskFailed);
    router.decide();
    let id = router.world.state.alerts.channels["a"].queue[0].id.clone();
    let taken = |message: &str| AlertChange::Taken {
        channel: "a".into(),
        message: message.into(),
        reference: "7".into(),
    };
    router.world.apply(Kind::ChangeAlerts(Box::new(taken("other"))));
    assert_eq!(router.world.state.alerts.channels["a"].queue.len(), 1);
    for _ in 0..2 {
        router.world.apply(Kind::ChangeAlerts(Box::new(taken(&id))));
        assert!(router.world.state.alerts.channels["a"].queue.is_empty());
    }
    assert_eq!(router.world.state.alerts.open[&1].channels["a"], "7");
}
