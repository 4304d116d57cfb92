//! `minijob plan`: previews the changes and placements for job files. With `--lose`, simulates the loss of
//! nodes.

mod loss;
mod ports;
mod rollout;

use std::path::PathBuf;

use proto::ids::JobKey;
use proto::view::{Candidate, Change, Choice, GroupPlan, List, Plan, RunsPreview};
use similar::{ChangeTag, TextDiff};

use super::run::{ImageUpdates, Purpose, build_images, image_lines, ownership, plan_one_of, prune};
use crate::api_client::with_servers;
use crate::config::docker_socket::DockerSocket;
use crate::exit::{Exit, Failure};
use crate::files;
use crate::global::Global;
use crate::output::{Cell, Out, Progress, Stderr, Tone, cells, count};

const EXAMPLES: &str = "\
Examples:
  minijob plan web.yml                    Preview changes and placements
  minijob plan --exit-code jobs/          Exit with 10 if anything would change
  minijob plan --prune jobs/              Also show jobs removed from jobs/
  minijob plan --lose n1                  Check that all jobs fit without n1
  minijob plan --lose-domain sm1 web.yml  Simulate losing a failure domain

Nothing is changed. Placements reflect the current state of the cluster and may
differ when the job is submitted. The plan also lists the ports that each group
opens on its nodes.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Job files, directories of *.yml and *.yaml files, or `-` for standard input
    #[arg(required_unless_present_any = ["lose", "lose_domain", "files"], value_name = "FILE")]
    pub paths: Vec<PathBuf>,
    /// Exit with code 10 if anything would change
    #[arg(long, conflicts_with_all = ["lose", "lose_domain"])]
    pub exit_code: bool,
    /// Also show the jobs that `run --prune` would stop
    #[arg(long, conflicts_with_all = ["lose", "lose_domain"])]
    pub prune: bool,
    /// Show what `run --replace` would do
    #[arg(long, conflicts_with_all = ["lose", "lose_domain"])]
    pub replace: bool,
    /// Simulate losing this node after submitting the files, and exit with code 1 if any allocation would not
    /// fit (repeatable)
    #[arg(long, value_name = "NODE")]
    pub lose: Vec<String>,
    /// Simulate losing all nodes in this failure domain (repeatable)
    #[arg(long, value_name = "DOMAIN")]
    pub lose_domain: Vec<String>,
    /// Preview `minijob run --pull`
    #[arg(long)]
    pub pull: bool,
    /// Preview `minijob run --build`
    #[arg(long, conflicts_with_all = ["lose", "lose_domain"])]
    pub build: bool,
    #[command(flatten)]
    pub docker: DockerSocket,
    #[command(flatten)]
    pub reading: files::ReadOptions,
}

#[derive(serde::Serialize)]
struct JsonOutput {
    #[serde(flatten)]
    plans: List<Plan>,
    /// With `--prune`, the jobs that would be stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pruned: Option<Vec<JobKey>>,
}

/// The exit code of `--exit-code` when something would change.
const EXIT_CHANGED: Exit = Exit(10);

pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut loaded = if args.paths.is_empty() && args.reading.compose.files.is_empty() {
        files::Loaded::default()
    } else {
        let mut reading = args.reading.clone();
        reading.compose.builds = args.build;
        let loaded = super::run::target::load(&args.paths, reading, false, global)??;
        loaded.print_notes(Stderr::new(global), true);
        loaded
    };
    if !args.lose.is_empty() || !args.lose_domain.is_empty() {
        return loss::main(&args.lose, &args.lose_domain, &loaded.jobs, global);
    }
    let mut out = Out::new(global);
    let sets = if args.prune { prune::sets(&args.paths)? } else { prune::Sets::new() };
    let (plans, pruned) = with_servers(global, async |servers| {
        let stderr = Stderr::new(global);
        let images = ImageUpdates::new(&loaded, args.pull, &args.docker).await?;
        let node = args.reading.node.as_deref();
        ownership::add_claims(&servers, &mut loaded.jobs, node, args.replace).await?;
        build_images(&mut loaded.jobs, Purpose::Plan, &args.docker, &servers, &mut Progress::new(global))
            .await?;

        let mut plans = Vec::new();
        for job in &loaded.jobs {
            plans.push(plan_one_of(&servers, job, &loaded.jobs, &images).await?);
        }
        Ok((plans, prune::find(&servers, &sets, &loaded.jobs, args.replace, stderr).await?))
    })?;
    let pruned: Vec<JobKey> = pruned.into_iter().map(|removed| removed.key).collect();
    let changes = !pruned.is_empty() || plans.iter().any(|plan| plan.changed);
    if out.json {
        let revision = plans.iter().map(|plan| plan.revision).max().unwrap_or_default();
        let plans = List { items: plans, next: None, revision, warnings: Vec::new() };
        out.write_json(&JsonOutput { plans, pruned: args.prune.then_some(pruned) })?;
    } else {
        for plan in &plans {
            show(&mut out, plan)?;
            for line in plan.groups.iter().flat_map(|(group, plan)| ports::lines(group, plan)) {
                out.toned(line.tone, &line.text)?;
            }
        }
        for key in pruned {
            out.toned(Tone::Warn, &format!("{key}: would stop, no longer defined in the directory"))?;
        }
    }
    Ok(if changes && args.exit_code { EXIT_CHANGED } else { Exit::SUCCESS })
}

fn show(out: &mut Out, plan: &Plan) -> Result<(), Failure> {
    let Plan { name, version, .. } = plan;
    let key = JobKey::new(&plan.namespace, name);
    image_lines(&key, &plan.image_notes).try_for_each(|line| out.toned(line.tone, &line.text))?;
    plan.warnings.iter().try_for_each(|text| out.toned(Tone::Warn, &format!("{key}: warning: {text}")))?;
    let start = if plan.runs.is_some() { "resume" } else { "start" };
    let headline = match plan.present {
        _ if !plan.changed => {
            out.line(&format!("{name}: nothing would change, version {version}"))?;
            return plan.runs.as_ref().map_or(Ok(()), |runs| show_runs(out, plan, runs));
        }
        None => "new".to_owned(),
        Some(_) if plan.starts && plan.changes.is_empty() => format!("would {start}, version {version}"),
        Some(on_existing) if plan.starts => format!("would {start}, version {on_existing} -> {version}"),
        Some(on_existing) => format!("version {on_existing} -> {version}"),
    };
    out.toned(Tone::Strong, &format!("{name}: {headline}"))?;
    for change in &plan.changes {
        for (tone, text) in change_lines(change) {
            out.toned(tone, &format!("  {text}"))?;
        }
    }
    if plan.changes_omitted > 0 {
        out.line(&format!("  and {} more", plan.changes_omitted))?;
    }
    if let Some(runs) = &plan.runs {
        return show_runs(out, plan, runs);
    }
    let headings = ["GROUP", "DESIRED", "UNCHANGED", "IN PLACE", "REPLACED", "STOPPED", "PLACEMENTS"];
    out.table(&headings, plan.groups.iter().map(|(group, plan)| row(group, plan)))?;
    show_preempted(out, plan, "")?;
    for (group, plan) in &plan.groups {
        for line in plan.rollout.iter().flat_map(|rollout| rollout::lines(group, rollout)) {
            out.toned(line.tone, &line.text)?;
        }
        if let Some(waiting) = &plan.waiting {
            let text =
                format!("{group}: {} of {} would wait: {}", waiting.count, plan.desired, waiting.message());
            out.toned(Tone::Warn, &text)?;
            if plan.unchanged > 0 {
                out.line(&format!("{group}: the running allocations would keep running"))?;
            }
        }
        // Show only the first placement as an example. The JSON output has more.
        plan.choices.first().map_or(Ok(()), |choice| show_choice(out, choice))?;
    }
    Ok(())
}

