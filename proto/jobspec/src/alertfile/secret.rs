//! References to secrets. Secret values are kept out of the alert file, because many users can read it.

use super::entries::Entries;
use crate::yaml::Reader;

/// A reference to a secret value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
    /// The storage key, made of the channel name and the setting: `oncall.token`.
    pub name: String,
    pub from: SecretSource,
}

/// The source that a secret is read from when the alert file is applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretSource {
    /// A file path, relative to the alert file. A trailing newline is not part of the secret.
    File(String),
    /// The name of an environment variable.
    Variable(String),
}

/// Decodes `KEY_file` or `KEY_env`. Returns `None` without an error if neither is set.
pub(super) fn optional(
    reader: &mut Reader<'_>,
    table: &Entries<'_>,
    owner: &str,
    key: &str,
) -> Option<Secret> {
    let (file, variable, cluster) = (format!("{key}_file"), format!("{key}_env"), format!("{key}_var"));
    if table.get(&cluster).is_some() {
        let hint = format!(
            "write `{file}: /a/path` or `{variable}: NAME`; the secret is read on the host that applies the file"
        );
        reader.error(table.key_at(&cluster), "cluster variables are not supported yet", hint);
        return None;
    }
    let from = match (table.get(&file), table.get(&variable)) {
        (Some(_), Some(_)) => {
            reader.error(
                table.key_at(&variable),
                format!("`{file}` and `{variable}` are mutually exclusive"),
                "remove one of them",
            );
            return None;
        }
        (Some(node), None) => SecretSource::File(reader.text(node, &file)?.to_owned()),
        (None, Some(node)) => SecretSource::Variable(reader.text(node, &variable)?.to_owned()),
        (None, None) => return None,
    };
    Some(Secret { name: format!("{owner}.{key}"), from })
}

/// Decodes `KEY_file` or `KEY_env`, and reports an error if neither is set.
pub(super) fn required(
    reader: &mut Reader<'_>,
    table: &Entries<'_>,
    owner: &str,
    key: &str,
) -> Option<Secret> {
    let before = reader.error_count();
    let secret = optional(reader, table, owner, key);
    if secret.is_none() && reader.error_count() == before {
        let hint = "secrets cannot be written in this file: name the file or environment variable that contains the secret";
        table.report_missing(reader, &format!("{key}_file"), hint);
    }
    secret
}
