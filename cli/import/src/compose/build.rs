//! Converts the `build` section of a service.

use std::collections::BTreeMap;

use jobspec::yaml::quote;
use proto::model::Build;

use super::environment::Environment;
use super::project::Project;
use super::value::{Node, Value};

const KEYS: [&str; 25] = [
    "additional_contexts",
    "args",
    "cache_from",
    "cache_to",
    "context",
    "dockerfile",
    "dockerfile_inline",
    "entitlements",
    "extra_hosts",
    "isolation",
    "labels",
    "network",
    "no_cache",
    "no_cache_filter",
    "platforms",
    "privileged",
    "provenance",
    "pull",
    "sbom",
    "secrets",
    "shm_size",
    "ssh",
    "tags",
    "target",
    "ulimits",
];

/// Keys that are ignored because they do not affect the image.
const IGNORED_KEYS: [&str; 5] = ["isolation", "provenance", "sbom", "tags", "ulimits"];

/// Keys with a value, a list or a mapping, and the flag of `docker build` for each item.
const FLAGS: [(&str, &str); 9] = [
    ("cache_from", "--cache-from"),
    ("cache_to", "--cache-to"),
    ("entitlements", "--allow"),
    ("extra_hosts", "--add-host"),
    ("labels", "--label"),
    ("network", "--network"),
    ("no_cache_filter", "--no-cache-filter"),
    ("shm_size", "--shm-size"),
    ("ssh", "--ssh"),
];
const SWITCHES: [(&str, &str); 3] =
    [("no_cache", "--no-cache"), ("privileged", "--allow=security.insecure"), ("pull", "--pull")];

pub(super) fn build(project: &mut Project<'_>, node: &Node, root: &Node, env: &Environment) -> Option<Build> {
    let short = node.text().is_some().then_some(node);
    if short.is_none() && !matches!(node.value, Value::Map(_)) {
        return project.expected(node, "build", "a directory", "write `build: ./web`");
    }

    project.check_keys(node, "`build`", &KEYS);
    for (key, _) in node.entries() {
        if IGNORED_KEYS.contains(&key.text.as_str()) {
            project.inform(
                key.at,
                format!("`{}` of `build` is ignored: it does not affect the image", key.text),
            );
        } else if key.text == "platforms" {
            project
                .inform(key.at, "`platforms` of `build` is ignored: the image is built for the job's nodes");
        }
    }

    let context = match short.or_else(|| node.get("context")) {
        Some(context) => {
            project.text(context, "context").and_then(|text| location(project, context, text))?
        }
        None => location(project, node, ".")?,
    };
    let dockerfile_inline = project.optional_text(node, "dockerfile_inline").map(str::to_owned);
    Some(Build {
        context,
        dockerfile: project
            .nonempty_text(node, "dockerfile")
            .filter(|_| dockerfile_inline.is_none())
            .map(str::to_owned),
        dockerfile_inline,
        target: project.nonempty_text(node, "target").map(str::to_owned),
        args: args(project, node, env),
        options: options(project, node, root),
    })
}

fn options(project: &mut Project<'_>, node: &Node, root: &Node) -> Vec<String> {
    let mut options = Vec::new();
    for (key, flag) in FLAGS {
        // Older versions of Docker accept only `host:address`.
        let separator = if key == "extra_hosts" { ":" } else { "=" };
        options.extend(
            items(project, node, key)
                .iter()
                .map(|item| format!("{flag}={}", item.replacen('=', separator, 1))),
        );
    }
    for (key, flag) in SWITCHES {
        if project.optional_flag(node, key) == Some(true) {
            options.push(flag.to_owned());
        }
    }

    for item in items(project, node, "additional_contexts") {
        let (name, place) = item.split_once('=').unwrap_or((&item, "."));
        if place.starts_with("service:") {
            project.error(
                node.at,
                format!("the build context {} is not supported", quote(place)),
                "use a stage of one Dockerfile",
            );
        }
        options.extend(location(project, node, place).map(|place| format!("--build-context={name}={place}")));
    }
    if let Some(Value::List(secrets)) = node.get("secrets").map(|secrets| &secrets.value) {
        options.extend(secrets.iter().filter_map(|item| secret(project, item, root)));
    }
    options
}

