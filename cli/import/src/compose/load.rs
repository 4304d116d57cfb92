//! Loads a project's files into one tree, applying interpolation, `extends`, `include` and override files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jobspec::validate::TASKS_PER_GROUP;
use jobspec::yaml::{self, Inputs, JOB_FILE_BYTES, Mark, PathKind, did_you_mean, nearest, quote};

use super::dotenv;
use super::environment::Environment;
use super::interpolate::{InterpolationError, Scope, interpolate};
use super::merge::{apply_resets, merge, normalize};
use super::project::Project;
use super::value::{Key, Node, Span, TAGS, Value, from_yaml};

/// Maximum length of an `include` or `extends` chain. It also stops any undetected cycle.
const MAX_DEPTH: usize = 20;

/// The top-level sections whose entries are named.
pub(super) const SECTIONS: [&str; 5] = ["services", "volumes", "networks", "secrets", "configs"];

/// Loads the main file and all related files as one tree. Returns `None` if the file is empty or invalid.
pub(super) fn load(project: &mut Project<'_>, name: &str, text: &str, env: &Environment) -> Option<Node> {
    let base = project.given.base.map(Path::to_owned);
    let main_path = Path::new(name).file_name().zip(base.as_deref()).map(|(name, base)| base.join(name));
    let chain: Vec<PathBuf> = main_path.into_iter().collect();
    let mut root = load_file(project, name, text, base.clone(), env, &chain)?;
    for path in &overrides(project, name, env) {
        let origin = Node::new(Project::start(), Value::Null);
        let Some(text) = read_text(project, &origin, path) else { continue };
        let name = project.display_path(path);
        // Paths in override files are relative to the main file.
        let Some(overlay) = load_file(project, &name, &text, base.clone(), env, &chain) else { continue };
        let at = root.at;
        root = merge(root, overlay, "").unwrap_or_else(|| Node::new(at, Value::Map(Vec::new())));
    }
    let mut root = apply_resets(root)?;
    resolve_container_networks(&mut root);
    Some(root)
}

/// Turns `network_mode: container:NAME` into `service:NAME` if the container belongs to this project, so that
/// both are started and replaced together.
fn resolve_container_networks(root: &mut Node) {
    let Some(services) = root_entries(root, "services") else { return };
    let mode_of = |(key, node): &(Key, Node)| {
        let name = node.get("container_name")?.text()?;
        Some((format!("container:{name}"), format!("service:{}", key.text)))
    };
    let modes: BTreeMap<String, String> = services.iter().filter_map(mode_of).collect();
    for (_, service) in services {
        let Value::Map(entries) = &mut service.value else { continue };
        for (_, mode) in entries.iter_mut().filter(|(key, _)| key.text == "network_mode") {
            if let Some(own) = mode.text().and_then(|text| modes.get(text)) {
                mode.value = Value::Text(own.clone());
            }
        }
    }
}

/// Sets the project's name, and returns `env` with that name as `COMPOSE_PROJECT_NAME`. The name is needed
/// before the files are interpolated. Errors in the files are reported when they are loaded.
pub(super) fn name_project(
    project: &mut Project<'_>,
    file: &str,
    text: &str,
    env: &Environment,
) -> Environment {
    const VARIABLE: &str = "COMPOSE_PROJECT_NAME";
    if let Some(stack) = &project.options.stack {
        project.info.name.clone_from(stack);
        return env.clone();
    }
    let name_in = |text: &str| {
        let read = yaml::read_with(file, text, &Inputs::default(), &TAGS, |_, root| {
            Some(from_yaml(root?, 0, &mut |_, _, _| {}).get("name")?.text()?.to_owned())
        });
        let mut names =
            Scope { lookup: &|name| env.get(name), used: BTreeSet::new(), unset: BTreeSet::new() };
        interpolate(&read.ok()??, &mut names).ok()
    };
    let paths = overrides(project, file, env);
    let from_overrides =
        paths.iter().rev().find_map(|path| name_in(&project.read_text(path, JOB_FILE_BYTES).ok()??));
    let lossy = |name: &std::ffi::OsStr| name.to_string_lossy().into_owned();
    let dir = project.given.base.and_then(Path::file_name).or_else(|| Path::new(file).file_stem()).map(lossy);
    let names = [project.options.project.clone(), env.get(VARIABLE), from_overrides, name_in(text)];
    let name = names.into_iter().flatten().find(|name| !name.is_empty());
    project.info.has_derived_name = name.is_none();
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    let plain: String = name.or(dir).unwrap_or_default().to_lowercase().chars().filter(is_allowed).collect();
    let plain = plain.trim_start_matches(['_', '-']);
    project.info.name = if plain.is_empty() { "compose" } else { plain }.to_owned();
    env.with_override(VARIABLE, &project.info.name)
}

