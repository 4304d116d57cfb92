//! Converts the container and task settings of a service.

use std::collections::BTreeMap;

use jobspec::validate::rules;
use jobspec::yaml::quote;
use proto::model::{CAPABILITIES, Container, Healthcheck, Logging, Network, Pull, RLIMITS, Rlimit, Task};
use proto::signals;

use super::super::escape_interpolation;
use super::project::Project;
use super::value::{Node, Value};

/// Reads the settings that are passed to Docker.
pub(super) fn read_container_settings(project: &mut Project<'_>, node: &Node, container: &mut Container) {
    // minijob adds an init process by default, but Compose does not. Images with their own init must run as
    // PID 1.
    container.init = false;
    for (key, flag) in container.flags_mut() {
        *flag = project.optional_flag(node, key).unwrap_or(*flag);
    }
    container.devices = devices(project, node);
    // An entry is empty if it consists of an unset variable.
    let mut list = |key| {
        let texts = node.get(key).map(|node| project.texts(node, key)).unwrap_or_default();
        texts.into_iter().filter(|text| !text.is_empty()).collect::<Vec<_>>()
    };
    container.dns = list("dns");
    container.dns_search = list("dns_search");
    container.dns_options = list("dns_opt");
    container.device_cgroup_rules = list("device_cgroup_rules");
    // Compose ignores the host port of an entry such as `8080:80`.
    container.expose =
        list("expose").iter().filter_map(|port| Some(port.rsplit(':').next()?.into())).collect();
    container.group_add = list("group_add");
    container.security_opt = list("security_opt");
    container.tmpfs = list("tmpfs");
    container.extra_hosts = list("extra_hosts").iter().flat_map(|entry| host_entries(entry)).collect();
    container.cap_add = capabilities(project, node, "cap_add");
    container.cap_drop = capabilities(project, node, "cap_drop");
    let mut text = |key| project.nonempty_text(node, key).map(str::to_owned);
    (container.hostname, container.cpuset) = (text("hostname"), text("cpuset"));
    (container.platform, container.runtime) = (text("platform"), text("runtime"));
    (container.domainname, container.uts) = (text("domainname"), text("uts"));
    (container.cgroup, container.cgroup_parent) = (text("cgroup"), text("cgroup_parent"));
    (container.pid, container.ipc, container.userns_mode) = (text("pid"), text("ipc"), text("userns_mode"));
    container.cpu_shares = text("cpu_shares").filter(|shares| shares != "0");
    container.memswap_limit = node.get("memswap_limit").and_then(|limit| match limit.text() {
        Some("-1") => Some("unlimited".to_owned()),
        _ => project.size(limit, "memswap_limit").filter(|bytes| *bytes > 0).map(proto::units::show_size),
    });
    super::deploy::gpus(project, node, container);
    check_security_options(project, node, container);
    container.shm_bytes = node.get("shm_size").and_then(|node| project.size(node, "shm_size"));
    container.entrypoint = node.get("entrypoint").map(|node| command_words(project, node, "entrypoint"));
    container.pull = pull(project, node);
    container.network = network(project, node);
    let mode = node.get("network_mode").and_then(Node::text).unwrap_or_default();
    container.network_of = mode.strip_prefix("container:").map(str::to_owned);
    container.sysctls = project.string_map(node, "sysctls");
    container.labels = labels(project, node);
    if let Some(limits) = node.get("ulimits") {
        ulimits(project, limits, container);
    }
    container.healthcheck = node.get("healthcheck").map(|node| healthcheck(project, node));
    container.logging = node.get("logging").and_then(|node| logging(project, node));
}

