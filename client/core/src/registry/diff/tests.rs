use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::registry::Checker;

const NOW: BootTime = BootTime(1000);

fn entry(id: &str, name: &str, health: &[CheckHealth]) -> Arc<Entry> {
    let checks = (0..health.len()).map(|number| number.to_string()).collect();
    let info = ServiceInfo { name: name.into(), checks, ..ServiceInfo::default() };
    Arc::new(Entry {
        id: id.into(),
        service: info,
        health: health.to_vec(),
        checker: Checker::Agent,
        only_in: Vec::new(),
    })
}

fn all(entries: &[Arc<Entry>]) -> BTreeMap<String, Arc<Entry>> {
    entries.iter().map(|entry| (entry.id.clone(), entry.clone())).collect()
}

/// Applies steps until none remain, and returns them.
fn settle(
    desired: &BTreeMap<String, Arc<Entry>>,
    registered: &mut BTreeMap<String, Registered>,
    now: BootTime,
) -> Vec<Step> {
    let mut done = Vec::new();
    loop {
        let steps = difference(desired, registered, now).steps;
        if steps.is_empty() {
            return done;
        }
        assert!(done.len() < 1000, "does not converge: {steps:?}");
        done.extend(steps.clone());
        steps.into_iter().for_each(|step| step.apply(registered));
    }
}

#[test]
fn only_status_changes_are_sent_after_registration() {
    let critical = CheckHealth::Critical("refused".into());
    let mut registered = BTreeMap::new();
    let starting = entry("a", "web", &[critical.clone(), CheckHealth::Passing]);
    let put = Step::Put(starting.clone(), vec![false, true]);
    assert_eq!(settle(&all(&[starting]), &mut registered, NOW), [put]);
    let healthy = all(&[entry("a", "web", &[CheckHealth::Passing, CheckHealth::Passing])]);
    let update = |passes, message: &str| Step::UpdateCheck {
        id: "a".into(),
        check: 0,
        passes,
        message: message.into(),
    };
    assert_eq!(settle(&healthy, &mut registered, NOW), [update(true, "")]);
    assert_eq!(settle(&healthy, &mut registered, NOW), [], "a steady state needs no writes");
    let unhealthy = all(&[entry("a", "web", &[critical, CheckHealth::Passing])]);
    assert_eq!(settle(&unhealthy, &mut registered, NOW), [update(false, "refused")]);
}

#[test]
fn unknown_health_keeps_registered_status() {
    let mut registered = BTreeMap::new();
    settle(&all(&[entry("a", "web", &[CheckHealth::Passing])]), &mut registered, NOW);
    assert_eq!(settle(&all(&[entry("a", "web", &[CheckHealth::Unknown])]), &mut registered, NOW), []);
}

#[test]
fn changed_service_is_reregistered_and_its_checks_resent() {
    let mut registered = BTreeMap::new();
    settle(&all(&[entry("a", "web", &[CheckHealth::Passing])]), &mut registered, NOW);
    let other = entry("a", "shop", &[CheckHealth::Passing]);
    let update = Step::UpdateCheck { id: "a".into(), check: 0, passes: true, message: String::new() };
    assert_eq!(
        settle(&all(std::slice::from_ref(&other)), &mut registered, NOW),
        [Step::Put(other, vec![true]), update]
    );
}

#[test]
fn removals_come_first_and_passing_checks_last() {
    let mut registered = BTreeMap::new();
    let critical = || CheckHealth::Critical(String::new());
    let before = [
        entry("a", "a", &[critical()]),
        entry("b", "b", &[CheckHealth::Passing]),
        entry("c", "c", &[critical()]),
    ];
    settle(&all(&before), &mut registered, NOW);
    let after = [
        entry("a", "a", &[CheckHealth::Passing]),
        entry("b", "b", &[critical()]),
        entry("d", "d", &[critical()]),
    ];
    let steps = difference(&all(&after), &registered, NOW).steps;
    let ids: Vec<&str> = steps.iter().map(Step::id).collect();
    assert_eq!(ids, ["c", "b", "d", "a"]);
}

#[test]
fn service_without_checks_passes_at_its_deadline() {
    let at = NOW.plus(Duration::from_secs(1));
    let desired = all(&[entry("a", "web", &[CheckHealth::PassingFrom(at)])]);
    let mut registered = BTreeMap::new();
    settle(&desired, &mut registered, NOW);
    assert_eq!(difference(&desired, &registered, NOW), Plan { steps: Vec::new(), wake_at: Some(at) });
    assert_eq!(settle(&desired, &mut registered, at).len(), 1);
    assert_eq!(difference(&desired, &registered, at), Plan::default());
}

fn any_health() -> impl Strategy<Value = CheckHealth> {
    prop_oneof![
        Just(CheckHealth::Unknown),
        Just(CheckHealth::Passing),
        Just(CheckHealth::Critical("bad".into())),
        (0u64..2000).prop_map(|at| CheckHealth::PassingFrom(BootTime(at))),
    ]
}

fn entries() -> impl Strategy<Value = BTreeMap<String, Arc<Entry>>> {
    let item = ("[xy]", vec(any_health(), 1..3));
    btree_map("[a-d]", item, 0..5).prop_map(|all| {
        all.into_iter().map(|(id, (name, health))| (id.clone(), entry(&id, &name, &health))).collect()
    })
}

proptest! {
    #[test]
    fn registry_converges_to_desired_entries(before in entries(), after in entries()) {
        let mut registered = BTreeMap::new();
        settle(&before, &mut registered, NOW);
        settle(&after, &mut registered, NOW);
        prop_assert!(registered.keys().eq(after.keys()));
        for (existing, entry) in registered.values().zip(after.values()) {
            prop_assert_eq!(&existing.service, &entry.service);
            for (current, health) in existing.passes.iter().zip(&entry.health) {
                prop_assert!(health.passes(NOW).is_none_or(|passes| *current == Some(passes)));
            }
        }
    }
}

#[test]
fn jobs_take_turns() {
    let of_job = |id: &str| {
        let mut entry = (*entry(id, "web", &[])).clone();
        entry.service.meta.insert(crate::registry::JOB.into(), id[..1].into());
        Arc::new(entry)
    };
    let steps = difference(&all(&["a1", "a2", "a3", "b1"].map(of_job)), &BTreeMap::new(), NOW).steps;
    assert_eq!(steps.iter().map(Step::id).collect::<Vec<_>>(), ["a1", "b1", "a2", "a3"]);
}