fn show_preempted(out: &mut Out, plan: &Plan, subject: &str) -> Result<(), Failure> {
    let jobs: Vec<String> = plan.preempted.iter().map(|(job, count)| format!("{job} ({count})")).collect();
    if jobs.is_empty() {
        return Ok(());
    }
    out.toned(Tone::Warn, &format!("{subject}would preempt lower-priority jobs: {}", jobs.join(", ")))
}

/// Prints when a job would run.
pub(super) fn show_schedule(out: &mut Out, name: &str, runs: &RunsPreview) -> Result<(), Failure> {
    let Some(schedule) = &runs.schedule else {
        return out.line(&format!("{name}: runs only on request, with `minijob trigger {name}`"));
    };
    out.line(&format!("{name}: runs {schedule}"))?;
    out.line(&format!("{name}: next times: {}", runs.next.join(", ")))
}

/// Prints when a job would run, and whether a run would fit.
fn show_runs(out: &mut Out, plan: &Plan, runs: &RunsPreview) -> Result<(), Failure> {
    let name = &plan.name;
    show_schedule(out, name, runs)?;
    if let Some(queued) = runs.queued.filter(|_| plan.changed) {
        out.line(&format!("{name}: {} would use the new version", count(queued, "queued run")))?;
    }
    for group in plan.groups.values() {
        if group.unchanged > 0 && plan.changed {
            let runs = count(group.unchanged as usize, "run");
            out.line(&format!("{name}: {runs} in progress would continue unchanged"))?;
        }
        if let Some(node) = group.placed.keys().next() {
            out.line(&format!("{name}: at present, a run would fit on {node}"))?;
        }
        if let Some(waiting) = &group.waiting {
            out.toned(Tone::Warn, &format!("{name}: at present, a run would wait: {}", waiting.message()))?;
        }
    }
    show_preempted(out, plan, &format!("{name}: a run "))
}

/// Prints the candidate nodes for one allocation, with their scores.
fn show_choice(out: &mut Out, choice: &Choice) -> Result<(), Failure> {
    let nodes = if choice.feasible == 1 { "1 node".to_owned() } else { format!("{} nodes", choice.feasible) };
    out.toned(Tone::Dim, &format!("{}: feasible on {nodes}", choice.name))?;
    choice.candidates.iter().try_for_each(|scored| out.line(&format!("  {}", describe_candidate(scored))))
}

/// Describes a candidate node's scores and, if it lost, the reason. Affinity, spread and failure domain
/// appear only if they have an effect.
fn describe_candidate(scored: &Candidate) -> String {
    let mut parts = Vec::new();
    if scored.affinity != 0 {
        parts.push(format!("affinity {:+}", scored.affinity));
    }
    if scored.spread_cost != 0 {
        parts.push(format!("spread cost {}", scored.spread_cost));
    }
    if scored.in_domain != scored.anti_affinity {
        parts.push(format!("{} of this group in the failure domain", scored.in_domain));
    }
    parts.push(format!("{} of this group on the node", scored.anti_affinity));
    let Candidate { cpu_percent, memory_percent, .. } = scored;
    parts.push(format!("{cpu_percent}% cpu and {memory_percent}% memory used after placement"));
    let rejection =
        if scored.behind.is_empty() { String::new() } else { format!("; not chosen: {}", scored.behind) };
    format!("{}: {}{rejection}", scored.node, parts.join(", "))
}

fn row(group: &str, plan: &GroupPlan) -> Vec<Cell> {
    let nodes: Vec<String> = plan.placed.iter().map(|(node, count)| format!("{node} ({count})")).collect();
    cells![group, plan.desired, plan.unchanged, plan.in_place, plan.replaced, plan.stopped, nodes.join(", ")]
}

/// Number of unchanged lines shown around each change in a diff.
const CONTEXT_LINES: usize = 1;

