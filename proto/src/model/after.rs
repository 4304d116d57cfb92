//! What a task waits for before it starts: other tasks of its group.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Condition, Lifecycle, Task};

/// Another main task of the group, and how far it must have come.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct After {
    /// Its name.
    pub task: String,
    /// What must be so.
    pub condition: Condition,
}

/// Returns what is wrong with what the tasks of a group wait for: the task, and a sentence with what would be right.
#[must_use]
pub fn faults(tasks: &BTreeMap<String, Box<Task>>) -> Vec<(String, String, &'static str)> {
    const HOOKS: &str = "`lifecycle` says when hooks run";
    let mut found = Vec::new();
    for (name, task) in tasks {
        let mut fault = |text: String, hint| found.push((name.clone(), text, hint));
        if !task.after.is_empty() && task.lifecycle != Lifecycle::Main {
            fault(format!("`{name}` is no main task, and has `after`"), HOOKS);
            continue;
        }
        let mut named = BTreeSet::new();
        for after in &task.after {
            let other = &after.task;
            match tasks.get(other) {
                _ if other == name => fault(format!("task `{name}` waits for itself"), "leave it out"),
                None => {
                    fault(format!("the group has no task `{other}`"), "`after` names tasks of the same group")
                }
                Some(task) if task.lifecycle != Lifecycle::Main => {
                    fault(format!("`{other}` is no main task, and `{name}` waits for it"), HOOKS);
                }
                Some(_) if !named.insert(other) => {
                    fault(format!("`{name}` waits for `{other}` twice"), "once is enough")
                }
                Some(_) if leads_back(tasks, other, name) => {
                    let text = format!(
                        "tasks wait for each other: `{name}` for `{other}`, and `{other}` for `{name}`"
                    );
                    fault(text, "none of them could ever start: leave one of these out");
                }
                Some(_) => {}
            }
        }
    }
    found
}

/// Returns whether a task waits for another one, by whatever way.
fn leads_back(tasks: &BTreeMap<String, Box<Task>>, from: &str, to: &str) -> bool {
    let (mut open, mut seen) = (vec![from], BTreeSet::new());
    while let Some(at) = open.pop() {
        if at == to {
            return true;
        }
        if seen.insert(at) {
            open.extend(
                tasks.get(at).into_iter().flat_map(|task| &task.after).map(|after| after.task.as_str()),
            );
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(tasks: &[(&str, &[&str])]) -> Vec<String> {
        let after = |task: &&str| After { task: (*task).to_owned(), condition: Condition::Started };
        let task =
            |others: &[&str]| Task { after: others.iter().map(after).collect(), ..Task::new("/bin/true") };
        let tasks = tasks.iter().map(|(name, others)| ((*name).to_owned(), Box::new(task(others)))).collect();
        faults(&tasks).into_iter().map(|(_, text, _)| text).collect()
    }

    #[test]
    fn a_chain_is_well_and_what_can_never_be_is_told() {
        assert!(told(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])]).is_empty());
        assert_eq!(told(&[("a", &["a"])]), ["task `a` waits for itself"]);
        assert_eq!(told(&[("a", &["x"])]), ["the group has no task `x`"]);
        assert_eq!(told(&[("a", &["b", "b"]), ("b", &[])]), ["`a` waits for `b` twice"]);
        let round = told(&[("a", &["b"]), ("b", &["c"]), ("c", &["a"]), ("d", &["a"])]);
        assert!(
            round.len() == 3 && round[0].starts_with("tasks wait for each other: `a` for `b`"),
            "{round:?}"
        );
    }
}
