//! Rules for a task: its program, environment, files, resources and isolation.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{
    CAPABILITIES, Confinement, Container, Group, Job, Mount, OnChange, Program, RLIMITS, Rlimit, Task,
    TaskFile,
};
use proto::units::{show_cpu, show_size};

use super::report::{Path, Report};
use super::{
    ARGS_PER_TASK, ENV_FILES_PER_TASK, ENV_PER_TASK, FILES_PER_TASK, LOG_FILES, MOUNTS_PER_TASK, NICE,
    OOM_SCORE, PIDS, RELOAD_HINT, TEMPLATES_PER_TASK, docker, networks, rules,
};
use crate::template;
use crate::yaml::{did_you_mean, nearest, quote};

pub(super) fn check(report: &mut Report, at: Path<'_>, task: &Task, group: &Group) {
    match &task.program {
        Program::Command(command) if command.trim().is_empty() => {
            report.add(at.key("command"), "`command` is empty").hint("name the program to run");
        }
        Program::Command(command) => report.no_nul(at.key("command"), command),
        Program::Container(container) => {
            docker::check(report, at, container, Some(group));
            check_host_names(report, at.key("docker"), container);
            networks::check_endpoints(report, at.key("docker").key("networks"), container, group);
        }
    }
    if report.count(at.key("args"), task.args.len(), ARGS_PER_TASK, "arguments", " in a task") {
        report.list(at.key("args"), &task.args, ARGS_PER_TASK, |report, at, arg| report.no_nul(at, arg));
    }
    check_env(report, at.key("env"), &task.env);
    report.list(at.key("env_files"), &task.env_files, ENV_FILES_PER_TASK, |report, at, file| {
        report.path(at.key("path"), &file.path, rules::absolute);
    });
    if let Some(user) = task.user.as_ref().filter(|user| !rules::is_user(user)) {
        report.expected(at.key("user"), user, "the name or number of one user, or `USER:GROUP`");
    }
    if let Some(workdir) = &task.workdir {
        let at = at.key("workdir");
        report.no_nul(at, workdir);
        if workdir.is_empty() {
            report.expected(at, workdir, "a directory").hint("omit `workdir` to use the task directory");
        } else if task.container().is_some() && !workdir.starts_with(['/', '$']) {
            report.expected(at, workdir, "an absolute path in the container");
        }
    }
    if task.stop_signal != task.default_stop_signal() {
        report.integer(at.key("stop_signal"), task.stop_signal, 1..=rules::SIGNAL_MAX.into());
    }
    if !task.before_stop.is_empty() {
        check_command(report, at, "before_stop", &task.before_stop, "write `before_stop: [PROGRAM, ARGS..]`");
        if task.stop_timeout.is_zero() {
            let message = "`before_stop` cannot run, because `stop_timeout` is 0";
            report.add(at.key("before_stop"), message).hint("write `stop_timeout: 10s`").at_key();
        }
    }
    let logs = at.key("logs");
    report.integer(logs.key("max_files"), task.logs.max_files, LOG_FILES);
    report.min_size(logs.key("max_file_size"), task.logs.max_file_bytes, rules::MIN_LOG_FILE_BYTES);
    if let Some(file) = &task.logs.file {
        report.path(logs.key("file"), file, rules::absolute);
    }
    check_files(report, at, task);
    super::artifacts::check(report, at, task);
    super::secrets::check(report, at, task);
    check_mounts(report, at.key("mounts"), task, group);
    check_limits(report, at.key("resources"), task);
    check_confinement(report, at, &task.confinement);
}

/// Reports the host names and networks that a container cannot have in its network mode.
fn check_host_names(report: &mut Report, at: Path<'_>, container: &Container) {
    for (key, is_ignored) in [
        ("hostname", container.hostname.is_some() && container.network_of.is_some()),
        ("aliases", !container.aliases.is_empty() && !container.network.publishes()),
        ("networks", !container.networks.is_empty() && !container.network.publishes()),
    ] {
        if is_ignored {
            let message =
                format!("`{key}` does not apply to a container with `network: {}`", container.network);
            let hint = format!("remove `{key}`, or write `network: bridge`");
            report.add(at.key(key), message).hint(hint).at_key();
        }
    }
}

fn check_env(report: &mut Report, at: Path<'_>, env: &BTreeMap<String, String>) {
    if !report.count(at, env.len(), ENV_PER_TASK, "environment variables", " in a task") {
        return;
    }
    for (name, value) in env {
        if !rules::is_key(name) {
            let message = format!("{} is not a valid variable name", quote(name));
            report.add(at.key(name), message).hint(rules::KEY_RULE).at_key();
        } else if rules::is_reserved_env(name) {
            let message = format!("the variable {} is reserved by minijob", quote(name));
            report.add(at.key(name), message).hint("choose another name").at_key();
        }
        report.no_nul(at.key(name), value);
    }
}

