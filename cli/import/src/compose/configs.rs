//! Converts `configs` and `secrets` to bind mounts, to files in the job, or to references to the cluster's secrets.

use bytes::Bytes;
use jobspec::validate::EMBEDDED_FILE_BYTES;
use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::model::{FileOwner, SecretRef, TaskFile};

use super::context::ServiceContext;
use super::project::{LARGE_FILE_HINT, Project};
use super::value::Node;
use super::volumes::{ResolvedMount, Source, bind, has_other_writer};

/// The differences between configs and secrets.
struct Kind {
    /// The key, both in a service and at the top level.
    key: &'static str,
    singular: &'static str,
    /// The directory against which a relative target is resolved.
    default_dir: &'static str,
}

const KINDS: [Kind; 2] = [
    Kind { key: "configs", singular: "config", default_dir: "/" },
    Kind { key: "secrets", singular: "secret", default_dir: "/run/secrets/" },
];

/// Returns the mounts for a service's configs and secrets. As in Compose, a `file` is bind-mounted, unless
/// `embeds` is set or the file is a stack. External secrets, and the external configs of a stack, are added to
/// `secrets` instead.
pub(super) fn mounts(
    project: &mut Project<'_>,
    service: &Node,
    context: &ServiceContext<'_>,
    embeds: bool,
    secrets: &mut Vec<SecretRef>,
) -> Vec<ResolvedMount> {
    let mut files: Vec<ResolvedMount> = Vec::new();
    for kind in &KINDS {
        let Some(references) = service.get(kind.key) else { continue };
        for item in project.items(references, kind.key, "a list of names", "") {
            let Some(file) = file(project, item, kind, context, embeds, secrets) else { continue };
            files.retain(|other| other.to != file.to);
            files.push(file);
        }
    }
    files
}

fn file(
    project: &mut Project<'_>,
    item: &Node,
    kind: &Kind,
    context: &ServiceContext<'_>,
    embeds: bool,
    secrets: &mut Vec<SecretRef>,
) -> Option<ResolvedMount> {
    project.check_keys(item, kind.key, &["source", "target", "uid", "gid", "mode"]);
    let source = item.get("source").unwrap_or(item);
    let name = project.text(source, kind.key)?.to_owned();
    let Some((_, definition)) = context.root.get(kind.key).and_then(|section| section.entry(&name)) else {
        let names = context.root.section(kind.key).iter().map(|(key, _)| key.text.as_str());
        let near = nearest(&name, names).map(did_you_mean);
        let hint = near.unwrap_or_else(|| {
            format!("declare it at the top level: `{}: {{{name}: {{file: ./{name}}}}}`", kind.key)
        });
        let message = format!("{} {} is not declared", kind.singular, quote(&name));
        return project.reject(source.at, message, hint);
    };
    let target = project.optional_text(item, "target").unwrap_or(&name);
    let to =
        if target.starts_with('/') { target.to_owned() } else { format!("{}{target}", kind.default_dir) };
    let is_stack = project.is_stack();
    if let Some((key, _)) = definition.entry("template_driver").filter(|_| is_stack) {
        let hint = "write the values into the file, or use `templates` in a job file";
        project.error(key.at, "`template_driver` is not supported", hint);
    }
    let is_external = definition.get("external").is_some_and(|node| node.text() != Some("false"));
    if is_external && (kind.key == "secrets" || is_stack) {
        secrets.retain(|other| other.file.as_ref() != Some(&to));
        secrets.push(external_secret(project, item, definition, (kind, &name), to));
        return None;
    }
    let mount =
        |source| ResolvedMount { at: item.at, to: to.clone(), read_only: true, options: Vec::new(), source };
    if let Some(file) = definition.get("file").filter(|_| !is_stack) {
        let path = project.text(file, "file")?;
        if !embeds || has_other_writer(project, file.at, path, true) {
            return bind(project, file.at, path, false).map(mount);
        }
        let text = format!("{} is copied into the job and changes only with `minijob run`", quote(path));
        project.note(file.at, text);
    }
    let content = content(project, definition, &name, kind, context)?;
    if !project.count_embedded(source.at, content.len()) {
        return None;
    }
    if kind.key == "secrets" {
        let text = format!(
            "the secret {} is stored in the job: anyone who can read the job can read it; \
             use `external: true` and `minijob secret set` instead",
            quote(&name)
        );
        project.risk(source.at, text);
    }
    let (mode, owner) =
        (file_mode(project, item).unwrap_or(SecretRef::CONTAINER_MODE), file_owner(project, item));
    Some(mount(Source::Files(vec![TaskFile { to: to.clone(), content, mode, owner }])))
}

