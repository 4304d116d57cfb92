//! Rules for the Docker settings of a task.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use proto::model::{CAPABILITIES, Container, Group, ImageName};

use super::report::{Path, Report, Violation};
use super::task::check_rlimits;
use super::{ARGS_PER_TASK, CONTAINER_ENTRIES, PATH_CHARS, RETRIES, rules};
use crate::yaml::{did_you_mean, nearest, quote};

/// The keyword for all capabilities in `cap_add` and `cap_drop`.
pub const ALL_CAPABILITIES: &str = "all";
/// Minimum size of `/dev/shm` in bytes: one page.
pub const MIN_SHM_BYTES: u64 = 4096;
/// The placeholders that the agent replaces in `hostname`.
const HOSTNAME_PLACEHOLDERS: [&str; 5] =
    ["${node.name}", "${attr.hostname}", "${alloc.id}", "${alloc.index}", "${alloc.number}"];

/// Checks one value of a setting from [`Container::lists`] or [`Container::strings`], selected by `key`.
///
/// # Errors
/// Returns a description of the valid values, to follow the word "expected".
pub fn check_value(key: &str, text: &str) -> Result<(), &'static str> {
    if text.is_empty() || text.len() > PATH_CHARS || text.contains(char::is_control) {
        return Err("a single-line string");
    }
    let (is_valid, expected) = match key {
        "ports" => (proto::names::is_name(text), "the name of a port of the group"),
        "hostname" => (
            is_host(&HOSTNAME_PLACEHOLDERS.iter().fold(text.to_owned(), |text, it| text.replace(it, "0"))),
            "a name of letters, digits, `-`, `_` and `.`",
        ),
        "aliases" | "domainname" | "dns_search" => {
            (is_host(text), "a name of letters, digits, `-`, `_` and `.`")
        }
        "extra_hosts" => (is_host_entry(text), "`NAME:ADDRESS`, such as `db:10.0.0.7`"),
        "dns" => (text.parse::<IpAddr>().is_ok(), "the IP address of a DNS server"),
        "cap_add" | "cap_drop" => (
            text == ALL_CAPABILITIES || CAPABILITIES.contains(&text),
            "a capability such as `net_admin`, or `all`",
        ),
        "devices" => (is_device(text), "`/dev/NAME`, `/dev/NAME:/dev/INSIDE` or `/dev/NAME:/dev/INSIDE:rwm`"),
        "group_add" => (rules::is_user(text) && !text.contains(':'), "the name or number of a group"),
        "tmpfs" => (is_tmpfs(text), "an absolute path, or `PATH:OPTIONS` such as `/run:size=64m`"),
        "pid" | "uts" | "userns_mode" => (text == "host", "`host`"),
        "cgroup" => (matches!(text, "host" | "private"), "`host` or `private`"),
        "expose" => (exposed_ports(text).is_some(), "a port such as `80`, `53/udp` or `8000-8010`"),
        "device_cgroup_rules" => (text.split(' ').count() == 3, "a rule such as `c 189:* rwm`"),
        "gpus" => (
            text == "all" || text.parse::<u16>().is_ok() || text.starts_with("device="),
            "`all`, a number, or `device=ID,ID`",
        ),
        "cpu_shares" => (text.parse().is_ok_and(|n: u32| (2..=262_144).contains(&n)), "2 to 262144"),
        "memswap_limit" => {
            (text == "unlimited" || proto::units::parse_size(text).is_ok(), "a size, or `unlimited`")
        }
        "ipc" => (matches!(text, "host" | "private" | "shareable"), "`private`, `shareable` or `host`"),
        "cpuset" => {
            (text.chars().all(|c| c.is_ascii_digit() || c == ',' || c == '-'), "CPUs such as `0-3,7`")
        }
        _ => (!text.contains(char::is_whitespace), "a string without spaces"),
    };
    if is_valid { Ok(()) } else { Err(expected) }
}

/// Expands an entry of `expose` to Docker's port names, such as `80/tcp`. Returns `None` if it is invalid.
#[must_use]
pub fn exposed_ports(text: &str) -> Option<impl Iterator<Item = String>> {
    let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    let is_valid = 0 < first && first <= last && matches!(protocol, "tcp" | "udp" | "sctp");
    is_valid.then(|| (first..=last).map(move |port| format!("{port}/{protocol}")))
}

/// Checks a container that is not part of a job yet. The paths are relative to its task.
#[must_use]
pub fn violations(container: &Container) -> Vec<Violation> {
    let mut report = Report::default();
    check(&mut report, Path::Root, container, None);
    report.violations
}

