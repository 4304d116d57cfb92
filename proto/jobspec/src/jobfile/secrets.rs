//! The `secrets` of a task.

use proto::model::SecretRef;

use super::keys::{Level, keys};
use super::paths::literal;
use super::syntax::{Syntax, sections, string, text};

const HINT: &str = "write `secrets: [{name: db-password, env: DB_PASSWORD}]`";
const DEFAULT: SecretRef = SecretRef { name: String::new(), env: None, file: None };

keys!(SECRET_KEYS: Level::Secret => SecretRef {
    name: text().required("the secret has no `name`", HINT), "The name of a secret in the job's namespace";
    env: text().optional(), "The environment variable that receives the value";
    file: string(literal).optional(),
        "The name of the file that receives the value, or an absolute path in a container";
});

pub(super) fn secrets() -> Syntax<Vec<SecretRef>> {
    sections(&SECRET_KEYS, HINT, || DEFAULT)
}
