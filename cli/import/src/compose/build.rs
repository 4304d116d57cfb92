//! Converts the `build` section of a service.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jobspec::yaml::quote;

use super::environment::Environment;
use super::project::Project;
use super::value::{Node, Span, Value};
use crate::image_build::{Build, Dockerfile};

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

/// Keys that require BuildKit. They are errors, because ignoring them would change the image.
const BUILDKIT_KEYS: [&str; 5] = ["additional_contexts", "entitlements", "privileged", "secrets", "ssh"];

/// Keys that are ignored because they do not affect the image.
const IGNORED_KEYS: [&str; 6] = ["cache_to", "isolation", "no_cache_filter", "provenance", "sbom", "tags"];

pub(super) fn build(
    project: &mut Project<'_>,
    service: &str,
    image: &str,
    node: &Node,
    env: &Environment,
) -> Option<Build> {
    let short = node.text().is_some().then_some(node);
    if short.is_none() && !matches!(node.value, Value::Map(_)) {
        return project.expected(node, "build", "a directory", "write `build: ./web`");
    }
    project.check_keys(node, "`build`", &KEYS);
    check_unsupported_keys(project, node, image);
    let context = match short.or_else(|| node.get("context")) {
        Some(context) => context_dir(project, context)?,
        None => project.path(node.at, "context", ".")?,
    };
    let dockerfile = match (node.get("dockerfile_inline"), node.get("dockerfile")) {
        (Some(text), _) => Dockerfile::Text(project.text(text, "dockerfile_inline")?.to_owned()),
        (None, named) => {
            let name = named.and_then(|node| project.text(node, "dockerfile")).unwrap_or("Dockerfile");
            Dockerfile::File(context.join(name))
        }
    };
    let mut list = |key| node.get(key).map(|node| project.texts(node, key)).unwrap_or_default();
    let (cache_from, extra_hosts) = (list("cache_from"), list("extra_hosts"));
    let mut flag = |key| project.optional_flag(node, key).unwrap_or(false);
    let (pull, no_cache) = (flag("pull"), flag("no_cache"));
    Some(Build {
        service: service.to_owned(),
        image: image.to_owned(),
        dockerfile,
        context,
        target: project.nonempty_text(node, "target").map(str::to_owned),
        args: args(project, node, env),
        labels: project.string_map(node, "labels"),
        cache_from,
        // Compose accepts `host=ip`, but the Docker API expects `host:ip`.
        extra_hosts: extra_hosts.iter().map(|host| host.replacen('=', ":", 1)).collect(),
        network: project.optional_text(node, "network").map(str::to_owned),
        shm_bytes: node.get("shm_size").and_then(|node| project.size(node, "shm_size")),
        platform: platform(project, node),
        pull,
        no_cache,
    })
}

/// Reports the keys that Docker's legacy builder does not support.
fn check_unsupported_keys(project: &mut Project<'_>, node: &Node, image: &str) {
    for (key, _) in node.entries() {
        let name = key.text.as_str();
        if BUILDKIT_KEYS.contains(&name) {
            let hint = format!(
                "build the image with `docker buildx build --push -t REGISTRY/{image} ..`, set `image` to it, and run without `--build`"
            );
            let message = format!("`{name}` of `build` requires BuildKit, which is not supported");
            project.error(key.at, message, hint);
        } else if IGNORED_KEYS.contains(&name) || name == "ulimits" {
            project.inform(key.at, format!("`{name}` of `build` is ignored: it does not affect the image"));
        }
    }
}