/// Returns the files to merge over the main file: the given ones, or the one that `docker compose up` finds.
fn overrides(project: &mut Project<'_>, name: &str, env: &Environment) -> Vec<PathBuf> {
    const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
    if project.options.skip_default_override {
        return project.options.overrides.clone();
    }
    let file = Path::new(name).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let (Some(base), Some(files)) = (project.given.base, project.given.files) else { return Vec::new() };
    if let Some(several) = env.get("COMPOSE_FILE").filter(|files| files.contains([':', ','])) {
        let text = format!(
            "`COMPOSE_FILE` lists several files ({}) and is ignored: pass each one with `-f`",
            quote(&several)
        );
        project.note(Project::start(), text);
    }
    let stems = ["compose", "docker-compose"].into_iter().filter(|_| NAMES.contains(&file));
    let mut paths =
        stems.flat_map(|stem| ["yml", "yaml"].map(|end| base.join(format!("{stem}.override.{end}"))));
    let found = paths.find(|path| matches!(files.stat(path), PathKind::File { .. }));
    if let Some(path) = &found {
        let shown = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let text = format!(
            "{} is merged into this file, as with `docker compose up`; use `-f {file}` to skip it",
            quote(&shown)
        );
        project.inform(Project::start(), text);
    }
    found.into_iter().collect()
}

/// Reads another file of the project. Errors are reported at `origin`, the node that refers to the file.
fn read_text(project: &mut Project<'_>, origin: &Node, path: &Path) -> Option<String> {
    let reason = match project.read_text(path, JOB_FILE_BYTES) {
        Ok(Some(text)) => return Some(text),
        Ok(None) => "no such file".to_owned(),
        Err(reason) => reason,
    };
    let shown = origin.text().map_or_else(|| project.display_path(path), str::to_owned);
    project.reject(origin.at, format!("{}: {reason}", quote(&shown)), "")
}

/// Loads one file and resolves its `include` and `extends`. `chain` lists the files that led to this one,
/// including itself.
fn load_file(
    project: &mut Project<'_>,
    name: &str,
    text: &str,
    base: Option<PathBuf>,
    env: &Environment,
    chain: &[PathBuf],
) -> Option<Node> {
    let mut root = parse_file(project, name, text, base, env)?;
    let file = root.at.file;
    extend_all(project, &mut root, env);
    let Some((_, include)) = root.entry("include") else { return Some(root) };
    let include = include.clone();
    for item in project.items(&include, "include", "a list of files", "write `include: [other.yml]`") {
        let Some(part) = load_include(project, item, env, file, chain) else { continue };
        root = add_included(project, root, part);
    }
    Some(root)
}

/// Parses and interpolates a file, and normalizes its services to the long syntax.
fn parse_file(
    project: &mut Project<'_>,
    name: &str,
    text: &str,
    base: Option<PathBuf>,
    env: &Environment,
) -> Option<Node> {
    // Opening a file has a cost even if the file is small.
    project.count_loaded(text.len() + (16 << 10))?;
    let file = project.add_file(name, text, base);
    let mut errors = Vec::new();
    let read = yaml::read_with(name, text, &Inputs::default(), &TAGS, |_, root| {
        root.map(|root| {
            from_yaml(root, file, &mut |mark, message, hint| errors.push((mark, message, hint.to_owned())))
        })
    });
    let report =
        |(mark, message, hint): (Mark, String, String)| project.error(Span { file, mark }, message, hint);
    errors.into_iter().for_each(report);
    let mut root = match read {
        Ok(root) => root?,
        Err(errors) => {
            project.syntax_errors.extend(errors.0);
            return None;
        }
    };
    if !matches!(root.value, Value::Map(_)) {
        let hint = "a docker-compose file begins with `services:`";
        return project.expected(&root, "the file", "a mapping", hint);
    }
    project.count_loaded(root.bytes())?;
    upgrade_v1(project, &mut root);
    let mut interpolator = Interpolator { env, unset: BTreeSet::new() };
    if let Value::Map(entries) = &mut root.value {
        // `x-` sections only hold anchors, which have already been expanded where they are used.
        entries.retain(|(key, _)| !key.text.starts_with("x-"));
        entries.iter_mut().for_each(|(_, node)| interpolator.apply(project, node));
    }
    for section in ["services", "volumes", "networks"] {
        root_entries(&mut root, section).into_iter().flatten().for_each(|(_, entry)| normalize(entry));
    }
    Some(root)
}

