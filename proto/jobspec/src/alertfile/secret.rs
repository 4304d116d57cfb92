//! What is not written into the file, because many may read that.

use super::entries::Entries;
use crate::yaml::Reader;

/// A text that is kept secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
    /// What it is kept under: the channel and the key, `oncall.token`.
    pub name: String,
    /// Where it is read when the file is applied.
    pub from: SecretFrom,
}

/// Where it is read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretFrom {
    /// A file, relative to the one that names it. A line end behind the text is none of it.
    File(String),
    /// A variable of the environment.
    Variable(String),
}

/// Reads `token_file` or `token_env`; none of both is no fault.
pub(super) fn optional(
    reader: &mut Reader<'_>,
    table: &Entries<'_>,
    owner: &str,
    key: &str,
) -> Option<Secret> {
    let (file, variable, cluster) = (format!("{key}_file"), format!("{key}_env"), format!("{key}_var"));
    if table.get(&cluster).is_some() {
        let hint =
            format!("write `{file}: /a/path` or `{variable}: NAME`; both are read where the file is applied");
        reader.fault(table.key_at(&cluster), "there are no variables of the cluster yet", hint);
        return None;
    }
    let from = match (table.get(&file), table.get(&variable)) {
        (Some(_), Some(_)) => {
            reader.fault(table.key_at(&variable), format!("both `{file}` and `{variable}`"), "one of both");
            return None;
        }
        (Some(node), None) => SecretFrom::File(reader.text(node, &file)?.to_owned()),
        (None, Some(node)) => SecretFrom::Variable(reader.text(node, &variable)?.to_owned()),
        (None, None) => return None,
    };
    Some(Secret { name: format!("{owner}.{key}"), from })
}

/// The same for one that must be there.
pub(super) fn needed(reader: &mut Reader<'_>, table: &Entries<'_>, owner: &str, key: &str) -> Option<Secret> {
    let before = reader.count();
    let secret = optional(reader, table, owner, key);
    if secret.is_none() && reader.count() == before {
        let hint = "a secret does not stand in this file: name the file or the variable that holds it";
        table.lacks(reader, &format!("{key}_file"), hint);
    }
    secret
}