fn check_files(report: &mut Report, at: Path<'_>, task: &Task) {
    let rule = if task.container().is_some() { rules::in_container } else { rules::in_task_dir };
    let before = report.violations.len();
    report.list(at.key("files"), &task.files, FILES_PER_TASK, |report, at, file| {
        report.path(at.key("to"), &file.to, rule);
        report.mode(at.key("mode"), file.mode);
        super::secrets::check_owner(report, at.key("owner"), file.owner, task);
    });
    let files = task.files.iter().map(|file| file.to.as_str());
    if report.violations.len() == before {
        check_overlap(report, at.key("files"), files.clone());
    }
    report.list(at.key("templates"), &task.templates, TEMPLATES_PER_TASK, |report, at, template| {
        if let Some(to) = &template.to {
            report.path(at.key("to"), to, rule);
            report.mode(at.key("mode"), template.mode);
        } else if template.mode != TaskFile::DEFAULT_MODE {
            let message = "a template with `env: true` writes no file";
            report.add(at.key("mode"), message).hint("remove `mode`").at_key();
        }
        let on_change = at.key("on_change");
        match &template.on_change {
            OnChange::Reload(_) | OnChange::Signal(_) if template.to.is_none() => {
                let hint = "with `env: true`, write `on_change: restart` or `on_change: none`";
                report.add(on_change, "the environment of a running task cannot be changed").hint(hint);
            }
            OnChange::Reload(words) => check_command(report, on_change, "reload", words, RELOAD_HINT),
            OnChange::Signal(signal) => {
                report.integer(on_change.key("signal"), *signal, 1..=rules::SIGNAL_MAX.into())
            }
            OnChange::Restart | OnChange::Nothing => {}
        }
    });
    if report.violations.len() == before && !task.templates.is_empty() {
        let templates = task.templates.iter().filter_map(|template| template.to.as_deref());
        check_overlap(report, at.key("templates"), files.chain(templates));
    }
}

/// Checks the sources of all templates of a job in one child process.
pub(super) fn check_templates(report: &mut Report, job: &Job) {
    let (mut places, mut sources) = (Vec::new(), Vec::new());
    for (group, tasks) in job.groups.iter().map(|(name, group)| (name, &group.tasks)) {
        for (name, task) in tasks {
            places.extend((0..task.templates.len()).map(|index| (group, name, index)));
            sources.extend(task.templates.iter().map(|template| template.source.as_str()));
        }
    }
    for (index, error) in template::check_all(&sources) {
        let (group, task, index) = places[index];
        let hint = "use Jinja syntax: `{{ node.name }}`, `{% for s in service(\"web\") %} ... {% endfor %}`";
        let groups = Path::Root.key("groups");
        let group = groups.key(group);
        let tasks = group.key("tasks");
        let task = tasks.key(task);
        let message = format!("invalid template: {error}");
        report.add(task.key("templates").index(index).key("content"), message).hint(hint).or_key("from");
    }
}

/// Checks a program with its arguments, found under `key`.
pub(super) fn check_command(report: &mut Report, at: Path<'_>, key: &str, words: &[String], hint: &str) {
    if words.first().is_none_or(String::is_empty) {
        report.add(at.key(key), format!("`{key}` must start with a program")).hint(hint);
    }
    report.list(at.key(key), words, ARGS_PER_TASK, |report, at, word| report.no_nul(at, word));
}

pub(super) fn check_overlap<'a>(report: &mut Report, at: Path<'_>, paths: impl Iterator<Item = &'a str>) {
    let Some((one, other)) = rules::overlap(paths) else { return };
    if one == other {
        report.add(at, format!("two files are written to {}", quote(one)));
    } else {
        report.add(at, format!("{} is a file, so it cannot contain {}", quote(one), quote(other)));
    }
}

fn check_mounts(report: &mut Report, at: Path<'_>, task: &Task, group: &Group) {
    let mut targets = BTreeSet::new();
    report.list(at, &task.mounts, MOUNTS_PER_TASK, |report, at, mount| {
        if report.path(at.key("to"), &mount.to, rules::absolute)
            && !targets.insert(mount.to.trim_end_matches('/').to_owned())
        {
            report.add(at.key("to"), format!("duplicate mount point {}", quote(&mount.to)));
        }
        let name = &mount.volume;
        match group.volumes.get(name) {
            Some(volume) if volume.is_docker() && task.container().is_none() => {
                let message = format!("volume `{name}` is a Docker volume, but this task is not a container");
                let hint = "process tasks can only mount `path` and `host` volumes";
                report.add(at.key("volume"), message).hint(hint).at_key();
            }
            Some(volume) => check_mount_options(report, at.key("options"), mount, volume.is_docker(), task),
            None => {
                let known = || group.volumes.keys().map(String::as_str);
                let hint = match nearest(name, known()) {
                    Some(near) => did_you_mean(near),
                    None if group.volumes.is_empty() => {
                        format!("declare it: `volumes: {{{name}: {{path: /srv/{name}}}}}` in the group")
                    }
                    None => format!("the group has {}", known().map(quote).collect::<Vec<_>>().join(", ")),
                };
                report.add(at.key("volume"), format!("the group has no volume {}", quote(name))).hint(hint);
            }
        }
    });
}