/// Converts version 1 of the Compose format, which has the services at the top level.
fn upgrade_v1(project: &mut Project<'_>, root: &mut Node) {
    let is_service = |node: &Node| node.get("image").is_some() || node.get("build").is_some();
    let is_v1 = root.get("services").is_none() && root.entries().iter().any(|(_, node)| is_service(node));
    if !is_v1 {
        return;
    }
    project
        .inform(root.at, "the file uses Compose format version 1; its top-level keys are read as `services`");
    let services = std::mem::replace(&mut root.value, Value::Null);
    let key = Key { text: "services".into(), at: root.at };
    root.value = Value::Map(vec![(key, Node::new(root.at, services))]);
}

pub(super) fn root_entries<'n>(root: &'n mut Node, section: &str) -> Option<&'n mut Vec<(Key, Node)>> {
    let Value::Map(sections) = &mut root.value else { return None };
    let (_, node) = sections.iter_mut().find(|(key, _)| key.text == section)?;
    match &mut node.value {
        Value::Map(entries) => Some(entries),
        _ => None,
    }
}

/// Interpolates one file and reports each unset variable once.
struct Interpolator<'e> {
    env: &'e Environment,
    unset: BTreeSet<String>,
}

impl Interpolator<'_> {
    fn apply(&mut self, project: &mut Project<'_>, node: &mut Node) {
        match &mut node.value {
            Value::Null => {}
            Value::List(items) => items.iter_mut().for_each(|item| self.apply(project, item)),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, node)| self.apply(project, node)),
            Value::Text(text) if !text.contains('$') => {}
            Value::Text(text) => {
                let lookup = |name: &str| self.env.get(name);
                let mut names = Scope { lookup: &lookup, used: BTreeSet::new(), unset: BTreeSet::new() };
                let filled = interpolate(text, &mut names);
                project.info.variables.extend(names.used);
                for name in names.unset {
                    if self.unset.insert(name.clone()) {
                        let file = if project.is_stack() { "`--env-file`" } else { "in `.env`" };
                        let text = format!(
                            "`{name}` is not set and defaults to an empty string: set it with `--var {name}=...` or {file}"
                        );
                        project.inform(node.at, text);
                    }
                }
                match filled {
                    Ok(filled) => {
                        *text = project.count_loaded(filled.len()).map(|()| filled).unwrap_or_default()
                    }
                    Err(InterpolationError { part, message, hint }) => {
                        project.error(node.at, format!("{}: {message}", quote(&part)), hint);
                    }
                }
            }
        }
    }
}

/// Resolves `extends` for every service of a file.
fn extend_all(project: &mut Project<'_>, root: &mut Node, env: &Environment) {
    let Some(services) = root.get("services").cloned() else { return };
    if services.entries().iter().all(|(_, service)| service.get("extends").is_none()) {
        return;
    }
    if services.entries().len() > TASKS_PER_GROUP {
        return; // The count is rejected later. Copying the services first could use unbounded memory.
    }
    let mut resolver = ExtendsResolver { env, files: BTreeMap::new(), chain: Vec::new() };
    for (key, service) in root_entries(root, "services").into_iter().flatten() {
        if let Some(merged) = resolver.resolve(project, &services, &key.text) {
            *service = merged;
        }
    }
}

struct ExtendsResolver<'e> {
    env: &'e Environment,
    /// A cache of the services of other files. `None` marks an unreadable file.
    files: BTreeMap<PathBuf, Option<Node>>,
    /// The services being resolved, as (file index, name), for cycle detection.
    chain: Vec<(usize, String)>,
}

impl ExtendsResolver<'_> {
    /// Returns a service merged over the service that it extends.
    fn resolve(&mut self, project: &mut Project<'_>, services: &Node, name: &str) -> Option<Node> {
        let (_, service) = services.entry(name)?;
        project.count_loaded(service.bytes())?;
        let Some((_, requested)) = service.entry("extends") else { return Some(service.clone()) };
        let step = (services.at.file, name.to_owned());
        if self.chain.contains(&step) || self.chain.len() >= MAX_DEPTH {
            return project.reject(service.at, format!("{} extends itself", quote(name)), "");
        }
        self.chain.push(step);
        let base = self.base(project, services, requested);
        self.chain.pop();
        let mut own = service.clone();
        if let Value::Map(entries) = &mut own.value {
            entries.retain(|(key, _)| key.text != "extends");
        }
        match base {
            Some(base) => merge(base, own, name),
            None => Some(own),
        }
    }

    /// Returns the service that an `extends` value refers to.
    fn base(&mut self, project: &mut Project<'_>, services: &Node, requested: &Node) -> Option<Node> {
        let (base_name, from) = match requested.text() {
            Some(of) => (Some(of), None),
            None => (requested.get("service").and_then(Node::text), requested.get("file")),
        };
        let Some(of) = base_name else {
            let hint = "write `extends: {service: NAME}`, and add `file: other.yml` if the service is in another file";
            return project.expected(requested, "extends", "a service", hint);
        };
        let Some(from) = from else { return self.find_and_resolve(project, services, requested, of) };
        let path = local_path(project, from, "file")?;
        if !self.files.contains_key(&path) {
            let read = read_text(project, from, &path).and_then(|text| {
                let name = project.display_path(&path);
                parse_file(project, &name, &text, path.parent().map(Path::to_owned), self.env)
            });
            self.files.insert(path.clone(), read.and_then(|root| root.get("services").cloned()));
        }
        let others = self.files.get(&path).cloned().flatten()?;
        self.find_and_resolve(project, &others, from, of)
    }

    fn find_and_resolve(
        &mut self,
        project: &mut Project<'_>,
        services: &Node,
        at: &Node,
        name: &str,
    ) -> Option<Node> {
        if services.get(name).is_some() {
            return self.resolve(project, services, name);
        }
        let names = services.entries().iter().map(|(key, _)| key.text.as_str());
        let hint = nearest(name, names).map(did_you_mean).unwrap_or_default();
        project.reject(at.at, format!("there is no service {} to extend", quote(name)), hint)
    }
}

