//! Changes of the cluster settings.

use std::time::Duration;

use proto::model::EventKind;
use proto::time::Timestamp;

use crate::state::{Applied, Command, Kind, Outcome, Setting, SettingChange, SettingValue, Settings};
use crate::testing::{World, job};

fn change(setting: Setting, value: SettingValue) -> SettingChange {
    SettingChange { setting, value }
}

fn versions(count: u64) -> SettingChange {
    change(Setting::JobHistoryLimit, SettingValue::Count(count))
}

fn setting_events(world: &World) -> Vec<String> {
    let of_kind = world.state.all_events().filter(|event| event.kind == EventKind::SettingChanged);
    of_kind.map(|event| event.message.clone()).collect()
}

fn set_as(world: &mut World, actor: &str, changes: Vec<SettingChange>) -> Applied {
    let command = Command {
        actor: actor.into(),
        ..Command::internal(Timestamp(world.state.now.0 + 1), Kind::SetSettings(changes))
    };
    world.state.apply(command)
}

fn changed(applied: &Applied) -> bool {
    match &applied.outcome {
        Outcome::Written { changed, version, .. } => {
            assert_eq!(version.0, 0);
            *changed
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn changes_to_different_settings_are_independent() {
    let mut world = World::new(1);
    let timeout = change(Setting::NodeTimeout, SettingValue::Time(Duration::from_secs(30)));
    assert!(changed(&set_as(&mut world, "ann", vec![timeout])));
    assert!(changed(&set_as(&mut world, "ben", vec![versions(3)])));
    let expected =
        Settings { node_timeout: Duration::from_secs(30), job_history_limit: 3, ..Settings::default() };
    assert_eq!(world.state.settings, expected);
    assert_eq!(
        setting_events(&world),
        [
            "setting node_timeout was changed from 4s to 30s by ann",
            "setting job_history_limit was changed from 10 to 3 by ben"
        ]
    );
}

#[test]
fn unchanged_setting_records_no_event() {
    let mut world = World::new(1);
    assert!(!changed(&set_as(&mut world, "ann", vec![versions(10)])));
    assert_eq!(setting_events(&world), Vec::<String>::new());
}

#[test]
fn one_invalid_value_rejects_all_changes() {
    let mut world = World::new(1);
    let applied = set_as(&mut world, "ann", vec![versions(3), versions(0)]);
    let Outcome::Rejected(rejection) = applied.outcome else { panic!("{:?}", applied.outcome) };
    assert_eq!(rejection.message, "job_history_limit cannot be 0: expected 1 to 100");
    assert_eq!(world.state.settings, Settings::default());
    assert_eq!(setting_events(&world), Vec::<String>::new());
}

#[test]
fn lowering_event_limit_trims_immediately() {
    let mut world = World::new(1);
    world.put(job("web", 1));
    world.settle();
    set_as(&mut world, "ann", vec![change(Setting::EventsPerSubject, SettingValue::Count(1))]);
    let (key, _) = world.state.jobs.iter().next().expect("the job");
    assert_eq!(world.state.events_of_job(key).filter(|event| !event.is_important()).count(), 1);
    world.check();
}

#[test]
fn toggling_preemption_marks_blocked_jobs_dirty() {
    let mut world = World::new(0);
    world.put(job("web", 1));
    world.settle();
    let on = change(Setting::Preemption, SettingValue::Switch(true));
    let applied = set_as(&mut world, "ann", vec![on]);
    assert_eq!(applied.changes.jobs.len(), 1);
    assert_eq!(set_as(&mut world, "ann", vec![versions(3)]).changes.jobs.len(), 0);
}