/// Checks the container of the task at `at`.
pub(super) fn check(report: &mut Report, at: Path<'_>, container: &Container, group: Option<&Group>) {
    let image = container.reference();
    if let Err(reason) = ImageName::parse(&image) {
        let hint = "for example `nginx:1.25` or `registry.local:5000/shop:1.4`";
        report.add(at.key("image"), format!("`image` is {}, which is {reason}", quote(&image))).hint(hint);
    }
    if container.build.is_none()
        && image.starts_with(proto::images::BUILT_PREFIX)
        && !container.image.contains("@sha256:")
    {
        let message = format!("`image` is {}, but a built image is named by its digest", quote(&image));
        report.add(at.key("image"), message).hint("use `build`, or copy the name from `minijob export`");
    }
    let entrypoint = container.entrypoint.as_deref().unwrap_or_default();
    report.list(at.key("entrypoint"), entrypoint, ARGS_PER_TASK, |report, at, word| report.no_nul(at, word));

    let at = at.key("docker");
    for (key, list) in container.lists() {
        let max = if key == "ports" { super::PORTS_PER_GROUP } else { CONTAINER_ENTRIES };
        report.list(at.key(key), list, max, |report, at, value| check_text(report, at, key, value, group));
    }
    for (key, value) in container.strings() {
        value.iter().for_each(|value| check_text(report, at.key(key), key, value, group));
    }
    container.shm_bytes.iter().for_each(|bytes| report.min_size(at.key("shm_size"), *bytes, MIN_SHM_BYTES));
    // Docker has one rule for the names of containers and volumes.
    if let Some(name) = container.name.as_ref().filter(|name| !is_volume_name(name)) {
        report.expected(at.key("name"), name, "a container name of at least two characters").hint(NAME_RULE);
    }
    let volumes = &container.anonymous_volumes;
    report.list(at.key("anonymous_volumes"), volumes, CONTAINER_ENTRIES, |report, at, path| {
        report.path(at, path, rules::absolute);
    });
    if container.network_of.is_some() && container.network != proto::model::Network::None {
        report.add(at.key("network_of"), "`network_of` requires `network: none`");
    }
    if container.gpus.is_none() && !container.gpu_capabilities.is_empty() {
        report.add(at.key("gpu_capabilities"), "`gpu_capabilities` requires `gpus`");
    }
    check_rlimits(report, at.key("ulimits"), &container.ulimits);
    report.entries(at.key("labels"), container.labels.len(), CONTAINER_ENTRIES);
    report.entries(at.key("sysctls"), container.sysctls.len(), CONTAINER_ENTRIES);
    for name in container.sysctls.keys().filter(|name| !is_sysctl(name)) {
        let message = format!("{} is not a valid sysctl name", quote(name));
        report.add(at.key("sysctls").key(name), message).hint("for example `net.core.somaxconn`").at_key();
    }
    if let Some(logging) = &container.logging {
        report.entries(at.key("logging").key("options"), logging.options.len(), CONTAINER_ENTRIES);
    }
    if let Some(check) = &container.healthcheck {
        let at = at.key("healthcheck");
        if report.entries(at.key("test"), check.test.len(), ARGS_PER_TASK)
            && !is_healthcheck_test(&check.test)
        {
            let message = "`test` must be `[NONE]`, `[CMD, PROGRAM, ARGS..]` or `[CMD-SHELL, COMMAND]`";
            let hint = "or write a single string, which runs in the image's shell";
            report.add(at.key("test"), message).hint(hint);
        }
        for (key, time) in [("interval", check.interval), ("timeout", check.timeout)] {
            if let Some(time) = time {
                // Docker treats zero as "use the default".
                report.min_duration(at.key(key), time, Duration::from_millis(1));
            }
        }
        check.retries.into_iter().for_each(|retries| report.integer(at.key("retries"), retries, RETRIES));
    }
}

/// Checks the settings that networks and volumes have in common.
pub(super) fn check_driver(
    report: &mut Report,
    at: Path<'_>,
    driver: Option<&str>,
    options: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
) {
    driver.iter().for_each(|driver| check_text(report, at.key("driver"), "driver", driver, None));
    report.entries(at.key("options"), options.len(), CONTAINER_ENTRIES);
    report.entries(at.key("labels"), labels.len(), CONTAINER_ENTRIES);
}

fn check_text(report: &mut Report, at: Path<'_>, key: &str, value: &str, group: Option<&Group>) {
    if let Err(expected) = check_value(key, value) {
        let near = key.starts_with("cap_").then(|| nearest(value, CAPABILITIES.into_iter())).flatten();
        report.expected(at, value, expected).hint(near.map(did_you_mean).unwrap_or_default());
    } else if let Some(group) = group.filter(|group| key == "ports" && !group.ports.contains_key(value)) {
        let known = || group.ports.keys().map(String::as_str);
        let hint = match nearest(value, known()) {
            Some(near) => did_you_mean(near),
            None if group.ports.is_empty() => format!("write `ports: {{{value}: {{to: 80}}}}` in the group"),
            None => format!("the group has {}", known().map(quote).collect::<Vec<_>>().join(", ")),
        };
        report.add(at, format!("the group has no port {}", quote(value))).hint(hint);
    }
}

