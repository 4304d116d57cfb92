//! References to secrets. Secret values are kept out of the alert file, because many users can read it.

use proto::ids::{DEFAULT_NAMESPACE, JobKey};

use crate::yaml::{Entries, Reader};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
    /// The storage key, made of the channel name and the setting: `oncall.token`.
    pub name: String,
    pub from: SecretSource,
}

/// The source of a secret. Files and variables are read when the alert file is applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretSource {
    /// A file path, relative to the alert file. A trailing newline is not part of the secret.
    File(String),
    /// The name of an environment variable.
    Variable(String),
    /// A secret of the cluster, by namespace and name. The servers read it for each delivery.
    Cluster(JobKey),
}

/// Decodes `KEY_file`, `KEY_env` or `KEY_secret`. Returns `None` without an error if none is set.
pub fn optional(reader: &mut Reader<'_>, table: &Entries<'_>, owner: &str, key: &str) -> Option<Secret> {
    let keys = ["file", "env", "secret"].map(|suffix| (suffix, format!("{key}_{suffix}")));
    let mut given = keys.iter().filter_map(|(suffix, key)| Some((*suffix, key, table.get(key)?)));
    let (suffix, first, node) = given.next()?;
    if let Some((_, second, _)) = given.next() {
        let message = format!("`{first}` and `{second}` are mutually exclusive");
        reader.error(table.key_at(second), message, "remove one of them");
        return None;
    }
    let text = reader.text(node, first)?;
    let from = match suffix {
        "file" => SecretSource::File(text.to_owned()),
        "env" => SecretSource::Variable(text.to_owned()),
        _ => {
            let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_NAMESPACE, text));
            SecretSource::Cluster(JobKey::new(namespace, name))
        }
    };
    Some(Secret { name: format!("{owner}.{key}"), from })
}

/// Decodes `KEY_file`, `KEY_env` or `KEY_secret`, and reports an error if none is set.
pub fn required(reader: &mut Reader<'_>, table: &Entries<'_>, owner: &str, key: &str) -> Option<Secret> {
    let before = reader.error_count();
    let secret = optional(reader, table, owner, key);
    if secret.is_none() && reader.error_count() == before {
        let hint = "secrets cannot be written in this file: name the file, the environment variable or the cluster secret that contains it";
        table.report_missing(reader, &format!("{key}_file"), hint);
    }
    secret
}
