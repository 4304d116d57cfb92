//! The roles and scopes of API tokens.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::named::named_enum;
use crate::ids::JobKey;
use crate::names::is_name;

/// The name of the token that a cluster starts with.
pub const ADMIN_TOKEN: &str = "admin";

named_enum! {
    /// What a token may do. Each role includes the roles before it.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
    pub enum Role {
        /// Reads status, events and logs.
        Viewer = "viewer",
        /// Also runs and changes jobs, and sets secrets.
        Deployer = "deployer",
        /// Also uses `exec`, and manages nodes and alerts.
        Operator = "operator",
        /// Also manages tokens, keys, settings and snapshots, and reads secrets.
        Admin = "admin",
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::from_name(text)
            .ok_or_else(|| format!("`{text}` is not a role: use viewer, deployer, operator or admin"))
    }
}

/// A set of jobs, written as `NAMESPACE` or `NAMESPACE/JOB`. In both names, `*` matches any characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct Scope {
    pub namespace: String,
    /// `None` selects the whole namespace.
    pub jobs: Option<String>,
}

impl Scope {
    #[must_use]
    pub fn contains(&self, key: &JobKey) -> bool {
        self.has_namespace(&key.namespace)
            && self.jobs.as_ref().is_none_or(|glob| matches_glob(glob, &key.name))
    }

    /// Returns whether the scope includes all or part of a namespace.
    #[must_use]
    pub fn has_namespace(&self, namespace: &str) -> bool {
        matches_glob(&self.namespace, namespace)
    }
}

fn matches_glob(glob: &str, name: &str) -> bool {
    let Some((first, others)) = glob.split_once('*') else { return glob == name };
    let (middle, last) = others.rsplit_once('*').unwrap_or(("", others));
    let between = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    let rest = between
        .and_then(|rest| middle.split('*').try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)));
    rest.is_some()
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (namespace, glob) = text.split_once('/').unwrap_or((text, "*"));
        let is_glob = |text: &str| is_name(&text.replace('*', "x"));
        if !is_glob(namespace) || !is_glob(glob) || namespace.trim_matches('*').is_empty() {
            return Err(format!(
                "`{text}` is not a scope: write NAMESPACE or NAMESPACE/JOB, such as `pr-*` or `shop/web-*`; omit the scope for all namespaces"
            ));
        }
        Ok(Self { namespace: namespace.to_owned(), jobs: (glob != "*").then(|| glob.to_owned()) })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.namespace)?;
        self.jobs.iter().try_for_each(|glob| write!(f, "/{glob}"))
    }
}

impl TryFrom<String> for Scope {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Scope> for String {
    fn from(scope: Scope) -> Self {
        scope.to_string()
    }
}

/// Returns the namespace of the scopes, if they are all in the same one.
#[must_use]
pub fn only_namespace(scopes: &[Scope]) -> Option<&str> {
    let first = scopes.first()?.namespace.as_str();
    (is_name(first) && scopes.iter().all(|scope| scope.namespace == first)).then_some(first)
}

/// Returns the scopes as a comma-separated list.
#[must_use]
pub fn show_scopes(scopes: &[Scope]) -> String {
    scopes.iter().map(Scope::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_contains_only_matching_jobs() {
        for (scope, inside, outside) in [
            ("shop", "shop/web", "shop2/web"),
            ("pr-*", "pr-17/web", "prod/web"),
            ("pr-*/web", "pr-17/web", "pr-17/db"),
            ("shop/*", "shop/web", "bank/web"),
            ("shop/web", "shop/web", "shop/web-1"),
            ("shop/web-*", "shop/web-1", "shop/my-web-1"),
            ("shop/*-db", "shop/a-db", "shop/a-db2"),
            ("shop/ab*ba", "shop/abba", "shop/aba"),
            ("shop/a*b*c*d", "shop/acbcd", "shop/acbd"),
        ] {
            let scope: Scope = scope.parse().expect("a scope");
            let contains =
                |key: &str| key.split_once('/').is_some_and(|(a, b)| scope.contains(&JobKey::new(a, b)));
            assert!(contains(inside) && !contains(outside), "{scope}");
        }
        for text in ["", "*", "**/web", "shop/", "/web", "shop/a/b", "shop/w?b", "shop,bank"] {
            assert!(text.parse::<Scope>().is_err(), "{text}");
        }
    }
}
