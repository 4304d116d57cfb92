//! Golden tests of scheduling plans: small scenarios with their decisions in human-readable form.
//!
//! Each file in `plans/` is a script that runs line by line. The expected output of `decide` and `list`
//! follows on lines that start with `>`. `MJ_GOLDEN=write` regenerates the output; review the diff before
//! committing it.
//!
//! Script commands:
//!
//! - `# ...`: a comment.
//! - `node NAME cpu=4 memory=8GiB domain=a allow=/srv rack=r1`: register a node. Other keys become `meta`
//!   attributes.
//! - `run`, followed by an indented job file: submit its jobs.
//! - `stop JOB`: stop a job.
//! - `decide`: update reservations, schedule all jobs in priority order and apply the plan.
//! - `list`: print the non-terminal allocations.
//! - `act`: let agents apply their assignments, and wait until the started allocations are healthy.
//! - `settle`: repeat `decide` and `act` without output until nothing changes.
//! - `fail ALLOCATION`, `complete ALLOCATION`: make the newest allocation of a slot exit.
//! - `lose NODE`, `recover NODE`, `cordon NODE`, `uncordon NODE`, `drain NODE`: change a node's state.
//! - `advance 5s`: advance the clock.
//! - `preemption on`, `preemption off`: change the setting.
//! - `placement spread`, `placement pack`: change the setting.

use std::collections::BTreeMap;
use std::path::PathBuf;

use proto::ids::{AllocId, JobKey, NodeId};
use proto::model::{Desired, ExitReason, NodeIdentity, Resources, StopReason};
use proto::units::{parse_duration, parse_size};
use server_core::scheduler::Decision;
use server_core::state::{Alloc, DecidingScore, Kind, RolloutStep, Strategy};

use crate::world::World;

/// Milliseconds that `act` waits for started allocations to become healthy.
const ACT_MS: u64 = 2000;

fn plans_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("model/plans")
}

#[test]
fn plans_match_golden_files() {
    let writes = std::env::var("MJ_GOLDEN").is_ok_and(|mode| mode == "write");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(plans_dir()).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 12, "plan files are missing");
    let mut differ = Vec::new();
    for file in files {
        let expected = std::fs::read_to_string(&file).unwrap();
        let actual = play(&expected, &file.display().to_string());
        if writes {
            std::fs::write(&file, &actual).unwrap();
        } else if expected != actual {
            differ.push(format!("{}:\n{actual}", file.display()));
        }
    }
    assert!(
        differ.is_empty(),
        "plans differ (run with MJ_GOLDEN=write to update them):\n\n{}",
        differ.join("\n\n")
    );
}

/// Runs a script and returns it with the current output of its commands.
fn play(text: &str, file: &str) -> String {
    let mut world = World::new();
    let mut output = String::new();
    let mut lines = text.lines().filter(|line| !line.starts_with('>')).peekable();
    while let Some(line) = lines.next() {
        output.push_str(line);
        output.push('\n');
        if line == "run" {
            let mut jobs = String::new();
            while let Some(line) = lines.next_if(|line| line.starts_with("    ")) {
                output.push_str(line);
                output.push('\n');
                jobs.push_str(&line[4..]);
                jobs.push('\n');
            }
            let jobs = jobspec::jobfile::parse(file, &jobs).unwrap_or_else(|faults| panic!("{faults}"));
            jobs.into_iter().for_each(|job| world.put(job));
        } else if line == "decide" {
            let before = world.clone();
            world.update_reservations();
            let decision = world.decide_and_apply();
            describe(&before, &decision, &world)
                .iter()
                .for_each(|line| output.push_str(&format!("> {line}\n")));
            assert_eq!(world.state.check(), vec![], "{file}");
        } else if line == "list" {
            list(&world).iter().for_each(|line| output.push_str(&format!("> {line}\n")));
        } else if !line.is_empty() && !line.starts_with('#') {
            run_command(&mut world, line).unwrap_or_else(|| panic!("{file}: invalid command `{line}`"));
        }
    }
    output
}