/// Returns a value, the items of a list, or the entries of a mapping as `KEY=VALUE`.
fn items(project: &mut Project<'_>, node: &Node, key: &str) -> Vec<String> {
    let Some(value) = node.get(key) else { return Vec::new() };
    if !matches!(value.value, Value::Map(_)) {
        return value.text().map_or_else(|| project.texts(value, key), |text| vec![text.to_owned()]);
    }

    let entries = project.string_map(node, key).into_iter();
    entries.map(|(name, value)| if value.is_empty() { name } else { format!("{name}={value}") }).collect()
}

fn secret(project: &mut Project<'_>, item: &Node, root: &Node) -> Option<String> {
    let name = project.text(item.get("source").unwrap_or(item), "secrets")?;
    let id = project.optional_text(item, "target").unwrap_or(name);
    let source = |key| root.get("secrets")?.get(name)?.get(key);

    match (source("file"), source("environment").and_then(Node::text)) {
        (Some(file), _) => Some(format!("--secret=id={id},src={}", location(project, file, file.text()?)?)),
        (None, Some(variable)) => Some(format!("--secret=id={id},env={variable}")),
        (None, None) => {
            let message =
                format!("the build needs the secret {}, which has no `file` or `environment`", quote(name));
            project.reject(item.at, message, "add one of them under the top-level `secrets`")
        }
    }
}

/// Returns a URL as it is, and a path as an absolute one.
fn location(project: &mut Project<'_>, node: &Node, text: &str) -> Option<String> {
    if Build::is_remote(text) {
        return Some(text.to_owned());
    }
    Some(project.path(node.at, "context", text)?.display().to_string())
}

/// Reads `args`. An argument without a value is taken from the environment, or omitted if it is not set
/// there.
fn args(project: &mut Project<'_>, node: &Node, env: &Environment) -> BTreeMap<String, String> {
    let mut args = project.string_map(node, "args");
    for (key, _) in node.section("args").iter().filter(|(_, value)| matches!(value.value, Value::Null)) {
        match env.get(&key.text) {
            Some(value) => args.insert(key.text.clone(), value),
            None => args.remove(&key.text),
        };
    }
    args
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jobspec::yaml::Inputs;

    use super::super::testing::FakeDir;
    use super::super::{Options, convert};
    use super::*;

    fn read(service: &str, builds: bool) -> Option<Build> {
        let given =
            Inputs { base: Some(Path::new("/srv/shop")), files: Some(&FakeDir(&[])), ..Inputs::default() };
        let environment = BTreeMap::from([("TOKEN".to_owned(), "t".to_owned())]);
        let text = format!("services:\n  web: {service}\nsecrets: {{npm: {{environment: TOKEN}}}}");
        let converted =
            convert("compose.yml", &text, &given, &Options { builds, environment, ..Options::default() });
        let mut job = converted.jobs.unwrap().remove(0);
        job.containers_mut().next().unwrap().build.as_deref().cloned()
    }

    #[test]
    fn named_image_is_built_only_on_request() {
        assert_eq!(read("{build: .}", false).unwrap().context, "/srv/shop");
        assert_eq!(read("{image: web, build: .}", false), None);
        assert!(read("{image: web, build: .}", true).is_some());
        assert!(read("{image: web, build: ., pull_policy: build}", false).is_some());
    }

    #[test]
    fn settings_become_arguments_of_docker_build() {
        let service = "{build: {context: api, args: [A=1, TOKEN, NONE], ssh: [default], secrets: [npm], pull: true, \
                       labels: {a: b}, extra_hosts: [db=10.0.0.1], additional_contexts: {lib: ../lib}}}";
        let build = read(service, false).unwrap();

        assert_eq!(build.context, "/srv/shop/api");
        assert_eq!(build.args, [("A".into(), "1".into()), ("TOKEN".into(), "t".into())].into());
        assert_eq!(
            build.options.join(" "),
            "--add-host=db:10.0.0.1 --label=a=b --ssh=default --pull --build-context=lib=/srv/lib --secret=id=npm,env=TOKEN"
        );
    }
}
