//! The variables that compose files are filled in with, and environment files as compose reads them.

use std::collections::BTreeMap;
use std::rc::Rc;

use jobspec::envfile;

use super::interpolate::{Names, fill};

/// Where a variable is looked up: the first layer that has it wins.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment(Vec<Rc<BTreeMap<String, String>>>);

impl Environment {
    /// Puts further variables below these.
    #[must_use]
    pub fn above(&self, below: BTreeMap<String, String>) -> Self {
        Self(self.0.iter().cloned().chain([Rc::new(below)]).collect())
    }

    pub fn get(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|layer| layer.get(name)).cloned()
    }
}

/// Reads an environment file by compose's rules: beside ours (`envfile`), ` #` begins a comment where a value has no quotes, variables are filled in but for those in
/// single quotes, and a name without `=` has the value of the environment, if it has one there.
///
/// # Errors
/// What is wrong with it, with its line; never what is in it.
pub(super) fn variables(text: &str, above: &Environment) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    // `\$` is a `$` that names nothing.
    for line in envfile::lines(text, "$$") {
        let line = line.map_err(|bad| bad.to_string())?;
        let Some(mut value) = line.value else {
            variables.extend(above.get(&line.name).map(|value| (line.name, value)));
            continue;
        };
        if line.quote.is_none() {
            let bare = if value.starts_with('#') { "" } else { value.split(" #").next().unwrap_or_default() };
            value = bare.trim_end().to_owned();
        }
        if line.quote != Some('\'') {
            let lookup = |name: &str| above.get(name).or_else(|| variables.get(name).cloned());
            let mut names = Names { lookup: &lookup, asked: Default::default(), unset: Default::default() };
            value = fill(&value, &mut names).map_err(|_| {
                format!("line {}: a `$` names no variable: put the value into single quotes", line.number)
            })?;
        }
        variables.insert(line.name, value);
    }
    Ok(variables)
}

/// Reads an environment file whose values stand for themselves (`format: raw`).
///
/// # Errors
/// As [`variables`].
pub(super) fn raw(text: &str) -> Result<BTreeMap<String, String>, String> {
    envfile::parse(text).map(|lines| lines.into_iter().collect()).map_err(|bad| bad.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn above() -> Environment {
        Environment::default()
            .above(BTreeMap::from([("HOME".into(), "/root".into()), ("TAG".into(), "2".into())]))
    }

    #[test]
    fn values_are_filled_in_unless_they_stand_in_single_quotes() {
        let text =
            "TAG=1\nA=$HOME/x # note\nB=\"${A}:${TAG} # \\$no\"\nC='$HOME'\nHOME\nGONE\nD=#all\nE=a#b\n";
        let read = variables(text, &above()).expect("right");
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
        assert_eq!(raw("A=$HOME # x\n").expect("right")["A"], "$HOME # x");
    }

    #[test]
    fn what_is_wrong_is_told_by_its_line_and_never_shown() {
        let said = variables("A=1\nPASSWORD=geheim$!\n", &above()).expect_err("no variable");
        assert!(
            said.starts_with("line 2: ") && said.contains("single quotes") && !said.contains("geheim"),
            "{said}"
        );
        assert!(variables("!\n", &above()).is_err());
    }

    #[test]
    fn the_first_layer_wins() {
        let both = above().above(BTreeMap::from([("TAG".into(), "3".into()), ("X".into(), "x".into())]));
        assert_eq!(
            (both.get("TAG").as_deref(), both.get("X").as_deref(), both.get("Y")),
            (Some("2"), Some("x"), None)
        );
    }
}