/// Lists the non-terminal allocations with their nodes.
fn list(world: &World) -> Vec<String> {
    let format_alloc = |alloc: &Alloc| {
        let node = &world.state.nodes.get(&alloc.node).unwrap().identity.name;
        let stop_reason = if let Desired::Stop(reason) = alloc.desired { reason.as_str() } else { "" };
        let is_lost = if alloc.lost { ", lost" } else { "" };
        let stop_suffix =
            if stop_reason.is_empty() { String::new() } else { format!(", stopping: {stop_reason}") };
        format!("{} on {node}{is_lost}{stop_suffix}{}", alloc.name(), describe_role(alloc))
    };
    world.live().iter().map(format_alloc).collect()
}

/// Returns a suffix that describes a replacement, or an empty string.
fn describe_role(alloc: &Alloc) -> String {
    alloc.replacement().map(|it| format!("; replacement, {}", it.stage.order().as_str())).unwrap_or_default()
}

fn run_command(world: &mut World, line: &str) -> Option<()> {
    let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
    match word {
        "node" => world.register(parse_node(world, rest)?, vec![]),
        "stop" => drop(world.apply(Kind::StopJob { key: JobKey::new("default", rest), purge: false })),
        "act" => {
            world.run_agents(|_| true);
            world.advance(ACT_MS);
        }
        "settle" => world.settle_healthy(),
        "fail" => world.report_exit(alloc(world, rest)?, ExitReason::Exit(1)),
        "complete" => world.report_exit(alloc(world, rest)?, ExitReason::Exit(0)),
        "lose" => world.lose(node(world, rest)?),
        "recover" => world.recover(node(world, rest)?, true),
        "cordon" => world.cordon(node(world, rest)?, true),
        "uncordon" => world.cordon(node(world, rest)?, false),
        "drain" => world.drain(node(world, rest)?, None),
        "preemption" => world.allow_preemption(rest == "on"),
        "placement" => world.set_placement(Strategy::ALL.into_iter().find(|it| it.name() == rest)?),
        "advance" => world.advance(parse_duration(rest).ok()?.as_millis() as u64),
        _ => return None,
    }
    Some(())
}

fn parse_node(world: &World, line: &str) -> Option<NodeIdentity> {
    let mut words = line.split_whitespace();
    let name = words.next()?.to_owned();
    let mut attributes: BTreeMap<&str, &str> =
        words.map(|word| word.split_once('=')).collect::<Option<_>>()?;
    let cpu_millis = 1000 * attributes.remove("cpu")?.parse::<u64>().ok()?;
    let memory_bytes = parse_size(attributes.remove("memory")?).ok()?;
    let failure_domain = attributes.remove("domain").map(str::to_owned);
    let allowed = attributes.remove("allow").map(|path| (format!("volume.{path}"), "1".to_owned()));
    let meta = attributes.into_iter().map(|(key, value)| (format!("meta.{key}"), value.to_owned()));
    let attributes = meta.chain(allowed).collect();
    Some(NodeIdentity {
        id: NodeId(100 + world.state.nodes.len() as u64),
        machine_id: name.clone(),
        name,
        boot_id: "b".into(),
        address: "127.0.0.1".into(),
        version: "0".into(),
        capacity: Resources { cpu_millis, memory_bytes },
        attributes,
        failure_domain,
        leaving: None,
    })
}

fn node(world: &World, name: &str) -> Option<NodeId> {
    world.state.nodes.named(name).next().map(|node| node.identity.id)
}

fn alloc(world: &World, name: &str) -> Option<AllocId> {
    world.live().into_iter().rfind(|alloc| alloc.name() == name).map(|alloc| alloc.id)
}

/// Returns the `job.group` that each node is reserved for.
fn reservations(world: &World) -> BTreeMap<NodeId, String> {
    world.memory.reservations().map(|(node, job, group)| (node, format!("{job}.{group}"))).collect()
}

