//! Converts the container and task settings of a service.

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
        *flag = node.get(key).and_then(|node| project.flag(node, key)).unwrap_or(*flag);
    }
    let mut list = |key| node.get(key).map(|node| project.texts(node, key)).unwrap_or_default();
    container.dns = list("dns");
    container.dns_search = list("dns_search");
    container.dns_options = list("dns_opt");
    container.devices = list("devices");
    container.group_add = list("group_add");
    container.security_opt = list("security_opt");
    container.tmpfs = list("tmpfs");
    // Compose accepts `host=ip`, but the Docker API expects `host:ip`.
    container.extra_hosts = list("extra_hosts").iter().map(|host| host.replacen('=', ":", 1)).collect();
    container.cap_add = capabilities(project, node, "cap_add");
    container.cap_drop = capabilities(project, node, "cap_drop");
    let mut text = |key| project.optional_text(node, key).filter(|text| !text.is_empty()).map(str::to_owned);
    (container.hostname, container.cpuset) = (text("hostname"), text("cpuset"));
    (container.platform, container.runtime) = (text("platform"), text("runtime"));
    if let (Some(host), Some(domain)) = (&mut container.hostname, text("domainname")) {
        *host = format!("{host}.{domain}");
    }
    container.shm_bytes = node.get("shm_size").and_then(|node| project.size(node, "shm_size"));
    container.entrypoint = node.get("entrypoint").map(|node| command_words(project, node, "entrypoint"));
    container.pull = pull(project, node);
    container.network = network(project, node);
    (container.pid, container.ipc) =
        (namespace_mode(project, node, "pid"), namespace_mode(project, node, "ipc"));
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
        task.args = command_words(project, command, "command")
            .iter()
            .map(|word| escape_interpolation(word))
            .collect();
    }
    task.user = project.optional_text(node, "user").filter(|user| !user.is_empty()).map(str::to_owned);
    if task.user.as_deref().is_some_and(|user| !rules::is_user(user)) {
        let node = node.get("user").unwrap_or(node);
        project.expected::<()>(node, "user", "`USER` or `USER:GROUP`", "");
    }
    task.workdir =
        project.optional_text(node, "working_dir").filter(|dir| !dir.is_empty()).map(escape_interpolation);
    if let Some(signal) = node.get("stop_signal") {
        let known = signal.text().and_then(signals::number);
        let expected = "a signal such as `SIGINT`";
        task.stop_signal = known
            .or_else(|| project.expected(signal, "stop_signal", expected, ""))
            .unwrap_or(task.stop_signal);
    }
    // Docker's default stop timeout, which is longer than minijob's.
    const DEFAULT_STOP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
    let grace = node.get("stop_grace_period").and_then(|node| project.duration(node, "stop_grace_period"));
    task.stop_timeout = grace.unwrap_or(DEFAULT_STOP_TIMEOUT);
    let score =
        node.get("oom_score_adj").and_then(|node| project.integer(node, "oom_score_adj", -1000, 1000));
    task.confinement.oom_score_adj = score.map(|score| score as i16);
}

