//! The `secrets` of a task.

use proto::model::SecretRef;

use super::emit::YamlWriter;
use super::keys::Shape::Text;
use super::keys::{Key, Level, key};
use super::paths;
use super::table::tables;
use crate::yaml::{Node, Reader};

pub(super) const SECRET_KEYS: &[Key] = &[
    key("name", Text, "The name of a secret in the job's namespace"),
    key("env", Text, "The environment variable that receives the value"),
    key("file", Text, "The name of the file that receives the value, or an absolute path in a container"),
];

pub(super) fn secrets(reader: &mut Reader<'_>, node: &Node) -> Vec<SecretRef> {
    const HINT: &str = "write `secrets: [{name: db-password, env: DB_PASSWORD}]`";
    tables(reader, node, "secrets", Level::Secret, HINT, |reader, table| {
        let name = table.require(reader, "name", "the secret has no `name`", HINT);
        Some(SecretRef {
            name: name.and_then(|node| reader.text(node, "name")).unwrap_or_default().to_owned(),
            env: table.text(reader, "env"),
            file: table.get("file").and_then(|node| paths::literal(reader, node, "file")),
        })
    })
}

pub(super) fn render_secrets(out: &mut YamlWriter, secrets: &[SecretRef]) {
    out.open_list(8, "secrets", secrets.is_empty());
    for secret in secrets {
        out.item_entry(10, "name", &secret.name);
        secret.env.iter().for_each(|env| out.text(12, "env", env));
        secret.file.iter().for_each(|file| out.text(12, "file", file));
    }
}