/// Formats a decision with one line per action.
fn describe(world: &World, decision: &Decision, after: &World) -> Vec<String> {
    let mut lines = Vec::new();
    let name = |id| world.state.allocs.get(id).map(|alloc| alloc.name()).unwrap_or_default();
    let (reserved_before, reserved) = (reservations(world), reservations(after));
    for stop in &decision.plan.stops {
        let mut line = format!("stop {}: {}", name(stop.alloc), stop.reason.as_str());
        if stop.reason == StopReason::Preempted {
            let node = world.state.allocs.get(stop.alloc).unwrap().node;
            line.push_str(&format!(", on {node} for {}", reserved[&node]));
        }
        lines.push(line);
    }
    lines.extend(decision.plan.steps.iter().map(|step| match &step.step {
        RolloutStep::HandOver(id) => format!("hand {} over to its replacement", name(*id)),
        RolloutStep::TimeOut(id) => format!("{} has timed out", name(*id)),
        RolloutStep::CrashLoop(alloc) => format!("fail the crash loop of {alloc}"),
        RolloutStep::FailStart(alloc) => format!("{alloc} has failed to start"),
        RolloutStep::GiveUpRun(run) => format!("give up run {run} of {}", step.job),
        RolloutStep::Move(node, _) => format!("move {} to {node}", step.job),
        RolloutStep::CompleteMove(id) => format!("{} has moved", name(*id)),
        RolloutStep::FailRebalance(reason) => format!("cancel the moves of {}: {reason}", step.job),
        RolloutStep::Promote => format!("promote version {} of {}", step.version, step.job),
        RolloutStep::Succeed => format!("version {} of {} is stable", step.version, step.job),
        RolloutStep::Block(blocked) => {
            format!("version {} of {} is blocked: {blocked:?}", step.version, step.job)
        }
        RolloutStep::Unblock => format!("version {} of {} continues", step.version, step.job),
        RolloutStep::Fail(reason) => format!("version {} of {} has failed: {reason}", step.version, step.job),
    }));
    let is_new = |(node, owner): &(&NodeId, &String)| reserved_before.get(node) != Some(owner);
    lines.extend(
        reserved.iter().filter(is_new).map(|(node, owner)| format!("{node} is reserved for {owner}")),
    );
    let released = reserved_before.keys().filter(|node| !reserved.contains_key(node));
    lines.extend(released.map(|node| format!("{node} is no longer reserved")));
    for update in &decision.plan.updates {
        lines.push(format!("update {} to version {}", name(update.alloc), update.version));
    }
    for placed in &decision.placements {
        let suffix = placed.runner_up.map_or(String::new(), |next| {
            format!("; preferred over {} because of {}", next.node, score_name(next.deciding_score))
        });
        let record = after.state.jobs.get(&placed.job).unwrap();
        let new =
            record.replacement_of(&placed.group, placed.index).and_then(|id| after.state.allocs.get(id));
        let new = new.filter(|new| new.created == after.state.revision);
        lines.push(format!("{placed}{suffix}{}", new.map(describe_role).unwrap_or_default()));
    }
    for wait in &decision.plan.waits {
        lines.push(match wait.message.as_str() {
            "" => format!("{}.{} is no longer waiting", wait.job, wait.group),
            reason => format!("{} of {}.{} wait: {reason}", wait.count, wait.job, wait.group),
        });
    }
    for (job, at) in &decision.wake_at {
        lines.push(format!("reevaluate {job} in {} ms", at.0 - world.state.now.0));
    }
    if lines.is_empty() {
        lines.push("no changes".to_owned());
    }
    // Replace node IDs with names.
    let named = |line: &String| {
        let nodes = world.state.nodes.iter();
        nodes.fold(line.clone(), |line, (id, node)| line.replace(&id.to_string(), &node.identity.name))
    };
    lines.iter().map(named).collect()
}

const fn score_name(score: DecidingScore) -> &'static str {
    match score {
        DecidingScore::Affinity => "affinity",
        DecidingScore::Spread => "spread",
        DecidingScore::StartFailure => "start failures",
        DecidingScore::Domain => "failure domain",
        DecidingScore::AntiAffinity => "anti-affinity",
        DecidingScore::Load => "load",
        DecidingScore::BinPack => "bin packing",
        DecidingScore::Id => "its lower ID",
    }
}