/// Reads the settings that containers share with other tasks, such as the arguments, user and stop signal.
pub(super) fn read_task_settings(project: &mut Project<'_>, node: &Node, task: &mut Task) {
    if let Some(command) = node.get("command") {
        let words = command_words(project, command, "command");
        task.args = words.iter().map(|word| escape_interpolation(word)).collect();
    }
    task.user = project.nonempty_text(node, "user").map(str::to_owned);
    if task.user.as_deref().is_some_and(|user| !rules::is_user(user)) {
        let node = node.get("user").unwrap_or(node);
        project.expected::<()>(node, "user", "`USER` or `USER:GROUP`", "");
    }
    task.workdir = project.nonempty_text(node, "working_dir").map(escape_interpolation);
    if let Some(signal) = node.get("stop_signal") {
        match signal.text().and_then(signals::number) {
            Some(number) => task.stop_signal = number,
            None => _ = project.expected::<()>(signal, "stop_signal", "a signal such as `SIGINT`", ""),
        }
    }
    // Docker's default stop timeout, which is longer than minijob's.
    const DEFAULT_STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
    let grace = node.get("stop_grace_period").and_then(|node| project.duration(node, "stop_grace_period"));
    task.stop_timeout = grace.unwrap_or(DEFAULT_STOP_TIMEOUT);
    let score =
        node.get("oom_score_adj").and_then(|node| project.integer(node, "oom_score_adj", -1000, 1000));
    task.confinement.oom_score_adj = score.map(|score| score as i16);
}

/// Reads a command, given as a list or as a string.
fn command_words(project: &mut Project<'_>, node: &Node, key: &str) -> Vec<String> {
    let Some(text) = node.text() else { return project.texts(node, key) };
    let hint = "write a list: `[sh, -c, \"...\"]`";
    let split = match project.is_stack() {
        true => split_stack_words(text).map(|words| (words, None)),
        false => split_words(text),
    };
    let Some((words, operator)) = split else {
        project.error(node.at, format!("`{key}` has an unclosed quote or an unquoted parenthesis"), hint);
        return Vec::new();
    };
    if let Some(operator) = operator {
        project
            .inform(node.at, format!("`{key}` ends at `{operator}`, as in Compose; to use a shell, {hint}"));
    }
    words
}

/// Splits a command as `docker stack deploy` does. `#` starts a comment, and shell operators are plain text. Unlike in
/// a shell, a backslash between double quotes escapes every character.
fn split_stack_words(text: &str) -> Option<Vec<String>> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' if quote != Some('\'') => word.get_or_insert_default().push(chars.next()?),
            '"' | '\'' if quote.is_none_or(|open| open == c) => {
                quote = quote.xor(Some(c));
                word.get_or_insert_default();
            }
            ' ' | '\t' | '\r' | '\n' if quote.is_none() => words.extend(word.take()),
            '#' if word.is_none() => _ = chars.find(|c| *c == '\n'),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Splits a command as Compose does. There are no comments, `\n` and `\t` are escapes, and an unquoted shell
/// operator ends the command. Also returns that operator.
fn split_words(text: &str) -> Option<(Vec<String>, Option<char>)> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    // The character that closes the open quote. Backticks and `$(...)` remain in the word as written.
    let (mut quote, mut operator) = (None, None);
    let mut chars = text.chars();
    while let Some(mut c) = chars.next() {
        let is_bare = quote.is_none();
        match c {
            '\\' if matches!(quote, Some('`' | ')')) => {
                word.get_or_insert_default().push(c);
                c = chars.next()?;
            }
            '\\' if quote != Some('\'') => {
                c = match chars.next()? {
                    'n' => '\n',
                    't' => '\t',
                    other => other,
                }
            }
            ' ' | '\t' | '\r' | '\n' if is_bare => {
                words.extend(word.take());
                continue;
            }
            '"' | '\'' if quote.is_none_or(|open| open == c) => {
                quote = quote.xor(Some(c));
                word.get_or_insert_default();
                continue;
            }
            '`' if quote.is_none_or(|open| open == c) => quote = quote.xor(Some(c)),
            '(' if is_bare && word.as_deref().is_some_and(starts_substitution) => quote = Some(')'),
            ')' if quote == Some(')') => quote = None,
            '(' | ')' if is_bare || quote == Some(')') => return None,
            ';' | '&' | '|' | '<' | '>' if is_bare => {
                // The word before `>` may be a file descriptor.
                word.take_if(|word| {
                    c == '>' && !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit())
                });
                operator = Some(c);
                break;
            }
            _ => {}
        }
        word.get_or_insert_default().push(c);
    }
    words.extend(word);
    quote.is_none().then_some((words, operator))
}