/// Resolves the path of a local file. Remote files are errors.
fn local_path(project: &mut Project<'_>, node: &Node, key: &str) -> Option<PathBuf> {
    let Some(text) = node.text().filter(|text| !text.is_empty()) else {
        return project.expected(node, key, "a file", "");
    };
    let is_remote = ["://", "git@", "oci:", "github.com/"].iter().any(|sign| text.contains(sign));
    if is_remote {
        let hint = "download it first and use the local file";
        let message = format!("{} is remote, and remote files are not supported", quote(text));
        return project.reject(node.at, message, hint);
    }
    project.path(node.at, key, text)
}

/// Loads an `include` entry, which is one file or a list of files to merge.
fn load_include(
    project: &mut Project<'_>,
    item: &Node,
    env: &Environment,
    from: usize,
    chain: &[PathBuf],
) -> Option<Node> {
    let nodes = item.get("path").unwrap_or(item).one_or_many();
    let paths: Vec<(&Node, PathBuf)> =
        nodes.iter().filter_map(|node| Some((node, local_path(project, node, "include")?))).collect();
    let project_dir =
        item.get("project_directory").and_then(|node| local_path(project, node, "project_directory"));
    let base = project_dir.or_else(|| paths.first()?.1.parent().map(Path::to_owned));
    let env = match (item.get("env_file"), &base) {
        (Some(files), _) => {
            let locate = |file: &Node| Some((file.at, local_path(project, file, "env_file")?));
            let paths: Vec<_> = files.one_or_many().iter().filter_map(locate).collect();
            dotenv::read(project, &paths, env, true)
        }
        (None, Some(base)) if project.base(from) != Some(base) => {
            dotenv::read(project, &[(item.at, base.join(".env"))], env, false)
        }
        _ => env.clone(),
    };
    let mut merged: Option<Node> = None;
    for (named, path) in &paths {
        if chain.contains(path) || chain.len() >= MAX_DEPTH {
            let shown = quote(named.text().unwrap_or_default());
            let hint = "remove one `include` from the cycle";
            project.error(named.at, format!("{shown} includes itself"), hint);
            continue;
        }
        let Some(text) = read_text(project, named, path) else { continue };
        let name = project.display_path(path);
        let next_chain = [chain, std::slice::from_ref(path)].concat();
        let Some(next) = load_file(project, &name, &text, base.clone(), &env, &next_chain) else { continue };
        merged = match merged {
            Some(base) => merge(base, next, ""),
            None => Some(next),
        };
    }
    merged
}

/// Adds the sections of an included file. A duplicate service name is an error, because included files do not
/// override each other.
fn add_included(project: &mut Project<'_>, mut root: Node, part: Node) -> Node {
    let Value::Map(sections) = part.value else { return root };
    for (key, section) in sections.into_iter().filter(|(key, _)| SECTIONS.contains(&key.text.as_str())) {
        let Value::Map(entries) = section.value else { continue };
        if root_entries(&mut root, &key.text).is_none()
            && let Value::Map(all) = &mut root.value
        {
            all.retain(|(other, _)| other.text != key.text);
            all.push((key.clone(), Node::new(section.at, Value::Map(Vec::new()))));
        }
        let Some(existing) = root_entries(&mut root, &key.text) else { continue };
        for (name, node) in entries {
            match existing.iter().find(|(other, _)| other.text == name.text) {
                None => existing.push((name, node)),
                // Two files may declare the same volume or network.
                Some(_) if key.text != "services" => {}
                Some((other, _)) => {
                    let hint = "rename one of the services";
                    let message = format!("an included file also defines the service {}", quote(&name.text));
                    project.error(other.at, message, hint);
                }
            }
        }
    }
    root
}
