//! Rules for where and when a group is placed: constraints, affinities, spreads and dependencies.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::dependency::{self, Wrong};
use proto::model::{Dependency, Group, Job, Placement};

use super::report::{Path, Report};
use super::{
    AFFINITY_WEIGHT, DEPENDENCIES_PER_GROUP, DEPENDS_HINT, NODE_NAME_CHARS, PLACEMENT_ENTRIES, SPREAD_WEIGHT,
};
use crate::expr::{self, Expr};
use crate::yaml::{did_you_mean, nearest, quote};

/// `valid` caches the expressions that have parsed, because every group repeats those of its job.
pub(super) fn check(report: &mut Report, at: Path<'_>, placement: &Placement, valid: &mut BTreeSet<String>) {
    // A group has its own entries and those of its job.
    let max = 2 * PLACEMENT_ENTRIES;
    let mut check_expression = |report: &mut Report, at: Path<'_>, text: &String| {
        if valid.contains(text) {
            return;
        }
        match Expr::parse(text) {
            Ok(_) => {
                valid.insert(text.clone());
            }
            Err(error) => {
                report.add(at, format!("in {}: {}", quote(text), error.message)).hint(error.hint);
            }
        }
    };
    report.list(at.key("constraints"), &placement.constraints, max, &mut check_expression);
    report.list(at.key("affinities"), &placement.affinities, max, |report, at, affinity| {
        check_expression(report, at.key("if"), &affinity.when);
        report.whole(at.key("weight"), affinity.weight, AFFINITY_WEIGHT);
    });
    report.list(at.key("spread"), &placement.spread, PLACEMENT_ENTRIES, |report, at, spread| {
        check_attribute(report, at.key("over"), &spread.over);
        report.whole(at.key("weight"), spread.weight, SPREAD_WEIGHT);
        let sum: u32 = spread.targets.values().copied().map(u32::from).sum();
        if sum > 100 {
            let hint = "at most 100%: other values share the rest";
            report.add(at.key("targets"), format!("the targets are {sum}% together")).hint(hint);
        }
    });
    placement.distinct.iter().for_each(|name| check_attribute(report, at.key("distinct"), name));
    if let Some(node) = &placement.node
        && (node.is_empty() || node.len() > NODE_NAME_CHARS || node.contains(char::is_whitespace))
    {
        let hint = "`minijob node status` lists all nodes";
        report.expected(at.key("node"), node, "the name or the id of a node").hint(hint);
    }
}

fn check_attribute(report: &mut Report, at: Path<'_>, name: &str) {
    if let Err(why) = name.parse::<expr::Path>() {
        let hint = "for example `meta.rack`, `attr.arch`, or `node` for every node by itself";
        report.add(at, format!("{} is not the name of a fact of nodes: {why}", quote(name))).hint(hint);
    }
}

pub(super) fn check_dependencies(report: &mut Report, groups: Path<'_>, job: &Job) {
    let before = report.violations.len();
    for (name, group) in &job.groups {
        report.list(
            groups.key(name).key("depends_on"),
            &group.depends_on,
            DEPENDENCIES_PER_GROUP,
            |report, at, on| {
                for (noun, name) in [("job", &on.job), ("group", &on.group)] {
                    if let Some(name) = name {
                        report.name(at.key(noun), name, noun);
                    }
                }
            },
        );
    }
    if report.violations.len() > before {
        return;
    }
    for (name, index, wrong) in dependency::faults(&job.key.name, &job.groups) {
        let dependency = &job.groups[&name].depends_on[index];
        let (message, hint) = describe(&job.key.name, &job.groups, &name, dependency, &wrong);
        let violation = report.add(groups.key(&name).key("depends_on").index(index), message).hint(hint);
        violation.absent = wrong == Wrong::Unknown;
    }
}

/// Returns the message and the hint for an invalid dependency.
fn describe(
    job: &str,
    groups: &BTreeMap<String, Box<Group>>,
    name: &str,
    dependency: &Dependency,
    wrong: &Wrong,
) -> (String, String) {
    match wrong {
        Wrong::Empty => ("a dependency names neither `group` nor `job`".to_owned(), DEPENDS_HINT.to_owned()),
        Wrong::Itself if dependency.group.is_none() => {
            let hint = "name one of its other groups: `{group: db}`";
            (format!("group `{name}` waits for all of its own job, itself included"), hint.to_owned())
        }
        Wrong::Itself => {
            let hint = "leave it out; another job is `{job: NAME}`, and tasks of one group are ordered by `lifecycle`";
            (format!("group `{name}` waits for itself"), hint.to_owned())
        }
        Wrong::Unknown => {
            let group = dependency.group.as_deref().unwrap_or_default();
            (format!("job `{job}` has no group `{group}`"), unknown_hint(groups, name, group))
        }
        Wrong::NeverCompletes => {
            let hint = "write `condition: started` or `healthy`; work that ends has `type: batch`, which its group may have for itself";
            (format!("{dependency} belongs to a service, which never completes"), hint.to_owned())
        }
        Wrong::Twice => {
            (format!("group `{name}` waits for {dependency} twice"), "one of them is enough".to_owned())
        }
        Wrong::Cycle(way) => {
            let steps: Vec<String> =
                way.windows(2).map(|pair| format!("`{}` for `{}`", pair[0], pair[1])).collect();
            let first = way.first().map_or("", String::as_str);
            let message = format!("groups wait for each other: `{name}` for `{first}`, {}", steps.join(", "));
            (message, "none of them could ever be placed: leave one of these out".to_owned())
        }
    }
}

fn unknown_hint(groups: &BTreeMap<String, Box<Group>>, name: &str, group: &str) -> String {
    let others = || groups.keys().map(String::as_str).filter(|other| *other != name);
    if let Some(near) = nearest(group, others()) {
        return did_you_mean(near);
    }
    if groups.get(name).is_some_and(|own| own.tasks.contains_key(group)) {
        return format!(
            "`{group}` is a task of group `{name}`: tasks of one group are ordered by `lifecycle`"
        );
    }
    let all: Vec<String> = others().take(10).map(|other| format!("`{other}`")).collect();
    match all.is_empty() {
        true => format!("it has no other group; a job of that name is `{{job: {group}}}`"),
        false => format!("its other groups: {}; a job of that name is `{{job: {group}}}`", all.join(", ")),
    }
}