/// Returns whether a `(` after `word` starts `$(...)`. For Compose, even a literal backslash escapes the `$`.
fn starts_substitution(word: &str) -> bool {
    word.ends_with('$') && !word.ends_with("\\$")
}

/// Converts `NAME=ADDRESS,ADDRESS` or `NAME:ADDRESS` to Docker's `NAME:ADDRESS`.
fn host_entries(entry: &str) -> Vec<String> {
    let (name, addresses) = entry.split_once('=').or_else(|| entry.split_once(':')).unwrap_or((entry, ""));
    addresses.split(',').map(|address| format!("{name}:{}", address.trim_matches(['[', ']']))).collect()
}

/// Reads `devices`. A later entry replaces an earlier one with the same path in the container.
fn devices(project: &mut Project<'_>, service: &Node) -> Vec<String> {
    let Some(node) = service.get("devices") else { return Vec::new() };
    let Value::List(items) = &node.value else { return project.texts(node, "devices") };
    let mut devices: Vec<String> = Vec::new();
    for item in items {
        const KEYS: [&str; 3] = ["source", "target", "permissions"];
        project.check_keys(item, "a device", &KEYS);
        let long = || KEYS.iter().filter_map(|key| item.get(key)?.text()).collect::<Vec<_>>().join(":");
        let device = item.text().map_or_else(long, str::to_owned);
        let target = |device: &str| device.split(':').rfind(|part| part.starts_with('/')).map(str::to_owned);
        devices.retain(|other| target(other) != target(&device));
        devices.push(device);
    }
    devices
}

/// Rejects the security options that Compose translates before it passes them to Docker.
fn check_security_options(project: &mut Project<'_>, service: &Node, container: &Container) {
    for option in &container.security_opt {
        let (name, value) = option.split_once(['=', ':']).unwrap_or_default();
        if name == "systempaths" || (name == "seccomp" && !matches!(value, "unconfined" | "builtin")) {
            let at = service.get("security_opt").unwrap_or(service).at;
            let hint = "remove it to use Docker's default";
            project.error(at, format!("{} in `security_opt` is not supported", quote(option)), hint);
        }
    }
}

fn capabilities(project: &mut Project<'_>, node: &Node, key: &str) -> Vec<String> {
    let Some(node) = node.get(key) else { return Vec::new() };
    let mut names = Vec::new();
    for written in project.texts(node, key) {
        let lower = written.to_ascii_lowercase();
        let name = lower.strip_prefix("cap_").unwrap_or(&lower);
        if name != "all" && !CAPABILITIES.contains(&name) {
            let message = format!("unknown capability {} in `{key}`", quote(&written));
            project.error(node.at, message, "for example `NET_ADMIN`");
        } else if !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }
    names
}

fn pull(project: &mut Project<'_>, node: &Node) -> Pull {
    let Some(policy) = node.get("pull_policy") else { return Pull::Missing };
    match policy.text().unwrap_or_default() {
        "always" => Pull::Always,
        "never" => Pull::Never,
        "missing" | "if_not_present" => Pull::Missing,
        "build" => Pull::Missing,
        text if ["daily", "weekly", "every_", "refresh"].iter().any(|word| text.starts_with(word)) => {
            let text = format!(
                "`pull_policy: {text}` becomes `always`: each `minijob run` deploys the newest image"
            );
            project.note(policy.at, text);
            Pull::Always
        }
        _ => {
            project.expected(policy, "pull_policy", "`missing`, `always` or `never`", "").unwrap_or_default()
        }
    }
}

fn network(project: &mut Project<'_>, node: &Node) -> Network {
    let Some(mode) = node.get("network_mode") else { return Network::Bridge };
    match mode.text().unwrap_or_default() {
        "bridge" | "default" | "" => Network::Bridge,
        "host" => Network::Host,
        "none" => Network::None,
        text if text.starts_with("service:") => Network::Shared,
        text if text.starts_with("container:") => {
            let note = format!("`network_mode: {text}` requires that container to run on the same node");
            project.needs(mode.at, format!("the container `{}`", &text["container:".len()..]), note);
            Network::None
        }
        _ => {
            let expected = "`host`, `none`, `bridge`, `service:NAME` or `container:NAME`";
            let hint = "to join a network by name, list it under `networks`";
            project.expected(mode, "network_mode", expected, hint).unwrap_or_default()
        }
    }
}