/// Formats a change, such as `~ groups.web.count: 2 -> 3`. Added and removed keys get `+` and `-`. A changed
/// multi-line value is shown as a diff.
fn change_lines(change: &Change) -> Vec<(Tone, String)> {
    let key = &change.key;
    let is_multiline = |value: &String| value.trim_end().contains('\n');
    let suffix =
        |value: &str| if value.is_empty() { String::new() } else { format!(": {}", value.trim_end()) };
    match (&change.before, &change.after) {
        (Some(before), Some(after)) if is_multiline(before) || is_multiline(after) => {
            let mut lines = vec![(Tone::Warn, format!("~ {key}:"))];
            lines.extend(diff_lines(before, after));
            lines
        }
        (Some(before), Some(after)) => {
            vec![(Tone::Warn, format!("~ {key}: {} -> {}", before.trim_end(), after.trim_end()))]
        }
        (None, Some(after)) if is_multiline(after) => multiline_value(Tone::Good, '+', key, after),
        (Some(before), None) if is_multiline(before) => multiline_value(Tone::Bad, '-', key, before),
        (None, Some(after)) => vec![(Tone::Good, format!("+ {key}{}", suffix(after)))],
        (Some(before), None) => vec![(Tone::Bad, format!("- {key}{}", suffix(before)))],
        (None, None) => vec![(Tone::Plain, format!("~ {key}"))],
    }
}

fn multiline_value(tone: Tone, sign: char, key: &str, value: &str) -> Vec<(Tone, String)> {
    let first = (tone, format!("{sign} {key}:"));
    std::iter::once(first).chain(value.lines().map(|line| (tone, format!("    {sign} {line}")))).collect()
}

/// Returns a line diff with context. `...` marks omitted unchanged lines.
fn diff_lines(before: &str, after: &str) -> Vec<(Tone, String)> {
    let diff = TextDiff::from_lines(before, after);
    let mut shown = Vec::new();
    let mut next = 0;
    for group in diff.grouped_ops(CONTEXT_LINES) {
        let start = group.first().map_or(0, |op| op.old_range().start);
        if start > next {
            shown.push((Tone::Dim, "      ...".to_owned()));
        }
        next = group.last().map_or(next, |op| op.old_range().end);
        for line in group.iter().flat_map(|op| diff.iter_changes(op)) {
            let (tone, sign) = match line.tag() {
                ChangeTag::Equal => (Tone::Dim, ' '),
                ChangeTag::Delete => (Tone::Bad, '-'),
                ChangeTag::Insert => (Tone::Good, '+'),
            };
            shown.push((tone, format!("    {sign} {}", line.value().trim_end())));
        }
    }
    if next < before.lines().count() {
        shown.push((Tone::Dim, "      ...".to_owned()));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(before: Option<&str>, after: Option<&str>) -> Vec<String> {
        let own = |value: Option<&str>| value.map(str::to_owned);
        let change = Change { key: "args".into(), before: own(before), after: own(after) };
        change_lines(&change).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn multiline_value_is_shown_as_a_diff() {
        let script = |port: &str| format!("- -c\n- |\n  cd /srv\n  exec serve {port}\n  a\n  b\n");
        let shown = texts(Some(&script("80")), Some(&script("8080")));
        let expected = [
            "~ args:",
            "      ...",
            "        cd /srv",
            "    -   exec serve 80",
            "    +   exec serve 8080",
            "        a",
            "      ...",
        ];
        assert_eq!(shown, expected);
        assert_eq!(texts(None, Some("- a\n- b\n")), ["+ args:", "    + - a", "    + - b"]);
    }

    #[test]
    fn single_line_value_is_shown_inline() {
        assert_eq!(texts(Some("2"), Some("3")), ["~ args: 2 -> 3"]);
        assert_eq!(texts(None, Some("blue")), ["+ args: blue"]);
        assert_eq!(texts(Some(""), None), ["- args"]);
    }
}
