//! The variables used to interpolate Compose files, and the parser for Compose environment files.

use std::collections::BTreeMap;
use std::rc::Rc;

use jobspec::envfile;

use super::interpolate::{Scope, interpolate};

/// Layers of variables. The first layer that has a variable wins.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment(Vec<Rc<BTreeMap<String, String>>>);

impl Environment {
    /// Returns this environment with an additional layer of lower precedence.
    #[must_use]
    pub fn with_fallback(&self, fallback: BTreeMap<String, String>) -> Self {
        Self(self.0.iter().cloned().chain([Rc::new(fallback)]).collect())
    }

    pub fn get(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|layer| layer.get(name)).cloned()
    }
}

/// Parses an environment file with Compose's extensions to the `envfile` syntax:
///
/// - ` #` starts a comment in an unquoted value.
/// - Variables are interpolated, except inside single quotes.
/// - A name without `=` takes its value from `env`, if it is set there.
///
/// # Errors
/// Returns a message with the line number. It never contains the value, which may be a secret.
pub(super) fn parse_env_file(text: &str, env: &Environment) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    // `\$` is a literal `$`.
    for line in envfile::lines(text, "$$") {
        let line = line.map_err(|error| error.to_string())?;
        let Some(mut value) = line.value else {
            variables.extend(env.get(&line.name).map(|value| (line.name, value)));
            continue;
        };
        if line.quote.is_none() {
            let bare = if value.starts_with('#') { "" } else { value.split(" #").next().unwrap_or_default() };
            value = bare.trim_end().to_owned();
        }
        if line.quote != Some('\'') {
            let lookup = |name: &str| env.get(name).or_else(|| variables.get(name).cloned());
            let mut names = Scope { lookup: &lookup, used: Default::default(), unset: Default::default() };
            value = interpolate(&value, &mut names).map_err(|_| {
                format!(
                    "line {}: `$` is not followed by a valid variable name: put the value in single quotes",
                    line.number
                )
            })?;
        }
        variables.insert(line.name, value);
    }
    Ok(variables)
}

/// Parses an environment file without interpolation (`format: raw`).
///
/// # Errors
/// See [`parse_env_file`].
pub(super) fn parse_raw_env_file(text: &str) -> Result<BTreeMap<String, String>, String> {
    envfile::parse(text).map(|lines| lines.into_iter().collect()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_env() -> Environment {
        Environment::default()
            .with_fallback(BTreeMap::from([("HOME".into(), "/root".into()), ("TAG".into(), "2".into())]))
    }

    #[test]
    fn values_are_interpolated_unless_single_quoted() {
        let text =
            "TAG=1\nA=$HOME/x # note\nB=\"${A}:${TAG} # \\$no\"\nC='$HOME'\nHOME\nGONE\nD=#all\nE=a#b\n";
        let read = parse_env_file(text, &sample_env()).expect("right");
        let expected = [
            ("A", "/root/x"),
            ("B", "/root/x:2 # $no"),
            ("C", "$HOME"),
            ("D", ""),
            ("E", "a#b"),
            ("HOME", "/root"),
            ("TAG", "1"),
        ];
        assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!(parse_raw_env_file("A=$HOME # x\n").expect("right")["A"], "$HOME # x");
    }

    #[test]
    fn error_names_the_line_but_not_the_value() {
        let message = parse_env_file("A=1\nPASSWORD=geheim$!\n", &sample_env()).expect_err("no variable");
        assert!(
            message.starts_with("line 2: ")
                && message.contains("single quotes")
                && !message.contains("geheim"),
            "{message}"
        );
        assert!(parse_env_file("!\n", &sample_env()).is_err());
    }

    #[test]
    fn the_first_layer_wins() {
        let both = sample_env()
            .with_fallback(BTreeMap::from([("TAG".into(), "3".into()), ("X".into(), "x".into())]));
        assert_eq!(
            (both.get("TAG").as_deref(), both.get("X").as_deref(), both.get("Y")),
            (Some("2"), Some("x"), None)
        );
    }
}