/// Returns whether Docker accepts a health check `test`: empty, `NONE`, or `CMD` or `CMD-SHELL` with a
/// command.
#[must_use]
pub fn is_healthcheck_test(test: &[String]) -> bool {
    let Some((kind, rest)) = test.split_first() else { return true };
    match kind.as_str() {
        "NONE" => rest.is_empty(),
        "CMD" | "CMD-SHELL" => !rest.is_empty(),
        _ => false,
    }
}

#[must_use]
pub fn is_volume_name(name: &str) -> bool {
    name.len() > 1 && is_name(name)
}

/// The hint for a name that fails [`is_name`].
pub(super) const NAME_RULE: &str =
    "use letters, digits, `_`, `.` and `-`, and start with a letter or a digit";

/// Returns whether `name` has the syntax of Docker's names for containers, networks and volumes.
pub(super) fn is_name(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    name.len() <= 255 && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(inner)
}

#[must_use]
pub fn is_sysctl(name: &str) -> bool {
    name.contains('.') && is_dotted_name(name)
}

fn is_host(text: &str) -> bool {
    const MAX_LEN: usize = 253;
    text.len() <= MAX_LEN && is_dotted_name(text)
}

fn is_dotted_name(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    text.split('.').all(|part| !part.is_empty() && part.chars().all(inner))
}

fn is_host_entry(text: &str) -> bool {
    // Docker replaces this keyword with the host's address.
    const GATEWAY: &str = "host-gateway";
    let is_address = |address: &str| {
        let bare = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        address == GATEWAY || bare.parse::<IpAddr>().is_ok()
    };
    text.split_once(':').is_some_and(|(name, address)| is_host(name) && is_address(address))
}

fn is_device(text: &str) -> bool {
    let is_path = |path: &str| rules::absolute(path).is_ok();
    let is_access = |access: &str| !access.is_empty() && access.chars().all(|c| matches!(c, 'r' | 'w' | 'm'));
    let parts: Vec<&str> = text.split(':').collect();
    match parts.as_slice() {
        [device] => is_path(device),
        [device, inside] => is_path(device) && (is_path(inside) || is_access(inside)),
        [device, inside, access] => is_path(device) && is_path(inside) && is_access(access),
        _ => false,
    }
}

fn is_tmpfs(text: &str) -> bool {
    let (path, options) = text.split_once(':').unwrap_or((text, "rw"));
    rules::absolute(path).is_ok() && !options.is_empty() && !options.contains(char::is_whitespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_values_are_validated() {
        for (key, good, bad) in [
            ("aliases", "my_db.local", "a b"),
            ("hostname", "db${alloc.number}.${node.name}", "${env.HOME}"),
            ("extra_hosts", "db:10.0.0.7", "db"),
            ("extra_hosts", "six:[::1]", "a:b"),
            ("extra_hosts", "me:host-gateway", ":10.0.0.7"),
            ("dns", "::1", "resolver"),
            ("cap_add", "all", "NET_ADMIN"),
            ("devices", "/dev/kvm:/dev/kvm:rw", "kvm"),
            ("devices", "/dev/fuse:r", "/dev/fuse:x"),
            ("tmpfs", "/run:size=64m,mode=1777", "run"),
            ("pid", "host", "container:x"),
            ("ipc", "shareable", "service:x"),
            ("cpuset", "0-3,7", "all"),
            ("expose", "8000-8010/udp", "80:80"),
            ("gpus", "device=0,1", "some"),
            ("memswap_limit", "unlimited", "-1"),
            ("platform", "linux/arm64", "a b"),
        ] {
            assert_eq!(check_value(key, good), Ok(()), "{key}: {good}");
            assert!(
                check_value(key, bad).is_err()
                    && check_value(key, "").is_err()
                    && check_value(key, "a\nb").is_err(),
                "{key}: {bad}"
            );
        }
    }

    #[test]
    fn healthcheck_test_follows_docker_format() {
        let test =
            |words: &[&str]| is_healthcheck_test(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert!(test(&[]) && test(&["NONE"]) && test(&["CMD", "true"]) && test(&["CMD-SHELL", "exit 0"]));
        assert!(!test(&["curl"]) && !test(&["CMD"]) && !test(&["CMD-SHELL"]) && !test(&["NONE", "a"]));
    }
}
