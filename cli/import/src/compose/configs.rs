//! Converts `configs` and `secrets` to bind mounts, to files in the job, or to references to the cluster's secrets.

use bytes::Bytes;
use jobspec::validate::EMBEDDED_FILE_BYTES;
use jobspec::yaml::{did_you_mean, nearest, quote};
use proto::model::{SecretRef, TaskFile};
use proto::names;

use super::project::Project;
use super::service::ServiceContext;
use super::value::{Node, Value};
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
        let Value::List(items) = &references.value else {
            project.expected::<()>(references, kind.key, "a list of names", "");
            continue;
        };
        for item in items {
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
    let declared = context.root.get(kind.key);
    let names = || declared.map(Node::entries).unwrap_or_default().iter().map(|(key, _)| key.text.as_str());
    let Some((_, definition)) = declared.and_then(|section| section.entry(&name)) else {
        let near = nearest(&name, names()).map(did_you_mean);
        let hint = near.unwrap_or_else(|| {
            format!("declare it at the top level: `{}: {{{name}: {{file: ./{name}}}}}`", kind.key)
        });
        project.error(source.at, format!("{} {} is not declared", kind.singular, quote(&name)), hint);
        return None;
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
        secrets.push(external_secret(project, item, definition, &name, to));
        return None;
    }
    let mount =
        |source| ResolvedMount { at: item.at, to: to.clone(), read_only: true, options: Vec::new(), source };
    if let Some(file) = definition.get("file").filter(|_| !is_stack) {
        let path = project.text(file, "file")?;
        if !embeds || has_other_writer(project, file.at, path, true) {
            return bind(project, file.at, path, false).map(mount);
        }
        project.note(
            file.at,
            format!("{} is copied into the job and changes only with `minijob run`", quote(path)),
        );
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
        project.note(source.at, text);
    }
    let mode = file_mode(project, item)?;
    Some(mount(Source::Files(vec![TaskFile { to: to.clone(), content, mode }])))
}

fn file_mode(project: &mut Project<'_>, item: &Node) -> Option<u32> {
    if let Some((key, _)) = item.entry("uid").or_else(|| item.entry("gid")) {
        project.note(
            key.at,
            format!(
                "`{}` is ignored: the file is owned by root and is world-readable unless `mode` restricts it",
                key.text
            ),
        );
    }
    let mode = project
        .optional_text(item, "mode")
        .map(|text| (text, u32::from_str_radix(text.trim_start_matches("0o"), 8)));
    Some(match mode {
        None => 0o444,
        Some((_, Ok(mode))) => mode & 0o777,
        Some((_, Err(_))) => {
            project.expected(item.get("mode")?, "mode", "permission bits such as `0440`", "")?
        }
    })
}

/// Converts a secret with `external: true` to a reference to a secret of the job's namespace.
fn external_secret(
    project: &mut Project<'_>,
    item: &Node,
    definition: &Node,
    key: &str,
    to: String,
) -> SecretRef {
    project.check_keys(definition, "secrets", &["external", "name", "labels"]);
    // The legacy form is `external: {name: NAME}`.
    let holder = definition.get("external").filter(|it| it.get("name").is_some()).unwrap_or(definition);
    let name = names::suggest_name(project.optional_text(holder, "name").unwrap_or(key));
    let text =
        format!("{} is a secret of the cluster: create it with `minijob secret set {name}`", quote(key));
    project.needs(definition.at, format!("the secret {name}"), text);
    if let Some((key, _)) = ["uid", "gid", "mode"].into_iter().find_map(|key| item.entry(key)) {
        project.note(
            key.at,
            format!("`{}` is ignored: every user of the container can read the file", key.text),
        );
    }
    SecretRef { name, env: None, file: Some(to) }
}

fn content(
    project: &mut Project<'_>,
    definition: &Node,
    name: &str,
    kind: &Kind,
    context: &ServiceContext<'_>,
) -> Option<Bytes> {
    project.check_keys(
        definition,
        kind.key,
        &[
            "file",
            "content",
            "environment",
            "external",
            "name",
            "labels",
            "driver",
            "driver_opts",
            "template_driver",
        ],
    );
    if let Some((key, _)) = definition.entry("external").filter(|(_, node)| node.text() != Some("false")) {
        let hint = format!("put its contents in a file next to this one: `{name}: {{file: ./{name}}}`");
        project.error(
            key.at,
            format!(
                "the {} {} is stored in Docker Swarm, which is not supported",
                kind.singular,
                quote(name)
            ),
            hint,
        );
        return None;
    }
    if let Some(text) = project.optional_text(definition, "content") {
        return Some(Bytes::from(text.to_owned()));
    }
    if let Some(variable) = project.optional_text(definition, "environment") {
        let Some(value) = context.env.get(variable) else {
            let hint = format!("set it with `--var {variable}=VALUE`, or add `{variable}=VALUE` to `.env`");
            project.error(
                definition.at,
                format!(
                    "`{variable}` is not set, but the {} {} takes its value from it",
                    kind.singular,
                    quote(name)
                ),
                hint,
            );
            return None;
        };
        return Some(Bytes::from(value));
    }
    let Some(file) = definition.get("file") else {
        project.error(definition.at, format!("the {} {} has no `file`", kind.singular, quote(name)), "");
        return None;
    };
    let text = project.text(file, "file")?.to_owned();
    let path = project.path(file.at, "file", &text)?;
    match project.read(&path, EMBEDDED_FILE_BYTES) {
        Ok(Some(bytes)) => Some(Bytes::from(bytes)),
        Ok(None) => {
            let hint = format!("expected it at {}", quote(&path.display().to_string()));
            project.error(file.at, format!("file {} not found", quote(&text)), hint);
            None
        }
        Err(reason) => {
            project.error(file.at, format!("{}: {reason}", quote(&text)), "");
            None
        }
    }
}
