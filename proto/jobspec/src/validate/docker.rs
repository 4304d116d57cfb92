//! Rules for the Docker settings of a task.

use std::net::IpAddr;

use proto::model::{CAPABILITIES, Container};

use super::rules;
use crate::validate::{CONTAINER_ENTRIES, PATH_CHARS};

/// The word for all capabilities.
pub const ALL_CAPABILITIES: &str = "all";
/// The least of a `/dev/shm` in bytes: a page.
pub const SHM_LEAST: u64 = 4096;

/// Checks a text of a setting of [`Container::lists`] or [`Container::texts`], by the name of its key.
///
/// # Errors
/// What would be right, as in "expected ...".
pub fn text(key: &str, text: &str) -> Result<(), &'static str> {
    if text.is_empty() || text.len() > PATH_CHARS || text.contains(char::is_control) {
        return Err("a text of one line");
    }
    let (fits, right) = match key {
        "ports" => (proto::names::is_name(text), "the name of a port of the group"),
        "aliases" | "hostname" | "dns_search" => {
            (is_host(text), "a name of letters, digits, `-`, `_` and `.`")
        }
        "extra_hosts" => (is_host_entry(text), "`NAME:ADDRESS`, such as `db:10.0.0.7`"),
        "dns" => (text.parse::<IpAddr>().is_ok(), "the address of a name server"),
        "cap_add" | "cap_drop" => (
            text == ALL_CAPABILITIES || CAPABILITIES.contains(&text),
            "a capability such as `net_admin`, or `all`",
        ),
        "devices" => (is_device(text), "`/dev/NAME`, `/dev/NAME:/dev/INSIDE` or `/dev/NAME:/dev/INSIDE:rwm`"),
        "group_add" => (rules::is_user(text) && !text.contains(':'), "the name or number of a group"),
        "tmpfs" => (is_tmpfs(text), "an absolute path, or `PATH:OPTIONS` such as `/run:size=64m`"),
        "pid" => (text == "host", "`host`"),
        "ipc" => (matches!(text, "host" | "private" | "shareable"), "`private`, `shareable` or `host`"),
        "cpuset" => {
            (text.chars().all(|c| c.is_ascii_digit() || c == ',' || c == '-'), "CPUs such as `0-3,7`")
        }
        _ => (!text.contains(char::is_whitespace), "a text without spaces"),
    };
    if fits { Ok(()) } else { Err(right) }
}

/// Returns all that is wrong with the settings of a container, each with the name of its key and what would be right.
#[must_use]
pub fn faults(container: &Container) -> Vec<(&'static str, &'static str)> {
    let lists =
        container.lists().into_iter().flat_map(|(key, list)| list.iter().map(move |text| (key, text)));
    let texts = container.texts().into_iter().filter_map(|(key, text)| Some((key, text.as_ref()?)));
    let mut faults: Vec<(&str, &str)> =
        lists.chain(texts).filter_map(|(key, entry)| Some((key, text(key, entry).err()?))).collect();
    let mut unless = |fits: bool, key, right| faults.extend((!fits).then_some((key, right)));
    unless(proto::model::ImageName::parse(&container.reference()).is_ok(), "image", "the name of an image");
    let counts = container.lists().map(|(_, list)| list.len());
    let maps = [container.sysctls.len(), container.labels.len(), container.ulimits.len()];
    let most = counts.into_iter().chain(maps).max().unwrap_or(0);
    unless(most <= CONTAINER_ENTRIES, "docker", "at most 100 entries of a key");
    unless(container.shm_bytes.is_none_or(|bytes| bytes >= SHM_LEAST), "shm_size", "at least 4KiB");
    unless(
        container.sysctls.keys().all(|name| is_sysctl(name)),
        "sysctls",
        "names such as `net.core.somaxconn`",
    );
    if let Some(check) = &container.healthcheck {
        unless(is_test(&check.test), "healthcheck", "`test` of `CMD`, `CMD-SHELL` or `NONE`");
    }
    faults
}

/// Returns whether a test is what engines know: nothing, `NONE`, `CMD` with a command or `CMD-SHELL` with one line.
#[must_use]
pub fn is_test(test: &[String]) -> bool {
    match test.split_first() {
        None => true,
        Some((kind, rest)) => match kind.as_str() {
            "NONE" => rest.is_empty(),
            "CMD" => !rest.is_empty(),
            "CMD-SHELL" => rest.len() == 1,
            _ => false,
        },
    }
}

/// Returns whether an engine can keep a volume under this name.
#[must_use]
pub fn is_volume(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    (2..=255).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(inner)
}

/// Returns whether a text can be the name of a parameter of the kernel.
#[must_use]
pub fn is_sysctl(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    name.contains('.') && name.split('.').all(|part| !part.is_empty() && part.chars().all(inner))
}

fn is_host(text: &str) -> bool {
    const MOST: usize = 253;
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    text.len() <= MOST && text.split('.').all(|part| !part.is_empty() && part.chars().all(inner))
}

fn is_host_entry(text: &str) -> bool {
    // What the engine puts its own address for.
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
    fn each_setting_knows_what_it_may_be() {
        for (key, good, bad) in [
            ("aliases", "my_db.local", "a b"),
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
            ("platform", "linux/arm64", "a b"),
        ] {
            assert_eq!(text(key, good), Ok(()), "{key}: {good}");
            assert!(
                text(key, bad).is_err() && text(key, "").is_err() && text(key, "a\nb").is_err(),
                "{key}: {bad}"
            );
        }
    }

    #[test]
    fn a_test_is_what_engines_know() {
        let test = |words: &[&str]| is_test(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert!(test(&[]) && test(&["NONE"]) && test(&["CMD", "true"]) && test(&["CMD-SHELL", "exit 0"]));
        assert!(
            !test(&["curl"]) && !test(&["CMD"]) && !test(&["CMD-SHELL", "a", "b"]) && !test(&["NONE", "a"])
        );
    }
}