/// Reads a command, given as a list or as a string that is split by shell rules.
fn command_words(project: &mut Project<'_>, node: &Node, key: &str) -> Vec<String> {
    let Some(text) = node.text() else { return project.texts(node, key) };
    match shlex::split(text) {
        Some(words) => words,
        None => {
            let hint = "close the quote, or write a list: `[sh, -c, \"...\"]`";
            project.error(node.at, format!("`{key}` has an unclosed quote"), hint);
            Vec::new()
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
            project.error(
                node.at,
                format!("unknown capability {} in `{key}`", quote(&written)),
                "for example `NET_ADMIN`",
            );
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
        "build" if project.options.builds => Pull::Missing,
        "build" => {
            project.note(
                policy.at,
                "`pull_policy: build` is ignored: nodes only pull images and do not build them",
            );
            Pull::Missing
        }
        text if ["daily", "weekly", "every_"].iter().any(|word| text.starts_with(word)) => {
            project.note(
                policy.at,
                format!(
                    "`pull_policy: {text}` becomes `always`: the image is pulled for every new allocation"
                ),
            );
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
        _ => {
            let hint = "sharing the network of a container outside this project is not supported";
            let expected = "`host`, `none`, `bridge` or `service:NAME`";
            project.expected(mode, "network_mode", expected, hint).unwrap_or_default()
        }
    }
}

/// Reads `pid` or `ipc`.
fn namespace_mode(project: &mut Project<'_>, service: &Node, key: &str) -> Option<String> {
    let node = service.get(key)?;
    let text = project.text(node, key)?;
    let is_known = text == "host" || (key == "ipc" && matches!(text, "private" | "shareable" | "none"));
    if is_known {
        return Some(text.to_owned());
    }
    project.expected(node, key, "`host`", "sharing this namespace between containers is not supported")
}

/// Reads `labels` and `deploy.labels`. Traefik uses the latter in Swarm mode.
fn labels(project: &mut Project<'_>, node: &Node) -> std::collections::BTreeMap<String, String> {
    let mut labels = project.string_map(node, "labels");
    if let Some(deploy) = node.get("deploy") {
        labels.extend(project.string_map(deploy, "labels"));
    }
    if let Some((key, _)) = node.entry("label_file") {
        let hint = "move its contents to `labels`";
        project.error(key.at, "`label_file` is not supported", hint);
    }
    labels
}

impl Project<'_> {
    /// Reads a mapping of strings. A null value becomes an empty string.
    pub fn string_map(&mut self, node: &Node, key: &str) -> std::collections::BTreeMap<String, String> {
        let Some(node) = node.get(key) else { return Default::default() };
        if !matches!(node.value, Value::Map(_)) {
            return self.expected(node, key, "a mapping, or a list of `KEY=VALUE`", "").unwrap_or_default();
        }
        let mut pairs = std::collections::BTreeMap::new();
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
        let mut limit = |node: &Node| match project.integer(node, &key.text, -1, i64::MAX) {
            Some(-1) | None => None,
            Some(number) => u64::try_from(number).ok(),
        };
        let (soft, hard) = match (value.get("soft"), value.get("hard")) {
            (None, None) => (limit(value), limit(value)),
            (soft, hard) => {
                let (first, second) = (soft.or(hard).unwrap_or(value), hard.or(soft).unwrap_or(value));
                (limit(first), limit(second))
            }
        };
        container.ulimits.insert(key.text.clone(), Rlimit { soft, hard });
    }
}

fn healthcheck(project: &mut Project<'_>, node: &Node) -> Healthcheck {
    const KEYS: [&str; 7] =
        ["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"];
    project.check_keys(node, "`healthcheck`", &KEYS);
    let is_off = node.get("disable").and_then(|node| project.flag(node, "disable")) == Some(true);
    let test = match node.get("test") {
        _ if is_off => vec!["NONE".to_owned()],
        None => Vec::new(),
        Some(test) => match test.text() {
            Some(line) => vec!["CMD-SHELL".to_owned(), line.to_owned()],
            None => project.texts(test, "test"),
        },
    };
    if let Some((key, _)) = node.entry("start_interval") {
        project.note(
            key.at,
            "`start_interval` is ignored: the health check runs every `interval` from the start",
        );
    }
    // A zero duration means the image's default.
    let mut time =
        |key| node.get(key).and_then(|node| project.duration(node, key)).filter(|time| !time.is_zero());
    let (interval, timeout, start_period) = (time("interval"), time("timeout"), time("start_period"));
    let retries = node.get("retries").and_then(|node| project.integer(node, "retries", 0, 1_000_000));
    let retries = retries.and_then(|retries| u32::try_from(retries).ok()).filter(|retries| *retries > 0);
    Healthcheck { test, interval, timeout, start_period, retries }
}

fn logging(project: &mut Project<'_>, node: &Node) -> Option<Logging> {
    project.check_keys(node, "`logging`", &["driver", "options"]);
    let driver = project.optional_text(node, "driver").unwrap_or("json-file").to_owned();
    let options = project.string_map(node, "options");
    // minijob's own `logs` setting replaces Docker's built-in log drivers.
    let is_builtin = matches!(driver.as_str(), "json-file" | "local" | "none" | "");
    if is_builtin {
        if !options.is_empty() || driver == "none" {
            project.note(node.at, "`logging` is ignored: each task keeps ten log files of 10MiB; change this with `logs` in a job file");
        }
        return None;
    }
    Some(Logging { driver, options })
}
