use std::time::Duration;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;
use crate::registry::Asks;

const NOW: BootTime = BootTime(1000);

fn entry(id: &str, name: &str, says: &[Says]) -> Arc<Entry> {
    let checks = (0..says.len()).map(|number| number.to_string()).collect();
    let facts = Facts { name: name.into(), checks, ..Facts::default() };
    Arc::new(Entry { id: id.into(), facts, says: says.to_vec(), asks: Asks::Agent, only_in: Vec::new() })
}

fn all(entries: &[Arc<Entry>]) -> BTreeMap<String, Arc<Entry>> {
    entries.iter().map(|entry| (entry.id.clone(), entry.clone())).collect()
}

/// Does all that is planned, and returns it.
fn settle(
    wanted: &BTreeMap<String, Arc<Entry>>,
    shown: &mut BTreeMap<String, Shown>,
    now: BootTime,
) -> Vec<Step> {
    let mut done = Vec::new();
    loop {
        let steps = difference(wanted, shown, now).steps;
        if steps.is_empty() {
            return done;
        }
        assert!(done.len() < 1000, "it never ends: {steps:?}");
        done.extend(steps.clone());
        steps.into_iter().for_each(|step| step.note(shown));
    }
}

#[test]
fn a_new_service_comes_with_its_checks_and_then_only_what_turns_is_said() {
    let critical = Says::Critical("refused".into());
    let mut shown = BTreeMap::new();
    let starting = entry("a", "web", &[critical.clone(), Says::Passing]);
    let put = Step::Put(starting.clone(), vec![false, true]);
    assert_eq!(settle(&all(&[starting]), &mut shown, NOW), [put]);
    let well = all(&[entry("a", "web", &[Says::Passing, Says::Passing])]);
    let say = |passes, why: &str| Step::Say { id: "a".into(), check: 0, passes, why: why.into() };
    assert_eq!(settle(&well, &mut shown, NOW), [say(true, "")]);
    assert_eq!(settle(&well, &mut shown, NOW), [], "what is steady costs nothing");
    let unwell = all(&[entry("a", "web", &[critical, Says::Passing])]);
    assert_eq!(settle(&unwell, &mut shown, NOW), [say(false, "refused")]);
}

#[test]
fn an_agent_that_has_just_come_back_leaves_what_is_shown() {
    let mut shown = BTreeMap::new();
    settle(&all(&[entry("a", "web", &[Says::Passing])]), &mut shown, NOW);
    assert_eq!(settle(&all(&[entry("a", "web", &[Says::Unknown])]), &mut shown, NOW), []);
}

#[test]
fn a_changed_service_is_put_again_and_its_verdicts_are_said_again() {
    let mut shown = BTreeMap::new();
    settle(&all(&[entry("a", "web", &[Says::Passing])]), &mut shown, NOW);
    let other = entry("a", "shop", &[Says::Passing]);
    let said = Step::Say { id: "a".into(), check: 0, passes: true, why: String::new() };
    assert_eq!(
        settle(&all(std::slice::from_ref(&other)), &mut shown, NOW),
        [Step::Put(other, vec![true]), said]
    );
}

#[test]
fn what_is_gone_goes_first_and_what_is_well_comes_last() {
    let mut shown = BTreeMap::new();
    let critical = || Says::Critical(String::new());
    let before =
        [entry("a", "a", &[critical()]), entry("b", "b", &[Says::Passing]), entry("c", "c", &[critical()])];
    settle(&all(&before), &mut shown, NOW);
    let after =
        [entry("a", "a", &[Says::Passing]), entry("b", "b", &[critical()]), entry("d", "d", &[critical()])];
    let steps = difference(&all(&after), &shown, NOW).steps;
    let ids: Vec<&str> = steps.iter().map(Step::id).collect();
    assert_eq!(ids, ["c", "b", "d", "a"]);
}

#[test]
fn what_nobody_asks_passes_when_its_time_has_come() {
    let at = NOW.plus(Duration::from_secs(1));
    let wanted = all(&[entry("a", "web", &[Says::PassingFrom(at)])]);
    let mut shown = BTreeMap::new();
    settle(&wanted, &mut shown, NOW);
    assert_eq!(difference(&wanted, &shown, NOW), Plan { steps: Vec::new(), wake_at: Some(at) });
    assert_eq!(settle(&wanted, &mut shown, at).len(), 1);
    assert_eq!(difference(&wanted, &shown, at), Plan::default());
}

fn says() -> impl Strategy<Value = Says> {
    prop_oneof![
        Just(Says::Unknown),
        Just(Says::Passing),
        Just(Says::Critical("bad".into())),
        (0u64..2000).prop_map(|at| Says::PassingFrom(BootTime(at))),
    ]
}

fn entries() -> impl Strategy<Value = BTreeMap<String, Arc<Entry>>> {
    let one = ("[xy]", vec(says(), 1..3));
    btree_map("[a-d]", one, 0..5).prop_map(|all| {
        all.into_iter().map(|(id, (name, says))| (id.clone(), entry(&id, &name, &says))).collect()
    })
}

proptest! {
    #[test]
    fn whatever_was_shown_in_the_end_it_is_what_is_wanted(before in entries(), after in entries()) {
        let mut shown = BTreeMap::new();
        settle(&before, &mut shown, NOW);
        settle(&after, &mut shown, NOW);
        prop_assert!(shown.keys().eq(after.keys()));
        for (there, entry) in shown.values().zip(after.values()) {
            prop_assert_eq!(&there.facts, &entry.facts);
            for (known, says) in there.passes.iter().zip(&entry.says) {
                prop_assert!(says.passes(NOW).is_none_or(|passes| *known == Some(passes)));
            }
        }
    }
}
