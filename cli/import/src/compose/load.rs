//! From files to one tree: variables filled in, services with what they extend, further files laid over and included.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jobspec::validate::{TASKS_PER_GROUP, TRAVELLING_FILE_BYTES};
use jobspec::yaml::{self, Found, JOB_FILE_BYTES, Mark, did_you_mean, nearest, quote};

use super::environment::{self, Environment};
use super::interpolate::{Names, fill};
use super::merge::{lengthen, merge, settled};
use super::project::Project;
use super::value::{Key, Node, Span, TAGS, Value, owned};

/// Files that may include or extend each other in a row: nobody has more, and a cycle ends here at the latest.
const DEEPEST: usize = 20;

/// Sections that hold things by name.
pub(super) const SECTIONS: [&str; 5] = ["services", "volumes", "networks", "secrets", "configs"];

/// Reads the file that was named, and all that belongs to it, as one tree. Nothing where it is no YAML, or holds nothing.
pub(super) fn load(project: &mut Project<'_>, name: &str, text: &str, env: &Environment) -> Option<Node> {
    let base = project.given.base.map(Path::to_owned);
    let own = Path::new(name).file_name().zip(base.as_deref()).map(|(name, base)| base.join(name));
    let way: Vec<PathBuf> = own.into_iter().collect();
    let mut root = document(project, name, text, base.clone(), env, &way)?;
    let over =
        if project.asked.only_these { project.asked.over.clone() } else { usual_over(project, name, env) };
    for path in &over {
        let named = Node::new(Project::start(), Value::Null);
        let Some(text) = text_of(project, &named, path) else { continue };
        let name = project.called(path);
        // Paths in files that are laid over another one are relative to the first.
        let Some(above) = document(project, &name, &text, base.clone(), env, &way) else { continue };
        let at = root.at;
        root = merge(root, above, "").unwrap_or_else(|| Node::new(at, Value::Map(Vec::new())));
    }
    settled(root)
}

/// Returns the file that `docker compose up` lays over one of the usual name.
fn usual_over(project: &mut Project<'_>, name: &str, env: &Environment) -> Vec<PathBuf> {
    const NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
    let file = Path::new(name).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let (Some(base), Some(files)) = (project.given.base, project.given.files) else { return Vec::new() };
    if let Some(several) = env.get("COMPOSE_FILE").filter(|files| files.contains([':', ','])) {
        let text = format!("`COMPOSE_FILE` is {}: name these with `-f`, each one", quote(&several));
        project.note(Project::start(), text);
    }
    let Some((stem, _)) = file.split_once('.').filter(|_| NAMES.contains(&file)) else { return Vec::new() };
    let paths = ["yml", "yaml"].map(|end| base.join(format!("{stem}.override.{end}")));
    let found = paths.into_iter().find(|path| matches!(files.look(path), Found::File { .. }));
    if let Some(path) = &found {
        let shown = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let text = format!(
            "{} lies over it, as for `docker compose up`; `-f {file}` alone leaves it out",
            quote(&shown)
        );
        project.note(Project::start(), text);
    }
    found.into_iter().collect()
}

/// Reads the text of another file of the project; says so where `named` names it if there is none.
fn text_of(project: &mut Project<'_>, named: &Node, path: &Path) -> Option<String> {
    let text = match project.read(path, JOB_FILE_BYTES) {
        Ok(Some(bytes)) => String::from_utf8(bytes).map_err(|_| "it is not UTF-8".to_owned()),
        Ok(None) => Err("there is no such file".to_owned()),
        Err(why) => Err(why),
    };
    match text {
        Ok(text) => Some(text),
        Err(why) => {
            let shown = named.text().map_or_else(|| project.called(path), str::to_owned);
            project.fault(named.at, format!("{}: {why}", quote(&shown)), "");
            None
        }
    }
}

