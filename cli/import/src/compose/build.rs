//! `build` of a service: an image that is made of files beside it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jobspec::yaml::quote;

use super::environment::Environment;
use super::project::Project;
use super::value::{Node, Span, Value};
use crate::image_build::{Build, Dockerfile};

/// What `build` can say.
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

/// What only another builder knows, and an image would be another one without.
const OF_BUILDKIT: [&str; 5] = ["additional_contexts", "entitlements", "privileged", "secrets", "ssh"];

/// What the image is the same without.
const IDLE: [&str; 6] = ["cache_to", "isolation", "no_cache_filter", "provenance", "sbom", "tags"];

/// Reads how the image of a service is built; `node` is what `build` says.
pub(super) fn build(
    project: &mut Project<'_>,
    service: &str,
    image: &str,
    node: &Node,
    env: &Environment,
) -> Option<Build> {
    let short = node.text().is_some().then_some(node);
    if short.is_none() && !matches!(node.value, Value::Map(_)) {
        return project.expected(node, "build", "a folder", "write `build: ./web`");
    }
    project.known_keys(node, "`build`", &KEYS);
    unread(project, node, image);
    let context = match short.or_else(|| node.get("context")) {
        Some(context) => folder(project, context)?,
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
    let mut flag = |key| node.get(key).and_then(|node| project.flag(node, key)).unwrap_or(false);
    let (pull, no_cache) = (flag("pull"), flag("no_cache"));
    Some(Build {
        service: service.to_owned(),
        image: image.to_owned(),
        dockerfile,
        context,
        target: project.text_of(node, "target").filter(|target| !target.is_empty()).map(str::to_owned),
        args: args(project, node, env),
        labels: project.pairs(node, "labels"),
        cache_from,
        // `=` has become the separator, and `:` is what engines take.
        extra_hosts: extra_hosts.iter().map(|host| host.replacen('=', ":", 1)).collect(),
        network: project.text_of(node, "network").map(str::to_owned),
        shm_bytes: node.get("shm_size").and_then(|node| project.size(node, "shm_size")),
        platform: platform(project, node),
        pull,
        no_cache,
    })
}

/// Says what becomes of keys that the engine's own builder does not know.
fn unread(project: &mut Project<'_>, node: &Node, image: &str) {
    for (key, _) in node.entries() {
        let name = key.text.as_str();
        if OF_BUILDKIT.contains(&name) {
            let hint = format!(
                "`docker buildx build --push -t REGISTRY/{image} ..` does; then name that with `image` and run without `--build`"
            );
            project.fault(key.at, format!("`{name}` of `build` is not known to the engine's builder"), hint);
        } else if IDLE.contains(&name) || name == "ulimits" {
            project.note(key.at, format!("`{name}` of `build` is left out: the image is the same without"));
        }
    }
}

/// Returns the folder that a context means.
fn folder(project: &mut Project<'_>, node: &Node) -> Option<PathBuf> {
    let text = project.text(node, "context")?;
    if ["://", "git@", "github.com/"].iter().any(|sign| text.contains(sign)) {
        let message = format!("{} is on another machine, and nothing is fetched here", quote(text));
        project.fault(node.at, message, "fetch it first, and name the folder");
        return None;
    }
    project.path(node.at, "context", text)
}

/// Reads `args`. One without a value has that of the environment, and is not given where that has none.
fn args(project: &mut Project<'_>, node: &Node, env: &Environment) -> BTreeMap<String, String> {
    let unset: Vec<String> = node
        .get("args")
        .map(Node::entries)
        .unwrap_or_default()
        .iter()
        .filter(|(_, value)| matches!(value.value, Value::Null))
        .map(|(key, _)| key.text.clone())
        .collect();
    let mut args = project.pairs(node, "args");
    for name in unset {
        match env.get(&name) {
            Some(value) => args.insert(name, value),
            None => args.remove(&name),
        };
    }
    args
}

fn platform(project: &mut Project<'_>, node: &Node) -> Option<String> {
    let platforms = project.texts(node.get("platforms")?, "platforms");
    if platforms.len() > 1 {
        let at = node.get("platforms").map_or(node.at, |node| node.at);
        let hint = "name the one that your nodes have";
        project.fault(at, "an image is built for one platform, and here are several", hint);
    }
    platforms.into_iter().next()
}

impl Project<'_> {
    /// Adds what is built. Services that say the same share an image; two that build one name differently are wrong.
    pub fn builds(&mut self, at: Span, build: Build) {
        match self.builds.iter().find(|other| other.image == build.image) {
            None => self.builds.push(build),
            Some(other) if (Build { service: other.service.clone(), ..build.clone() }) == *other => {}
            Some(other) => {
                let message =
                    format!("{} is built by `{}`, too, and differently", build.image, other.service);
                self.fault(at, message, "give each an `image` of its own");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jobspec::yaml::Given;
    use proto::model::Program;

    use super::super::testing::Folder;
    use super::super::{Asked, Facts, convert};
    use super::*;
    use crate::Converted;

    fn read(text: &str) -> (Converted, Facts) {
        let given =
            Given { base: Some(Path::new("/srv/shop")), files: Some(&Folder(&[])), ..Given::default() };
        let environment = BTreeMap::from([("TOKEN".to_owned(), "t".to_owned())]);
        convert("compose.yml", text, &given, &Asked { builds: true, environment, ..Asked::default() })
    }

    #[test]
    fn what_is_built_has_a_name_that_its_tasks_know() {
        let (converted, facts) = read(
            "services:\n  Web:\n    build: .\n  api:\n    image: api:1\n    build:\n      context: ./api\n      dockerfile: ../Dockerfile\n      args: [A=1, TOKEN, NONE]\n      target: run\n  worker: {image: api:1, build: {context: api, dockerfile: ../Dockerfile, args: {A: 1, TOKEN: }, target: run}}\n",
        );
        let jobs = converted.jobs.expect("is right");
        let images: Vec<&str> = jobs[0].groups["shop"]
            .tasks
            .values()
            .filter_map(|task| match &task.program {
                Program::Container(container) => Some(container.image.as_str()),
                Program::Command(_) => None,
            })
            .collect();
        assert_eq!(images, ["api:1", "shop-web", "api:1"]);
        assert_eq!(facts.name, "shop");
        let [web, api] = facts.builds.as_slice() else { panic!("{:?}", facts.builds) };
        assert_eq!((web.image.as_str(), web.context.as_path()), ("shop-web", Path::new("/srv/shop")));
        assert_eq!(api.dockerfile, Dockerfile::File("/srv/shop/api/../Dockerfile".into()));
        let args: Vec<(&str, &str)> =
            api.args.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!((args, api.target.as_deref()), (vec![("A", "1"), ("TOKEN", "t")], Some("run")));
        let needs: Vec<&str> = converted.notes.iter().filter_map(|note| note.needs.as_deref()).collect();
        assert_eq!(needs, ["`run --build`"; 3]);
    }

    #[test]
    fn what_the_engine_cannot_build_is_refused() {
        let faults = |text: &str| read(text).0.jobs.expect_err(text).to_string();
        let said = faults("services:\n  web:\n    build:\n      context: .\n      ssh: [default]\n");
        assert!(said.contains("compose.yml:5:7: `ssh` of `build`") && said.contains("buildx"), "{said}");
        let said = faults("services: {web: {build: 'https://example.org/x.git'}}");
        assert!(said.contains("fetch it first"), "{said}");
        let said = faults("services: {a: {image: x, build: a}, b: {image: x, build: b}}");
        assert!(said.contains("x is built by `a`, too, and differently"), "{said}");
    }
}