/// Resolves a build context to a local directory. Remote contexts are errors.
fn context_dir(project: &mut Project<'_>, node: &Node) -> Option<PathBuf> {
    let text = project.text(node, "context")?;
    if ["://", "git@", "github.com/"].iter().any(|sign| text.contains(sign)) {
        let message = format!("{} is remote, and remote build contexts are not supported", quote(text));
        return project.reject(node.at, message, "download it first and use the local directory");
    }
    project.path(node.at, "context", text)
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

fn platform(project: &mut Project<'_>, node: &Node) -> Option<String> {
    let node = node.get("platforms")?;
    let platforms = project.texts(node, "platforms");
    if platforms.len() > 1 {
        let hint = "list only the platform of your nodes";
        project.error(node.at, "multi-platform builds are not supported", hint);
    }
    platforms.into_iter().next()
}

impl Project<'_> {
    /// Adds an image build. Identical builds of one image are merged, and conflicting ones are an error.
    pub fn add_build(&mut self, at: Span, build: Build) {
        match self.info.builds.iter().find(|other| other.image == build.image) {
            None => self.info.builds.push(build),
            Some(other) if (Build { service: other.service.clone(), ..build.clone() }) == *other => {}
            Some(other) => {
                let message =
                    format!("{} is also built by `{}`, with different settings", build.image, other.service);
                self.error(at, message, "give each service a different `image`");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jobspec::yaml::Inputs;
    use proto::model::Program;

    use super::super::testing::FakeDir;
    use super::super::{Options, convert};
    use super::*;
    use crate::Imported;

    fn read(text: &str) -> Imported {
        let given =
            Inputs { base: Some(Path::new("/srv/shop")), files: Some(&FakeDir(&[])), ..Inputs::default() };
        let environment = BTreeMap::from([("TOKEN".to_owned(), "t".to_owned())]);
        convert("compose.yml", text, &given, &Options { builds: true, environment, ..Options::default() })
    }

    #[test]
    fn tasks_use_the_names_of_built_images() {
        let converted = read(
            "services:\n  Web:\n    build: .\n  api:\n    image: api:1\n    build:\n      context: ./api\n      dockerfile: ../Dockerfile\n      args: [A=1, TOKEN, NONE]\n      target: run\n  worker: {image: api:1, build: {context: api, dockerfile: ../Dockerfile, args: {A: 1, TOKEN: }, target: run}}\n",
        );
        let jobs = converted.jobs.expect("is right");
        let images: Vec<&str> = jobs[0]
            .groups
            .values()
            .flat_map(|group| group.tasks.values())
            .filter_map(|task| match &task.program {
                Program::Container(container) => Some(container.image.as_str()),
                Program::Command(_) => None,
            })
            .collect();
        assert_eq!(images, ["api:1", "shop-web", "api:1"]);
        let info = converted.project.expect("a project");
        assert_eq!(info.name, "shop");
        let [web, api] = info.builds.as_slice() else { panic!("{:?}", info.builds) };
        assert_eq!((web.image.as_str(), web.context.as_path()), ("shop-web", Path::new("/srv/shop")));
        assert_eq!(api.dockerfile, Dockerfile::File("/srv/shop/api/../Dockerfile".into()));
        let args: Vec<(&str, &str)> =
            api.args.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!((args, api.target.as_deref()), (vec![("A", "1"), ("TOKEN", "t")], Some("run")));
        let needs: Vec<&str> = converted.notes.iter().filter_map(|note| note.needs.as_deref()).collect();
        assert_eq!(needs, ["`run --build`"; 3]);
    }

    #[test]
    fn unsupported_builds_are_rejected() {
        let errors = |text: &str| read(text).jobs.expect_err(text).to_string();
        let message = errors("services:\n  web:\n    build:\n      context: .\n      ssh: [default]\n");
        assert!(
            message.contains("compose.yml:5:7: `ssh` of `build`") && message.contains("buildx"),
            "{message}"
        );
        let message = errors("services: {web: {build: 'https://example.org/x.git'}}");
        assert!(message.contains("download it first"), "{message}");
        let message = errors("services: {a: {image: x, build: a}, b: {image: x, build: b}}");
        assert!(message.contains("x is also built by `a`, with different settings"), "{message}");
    }
}