/// Reads one file with what it includes and extends. `way` are the files by which it came to be read, itself included.
fn document(
    project: &mut Project<'_>,
    name: &str,
    text: &str,
    base: Option<PathBuf>,
    env: &Environment,
    way: &[PathBuf],
) -> Option<Node> {
    let mut root = tree(project, name, text, base, env)?;
    let file = root.at.file;
    extend_all(project, &mut root, env);
    let Some((_, include)) = root.entry("include") else { return Some(root) };
    let include = include.clone();
    let Value::List(items) = &include.value else {
        project.expected::<()>(&include, "include", "a list of files", "write `include: [other.yml]`");
        return Some(root);
    };
    for item in items {
        let Some(part) = included(project, item, env, file, way) else { continue };
        root = beside(project, root, part);
    }
    Some(root)
}

/// Reads the text of a file into a tree whose services are in the long form.
fn tree(
    project: &mut Project<'_>,
    name: &str,
    text: &str,
    base: Option<PathBuf>,
    env: &Environment,
) -> Option<Node> {
    let file = project.add(name, text, base);
    let mut faults = Vec::new();
    let read = yaml::read_tagged(name, text, &TAGS, |_, root| {
        root.map(|root| {
            owned(root, file, &mut |mark, message, hint| faults.push((mark, message, hint.to_owned())))
        })
    });
    let note =
        |(mark, message, hint): (Mark, String, String)| project.fault(Span { file, mark }, message, hint);
    faults.into_iter().for_each(note);
    let mut root = match read {
        Ok(root) => root?,
        Err(faults) => {
            project.broken(faults);
            return None;
        }
    };
    if !matches!(root.value, Value::Map(_)) {
        project.expected::<()>(
            &root,
            "the file",
            "a mapping",
            "a docker-compose file begins with `services:`",
        );
        return None;
    }
    first_format(project, &mut root);
    let mut asked = Filling { env, unset: BTreeSet::new() };
    if let Value::Map(entries) = &mut root.value {
        // What is only an anchor for others has been taken over where it is used.
        entries.retain(|(key, _)| !key.text.starts_with("x-"));
        entries.iter_mut().for_each(|(_, node)| asked.fill(project, node));
    }
    let services = root_entries(&mut root, "services");
    services.into_iter().flatten().for_each(|(_, service)| lengthen(service));
    Some(root)
}

/// The first format had services at the top, and nothing else.
fn first_format(project: &mut Project<'_>, root: &mut Node) {
    let is_service = |node: &Node| node.get("image").is_some() || node.get("build").is_some();
    let is_first = root.get("services").is_none() && root.entries().iter().any(|(_, node)| is_service(node));
    if !is_first {
        return;
    }
    project.note(
        root.at,
        "this is the first format of docker-compose, without `services`; it is read as if all stood there",
    );
    let services = std::mem::replace(&mut root.value, Value::Null);
    let key = Key { text: "services".into(), at: root.at };
    root.value = Value::Map(vec![(key, Node::new(root.at, services))]);
}

fn root_entries<'n>(root: &'n mut Node, section: &str) -> Option<&'n mut Vec<(Key, Node)>> {
    let Value::Map(sections) = &mut root.value else { return None };
    let (_, node) = sections.iter_mut().find(|(key, _)| key.text == section)?;
    match &mut node.value {
        Value::Map(entries) => Some(entries),
        _ => None,
    }
}

/// The filling in of one file; what is not set is said once.
struct Filling<'e> {
    env: &'e Environment,
    unset: BTreeSet<String>,
}

impl Filling<'_> {
    fn fill(&mut self, project: &mut Project<'_>, node: &mut Node) {
        match &mut node.value {
            Value::Null => {}
            Value::List(items) => items.iter_mut().for_each(|item| self.fill(project, item)),
            Value::Map(entries) => entries.iter_mut().for_each(|(_, node)| self.fill(project, node)),
            Value::Text(text) if !text.contains('$') => {}
            Value::Text(text) => {
                let lookup = |name: &str| self.env.get(name);
                let mut names = Names { lookup: &lookup, asked: BTreeSet::new(), unset: BTreeSet::new() };
                let filled = fill(text, &mut names);
                project.variables.extend(names.asked);
                for name in names.unset {
                    if self.unset.insert(name.clone()) {
                        let text = format!(
                            "`{name}` is not set, and empty: give it with `--var {name}=...` or in `.env`"
                        );
                        project.note(node.at, text);
                    }
                }
                match filled {
                    Ok(filled) => *text = filled,
                    Err(bad) => {
                        project.fault(node.at, format!("{}: {}", quote(&bad.part), bad.message), bad.hint)
                    }
                }
            }
        }
    }
}