/// Reads `uid` and `gid`, which default to root.
fn file_owner(project: &mut Project<'_>, item: &Node) -> Option<FileOwner> {
    let mut id = |key| {
        let node = item.get(key).filter(|node| node.text() != Some(""))?;
        u32::try_from(project.integer(node, key, 0, FileOwner::MAX_ID.into())?).ok()
    };

    let (uid, gid) = (id("uid").unwrap_or(0), id("gid").unwrap_or(0));
    (uid != 0 || gid != 0).then_some(FileOwner { uid, gid })
}

fn file_mode(project: &mut Project<'_>, item: &Node) -> Option<u32> {
    let text = project.optional_text(item, "mode")?;

    // Swarm accepts only a YAML number, so `256` is decimal and means `0400`. Compose also accepts a string in octal.
    let (digits, radix) = match text.split_at_checked(2) {
        Some(("0o", digits)) => (digits, 8),
        Some(("0x", digits)) => (digits, 16),
        Some(("0b", digits)) => (digits, 2),
        _ if project.is_stack() && !text.starts_with('0') => (text, 10),
        _ => (text, 8),
    };
    let node = item.get("mode")?;
    let Ok(mode) = u32::from_str_radix(digits, radix) else {
        return project.expected(node, "mode", "permission bits such as `0440`", "");
    };

    let mode = mode & 0o777;
    if radix == 10 {
        project.inform(node.at, format!("as in Swarm, `mode: {text}` is decimal and means `0{mode:03o}`"));
    }
    Some(mode)
}

/// Converts a secret with `external: true` to a reference to a secret of the job's namespace.
fn external_secret(
    project: &mut Project<'_>,
    item: &Node,
    definition: &Node,
    (kind, key): (&Kind, &str),
    to: String,
) -> SecretRef {
    project.check_keys(definition, "secrets", &["external", "name", "labels"]);
    // The legacy form is `external: {name: NAME}`.
    let holder = definition.get("external").filter(|it| it.get("name").is_some()).unwrap_or(definition);
    let name = project.optional_text(holder, "name").unwrap_or(key);
    let name = project.secret_name(definition.at, kind.singular, name);
    let text =
        format!("{} is a secret of the cluster: create it with `minijob secret set {name}`", quote(key));
    project.needs(definition.at, format!("the secret {name}"), text);
    SecretRef {
        name,
        env: None,
        file: Some(to),
        mode: file_mode(project, item),
        owner: file_owner(project, item),
    }
}

/// The keys of a top-level config or secret that say where its content comes from.
const SOURCE_KEYS: [&str; 4] = ["file", "content", "environment", "external"];
const OTHER_KEYS: [&str; 5] = ["name", "labels", "driver", "driver_opts", "template_driver"];

fn content(
    project: &mut Project<'_>,
    definition: &Node,
    name: &str,
    kind: &Kind,
    context: &ServiceContext<'_>,
) -> Option<Bytes> {
    project.check_keys(definition, kind.key, &[&SOURCE_KEYS[..], &OTHER_KEYS].concat());
    let subject = format!("the {} {}", kind.singular, quote(name));
    if let Some((key, _)) = definition.entry("external").filter(|(_, node)| node.text() != Some("false")) {
        let hint = format!("put its contents in a file next to this one: `{name}: {{file: ./{name}}}`");
        let message = format!("{subject} is stored in Docker Swarm, which is not supported");
        return project.reject(key.at, message, hint);
    }
    if let Some(text) = project.optional_text(definition, "content") {
        return Some(Bytes::from(text.to_owned()));
    }
    if let Some(variable) = project.optional_text(definition, "environment") {
        let Some(value) = context.env.get(variable) else {
            let hint = format!("set it with `--var {variable}=VALUE`, or add `{variable}=VALUE` to `.env`");
            let message = format!("`{variable}` is not set, but {subject} takes its value from it");
            return project.reject(definition.at, message, hint);
        };
        return Some(Bytes::from(value));
    }
    let Some(file) = definition.get("file") else {
        return project.reject(definition.at, format!("{subject} has no `file`"), "");
    };
    let text = project.text(file, "file")?.to_owned();
    let path = project.path(file.at, "file", &text)?;
    match project.read(&path, EMBEDDED_FILE_BYTES) {
        Ok(Some(bytes)) => Some(Bytes::from(bytes)),
        Ok(None) => {
            let hint = format!("expected it at {}", quote(&path.display().to_string()));
            project.reject(file.at, format!("file {} not found", quote(&text)), hint)
        }
        Err(reason) => {
            let hint = if reason.contains("larger than") { LARGE_FILE_HINT } else { "" };
            project.reject(file.at, format!("{}: {reason}", quote(&text)), hint)
        }
    }
}