fn check_mount_options(report: &mut Report, at: Path<'_>, mount: &Mount, is_docker: bool, task: &Task) {
    const PROPAGATION: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];
    let of_source: &[&str] = if is_docker { &["nocopy"] } else { &PROPAGATION };
    let mut remaining = vec![of_source, &["z", "Z"]];
    for option in &mount.options {
        let kind = remaining.iter().position(|words| words.contains(&option.as_str()));
        if let Some(kind) = kind.filter(|_| task.container().is_some()) {
            remaining.remove(kind);
            continue;
        }
        let hint = match task.container() {
            Some(_) => format!("use at most one of `z` and `Z`, and one of `{}`", of_source.join("`, `")),
            None => "only containers have mount options".to_owned(),
        };
        report.add(at, format!("the option {} is not valid for this mount", quote(option))).hint(hint);
    }
}

fn check_limits(report: &mut Report, at: Path<'_>, task: &Task) {
    let (limits, reserved) = (task.limits, task.resources);
    let min = rules::MIN_MEMORY_LIMIT;
    match limits.memory_bytes {
        Some(limit) if limit < min => report.min_size(at.key("memory_limit"), limit, min),
        Some(limit) if limit < reserved.memory_bytes => {
            let (memory, limit) = (show_size(reserved.memory_bytes), show_size(limit));
            let message = format!("`memory_limit` ({limit}) must not be less than `memory` ({memory})");
            let hint = format!("set it to at least `{memory}`");
            report.add(at.key("memory_limit"), message).hint(hint).at_key();
        }
        _ => {}
    }
    let cpu = reserved.cpu_millis.max(1);
    if let Some(limit) = limits.cpu_millis.filter(|limit| *limit < cpu) {
        let [cpu, limit] = [cpu, limit].map(|millis| show_cpu(u32::try_from(millis).unwrap_or(u32::MAX)));
        let message = format!("`cpu_limit` ({limit}) must not be less than `cpu` ({cpu})");
        report.add(at.key("cpu_limit"), message).hint(format!("set it to at least `{cpu}`")).at_key();
    }
    limits.pids.into_iter().for_each(|pids| report.integer(at.key("pids"), pids, PIDS));
}

fn check_confinement(report: &mut Report, at: Path<'_>, confinement: &Confinement) {
    check_rlimits(report, at.key("rlimits"), &confinement.rlimits);
    confinement.nice.into_iter().for_each(|nice| report.integer(at.key("nice"), nice, NICE));
    confinement.oom_score_adj.iter().for_each(|it| report.integer(at.key("oom_score_adj"), *it, OOM_SCORE));
    let capabilities = confinement.capabilities.as_deref().unwrap_or_default();
    report.list(at.key("capabilities"), capabilities, CAPABILITIES.len(), |report, at, name| {
        if !CAPABILITIES.contains(&name.as_str()) {
            let longer = CAPABILITIES.into_iter().find(|known| name.len() > 2 && known.starts_with(name));
            let near = longer.or_else(|| nearest(name, CAPABILITIES.into_iter())).map(did_you_mean);
            let hint = near.unwrap_or_else(|| {
                "see capabilities(7) for valid names, such as `net_bind_service`".to_owned()
            });
            report.add(at, format!("unknown capability {}", quote(name))).hint(hint);
        }
    });
}

pub(super) fn check_rlimits(report: &mut Report, at: Path<'_>, limits: &BTreeMap<String, Rlimit>) {
    let known = || RLIMITS.iter().map(|(name, _)| *name);
    for (name, Rlimit { soft, hard }) in limits {
        let at = at.key(name);
        if !known().any(|known| known == name) {
            let all = || format!("valid names: {}", known().collect::<Vec<_>>().join(", "));
            let hint = nearest(name, known()).map_or_else(all, did_you_mean);
            report.add(at, format!("unknown rlimit {}", quote(name))).hint(hint).at_key();
        } else if let Some(value) = (*soft).max(*hard).filter(|value| *value > rules::MAX_RLIMIT) {
            report.expected(at, &value.to_string(), "a whole number or `unlimited`");
        } else if hard.is_some_and(|hard| soft.is_none_or(|soft| soft > hard)) {
            let message = format!("the soft limit of {} exceeds its hard limit", quote(name));
            report.add(at.key("soft"), message).hint("lower `soft` or raise `hard`").at_key();
        }
    }
}