/// Gives every service of a file what it extends.
fn extend_all(project: &mut Project<'_>, root: &mut Node, env: &Environment) {
    let Some(services) = root.get("services").cloned() else { return };
    if services.entries().iter().all(|(_, service)| service.get("extends").is_none()) {
        return;
    }
    if services.entries().len() > TASKS_PER_GROUP {
        return; // Refused where services become tasks; copying them first could take any amount of memory.
    }
    let mut extending = Extending { env, others: BTreeMap::new(), way: Vec::new() };
    for (key, service) in root_entries(root, "services").into_iter().flatten() {
        if let Some(whole) = extending.whole(project, &services, &key.text) {
            *service = whole;
        }
    }
}

/// Services as they are worked out.
struct Extending<'e> {
    env: &'e Environment,
    /// The services of other files; none: it could not be read.
    others: BTreeMap<PathBuf, Option<Node>>,
    /// Which service is extended by which, each with the number of its file.
    way: Vec<(usize, String)>,
}

impl Extending<'_> {
    /// Returns a service with what it extends.
    fn whole(&mut self, project: &mut Project<'_>, services: &Node, name: &str) -> Option<Node> {
        let (_, service) = services.entry(name)?;
        let Some((_, wanted)) = service.entry("extends") else { return Some(service.clone()) };
        let step = (services.at.file, name.to_owned());
        if self.way.contains(&step) || self.way.len() >= DEEPEST {
            project.fault(service.at, format!("{} extends itself", quote(name)), "");
            return None;
        }
        self.way.push(step);
        let base = self.base(project, services, wanted);
        self.way.pop();
        let mut own = service.clone();
        if let Value::Map(entries) = &mut own.value {
            entries.retain(|(key, _)| key.text != "extends");
        }
        match base {
            Some(base) => merge(base, own, name),
            None => Some(own),
        }
    }

    /// Returns what is extended.
    fn base(&mut self, project: &mut Project<'_>, services: &Node, wanted: &Node) -> Option<Node> {
        let (of, from) = match wanted.text() {
            Some(of) => (Some(of), None),
            None => (wanted.get("service").and_then(Node::text), wanted.get("file")),
        };
        let Some(of) = of else {
            let hint = "write `extends: {service: NAME}`, with `file: other.yml` where it is in another file";
            return project.expected(wanted, "extends", "a service", hint);
        };
        let Some(from) = from else { return self.known(project, services, wanted, of) };
        let path = local(project, from, "file")?;
        if !self.others.contains_key(&path) {
            let read = text_of(project, from, &path).and_then(|text| {
                let name = project.called(&path);
                tree(project, &name, &text, path.parent().map(Path::to_owned), self.env)
            });
            self.others.insert(path.clone(), read.and_then(|root| root.get("services").cloned()));
        }
        let others = self.others.get(&path).cloned().flatten()?;
        self.known(project, &others, from, of)
    }

    fn known(&mut self, project: &mut Project<'_>, services: &Node, at: &Node, name: &str) -> Option<Node> {
        if services.get(name).is_some() {
            return self.whole(project, services, name);
        }
        let names = services.entries().iter().map(|(key, _)| key.text.as_str());
        let hint = nearest(name, names).map(did_you_mean).unwrap_or_default();
        project.fault(at.at, format!("there is no service {} to extend", quote(name)), hint);
        None
    }
}

/// Returns the path of a file of this machine.
fn local(project: &mut Project<'_>, node: &Node, key: &str) -> Option<PathBuf> {
    let Some(text) = node.text().filter(|text| !text.is_empty()) else {
        return project.expected(node, key, "a file", "");
    };
    let is_remote = ["://", "git@", "oci:", "github.com/"].iter().any(|sign| text.contains(sign));
    if is_remote {
        let hint = "fetch it first, and name the file";
        project.fault(
            node.at,
            format!("{} is on another machine, and nothing is fetched here", quote(text)),
            hint,
        );
        return None;
    }
    project.path(node.at, key, text)
}