/// Reads `label_file` and `labels`. Compose does not use `deploy.labels`, but a Swarm stack keeps its Traefik
/// routes there.
fn labels(project: &mut Project<'_>, node: &Node) -> BTreeMap<String, String> {
    let mut labels = super::variables::read_env_files(project, node, "label_file", &Default::default());
    labels.extend(project.string_map(node, "labels"));
    if let Some(deploy) = node.get("deploy").filter(|_| project.options.traefik_consul) {
        labels.extend(project.string_map(deploy, "labels"));
    }
    labels
}

impl Project<'_> {
    /// Reads a mapping of strings. A null value becomes an empty string.
    pub fn string_map(&mut self, node: &Node, key: &str) -> BTreeMap<String, String> {
        let Some(node) = node.get(key) else { return Default::default() };
        if !matches!(node.value, Value::Map(_)) {
            return self.expected(node, key, "a mapping, or a list of `KEY=VALUE`", "").unwrap_or_default();
        }
        let mut pairs = BTreeMap::new();
        for (name, value) in node.entries() {
            let text = match &value.value {
                Value::Null => "",
                _ => self.text(value, &name.text).unwrap_or_default(),
            };
            pairs.insert(name.text.clone(), text.to_owned());
        }
        pairs
    }
}

fn ulimits(project: &mut Project<'_>, node: &Node, container: &mut Container) {
    for (key, value) in node.entries() {
        if !RLIMITS.iter().any(|(name, _)| *name == key.text) {
            project.error(key.at, format!("unknown ulimit {}", quote(&key.text)), "for example `nofile`");
            continue;
        }
        // -1 means unlimited.
        let mut limit = |node: &Node| u64::try_from(project.integer(node, &key.text, -1, i64::MAX)?).ok();
        let (soft, hard) = (value.get("soft"), value.get("hard"));
        let (soft, hard) = (limit(soft.or(hard).unwrap_or(value)), limit(hard.or(soft).unwrap_or(value)));
        container.ulimits.insert(key.text.clone(), Rlimit { soft, hard });
    }
}

fn healthcheck(project: &mut Project<'_>, node: &Node) -> Healthcheck {
    const KEYS: [&str; 7] =
        ["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"];
    project.check_keys(node, "`healthcheck`", &KEYS);
    let is_off = project.optional_flag(node, "disable") == Some(true);
    let test = match node.get("test") {
        _ if is_off => vec!["NONE".to_owned()],
        None => Vec::new(),
        Some(test) => match test.text() {
            Some(line) => vec!["CMD-SHELL".to_owned(), line.to_owned()],
            None => project.texts(test, "test"),
        },
    };
    // A zero duration means the image's default.
    let mut time =
        |key| node.get(key).and_then(|node| project.duration(node, key)).filter(|time| !time.is_zero());
    let (interval, timeout, start_period) = (time("interval"), time("timeout"), time("start_period"));
    let start_interval = time("start_interval");
    let retries = node.get("retries").and_then(|node| project.integer(node, "retries", 0, 1_000_000));
    let retries = retries.and_then(|retries| u32::try_from(retries).ok()).filter(|retries| *retries > 0);
    Healthcheck { test, interval, timeout, start_period, start_interval, retries }
}

fn logging(project: &mut Project<'_>, node: &Node) -> Option<Logging> {
    project.check_keys(node, "`logging`", &["driver", "options"]);
    let driver = project.nonempty_text(node, "driver").unwrap_or("json-file").to_owned();
    let options = project.string_map(node, "options");
    if driver == "none" {
        let text = "`logging` is ignored: each task keeps ten log files of 10MiB; change this with `logs` in a job file";
        project.note(node.at, text);
        return None;
    }
    Some(Logging { driver, options })
}