/// Reads what an entry of `include` names: one file, or several that lie over each other.
fn included(
    project: &mut Project<'_>,
    item: &Node,
    env: &Environment,
    from: usize,
    way: &[PathBuf],
) -> Option<Node> {
    let named = item.get("path").unwrap_or(item);
    let nodes = match &named.value {
        Value::List(nodes) => nodes.clone(),
        _ => vec![named.clone()],
    };
    let paths: Vec<(&Node, PathBuf)> =
        nodes.iter().filter_map(|node| Some((node, local(project, node, "include")?))).collect();
    let own = item.get("project_directory").and_then(|node| local(project, node, "project_directory"));
    let base = own.or_else(|| paths.first()?.1.parent().map(Path::to_owned));
    let env = match (item.get("env_file"), &base) {
        (Some(files), _) => {
            let files =
                if let Value::List(files) = &files.value { files.clone() } else { vec![files.clone()] };
            let paths: Vec<_> =
                files.iter().filter_map(|file| Some((file.at, local(project, file, "env_file")?))).collect();
            paths.iter().fold(env.clone(), |env, (at, path)| dotenv(project, *at, path, &env, true))
        }
        (None, Some(base)) if project.base(from) != Some(base) => {
            dotenv(project, item.at, &base.join(".env"), env, false)
        }
        _ => env.clone(),
    };
    let mut whole: Option<Node> = None;
    for (named, path) in &paths {
        if way.contains(path) || way.len() >= DEEPEST {
            let shown = quote(named.text().unwrap_or_default());
            project.fault(named.at, format!("{shown} includes itself"), "take one `include` out");
            continue;
        }
        let Some(text) = text_of(project, named, path) else { continue };
        let name = project.called(path);
        let further = [way, std::slice::from_ref(path)].concat();
        let Some(next) = document(project, &name, &text, base.clone(), &env, &further) else { continue };
        whole = match whole {
            Some(below) => merge(below, next, ""),
            None => Some(next),
        };
    }
    whole
}

/// Puts the variables of a file below others. One that need not be there says nothing where it is not.
pub(super) fn dotenv(
    project: &mut Project<'_>,
    at: Span,
    path: &Path,
    env: &Environment,
    is_needed: bool,
) -> Environment {
    let shown = quote(&project.called(path));
    let read = match project.read(path, TRAVELLING_FILE_BYTES) {
        Ok(None) if !is_needed => return env.clone(),
        Ok(None) => Err("there is no such file".to_owned()),
        Err(_) if !is_needed && project.given.files.is_none() => return env.clone(),
        Err(why) => Err(why),
        Ok(Some(bytes)) => match String::from_utf8(bytes) {
            Ok(text) => environment::variables(&text, env),
            Err(_) => Err("it is not UTF-8".to_owned()),
        },
    };
    match read {
        Ok(variables) => env.above(variables),
        Err(why) => {
            project.fault(at, format!("{shown}: {why}"), "");
            env.clone()
        }
    }
}

/// Adds what another file holds. The same name in both is a fault: neither is meant to lie over the other.
fn beside(project: &mut Project<'_>, mut root: Node, part: Node) -> Node {
    let Value::Map(sections) = part.value else { return root };
    for (key, section) in sections.into_iter().filter(|(key, _)| SECTIONS.contains(&key.text.as_str())) {
        let Value::Map(entries) = section.value else { continue };
        if root_entries(&mut root, &key.text).is_none()
            && let Value::Map(all) = &mut root.value
        {
            all.retain(|(other, _)| other.text != key.text);
            all.push((key.clone(), Node::new(section.at, Value::Map(Vec::new()))));
        }
        let Some(own) = root_entries(&mut root, &key.text) else { continue };
        for (name, node) in entries {
            match own.iter().find(|(other, _)| other.text == name.text) {
                None => own.push((name, node)),
                // Two files may name the same volume or network.
                Some(_) if key.text != "services" => {}
                Some((other, _)) => {
                    let hint = "give one of them another name";
                    let message = format!("a file that is included has a service {}, too", quote(&name.text));
                    project.fault(other.at, message, hint);
                }
            }
        }
    }
    root
}
