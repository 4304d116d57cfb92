//! The variables used to interpolate Compose files, and the parser for Compose environment files.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::interpolate::{MAX_BYTES, Scope, interpolate};

/// Layers of variables. The first layer that has a variable wins.
#[derive(Clone, Debug, Default)]
pub(super) struct Environment(Vec<Rc<BTreeMap<String, String>>>);

impl Environment {
    /// Returns this environment with an additional layer of lower precedence.
    #[must_use]
    pub fn with_fallback(&self, fallback: BTreeMap<String, String>) -> Self {
        Self(self.0.iter().cloned().chain([Rc::new(fallback)]).collect())
    }

    /// Returns this environment with a variable that takes precedence over all layers.
    #[must_use]
    pub fn with_override(&self, name: &str, value: &str) -> Self {
        let layer = Rc::new(BTreeMap::from([(name.to_owned(), value.to_owned())]));
        Self([layer].into_iter().chain(self.0.iter().cloned()).collect())
    }

    pub fn get(&self, name: &str) -> Option<String> {
        self.0.iter().find_map(|layer| layer.get(name)).cloned()
    }
}

/// Parses an environment file as Compose does:
///
/// - `=` or `:` separates the name from the value. A name alone takes its value from `env`, if it is set there.
/// - ` #` starts a comment in an unquoted value. A quoted value may span several lines.
/// - Variables are interpolated, except inside single quotes.
///
/// # Errors
/// Returns a message with the line number. It never contains the value, which may be a secret.
pub(super) fn parse_env_file(text: &str, env: &Environment) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    add_env_file(text, env, &mut variables).map(|()| variables)
}

/// Returns the variables that Compose reads from an environment file in an empty environment.
///
/// # Errors
/// Returns a message with the line number, and without any value.
pub fn read_env_file(text: &str) -> Result<BTreeMap<String, String>, String> {
    parse_env_file(text, &Environment::default())
}

/// Like [`parse_env_file`], but the file can use and override the `variables` of earlier files.
pub(super) fn add_env_file(
    text: &str,
    env: &Environment,
    variables: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    let mut bytes = 0;
    let mut rest = text.trim_start_matches('\u{feff}').trim_start();
    while !rest.is_empty() {
        let line = || 1 + text[..text.len() - rest.len()].matches('\n').count();
        let after = parse_definition(rest, env, variables, &mut bytes);
        rest = after.map_err(|reason| format!("line {}: {reason}", line()))?.trim_start();
    }
    Ok(())
}

/// Adds the definition at the start of `text` to `variables`, and returns the remaining text. `bytes`
/// counts the size of the values.
fn parse_definition<'t>(
    text: &'t str,
    env: &Environment,
    variables: &mut BTreeMap<String, String>,
    bytes: &mut usize,
) -> Result<&'t str, &'static str> {
    let split_line = |text: &'t str| text.split_once('\n').unwrap_or((text, ""));
    if text.starts_with('#') {
        return Ok(split_line(text).1);
    }
    let exported = text.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let text = exported.unwrap_or(text);
    let (name, rest) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = name.trim().to_owned();
    if !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
        return Err("invalid variable name: write NAME=VALUE, or start a comment with #");
    }
    let Some(rest) = rest.strip_prefix(['=', ':']) else {
        variables.extend(env.get(&name).map(|value| (name, value)));
        return Ok(rest);
    };
    let written = rest.trim_start_matches(|c: char| c != '\n' && c.is_whitespace());
    let (mut value, rest) = match written.chars().next() {
        Some(quote @ ('"' | '\'')) => unquote(&written[1..], quote).ok_or("missing closing quote")?,
        _ => {
            let (line, rest) = split_line(written);
            (line.split(" #").next().unwrap_or_default().trim_end().to_owned(), rest)
        }
    };
    if !written.starts_with('\'') {
        let lookup = |name: &str| env.get(name).or_else(|| variables.get(name).cloned());
        let mut names = Scope { lookup: &lookup, used: Default::default(), unset: Default::default() };
        value = interpolate(&value, &mut names).map_err(
            |_| "`${...}` is invalid or requires an unset variable: set it, or put the value in single quotes",
        )?;
    }
    *bytes += value.len();
    if *bytes > MAX_BYTES {
        return Err("the interpolated values exceed the limit of 1 MiB");
    }
    variables.insert(name, value);
    Ok(rest)
}

/// Reads the text after an opening quote. Returns the unescaped value and the text after the closing quote.
fn unquote(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        match chars.next()? {
            c if c == quote => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                c if c == quote => value.push(c),
                c if quote == '\'' => value.extend(['\\', c]),
                // Interpolation follows, and turns `$$` into `$`.
                '$' => value.push_str("$$"),
                '0' => {
                    let octal = chars.as_str().get(..3).filter(|digits| !digits.starts_with('+'));
                    match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
                        Some(code) => {
                            value.push(char::from(code));
                            chars.nth(2);
                        }
                        None => value.push('\\'),
                    }
                }
                c => match "abfnrtv\\".find(c) {
                    Some(at) => value.push(char::from(b"\x07\x08\x0c\n\r\t\x0b\\"[at])),
                    None => value.extend(['\\', c]),
                },
            },
            c => value.push(c),
        }
    }
}

/// Parses an environment file with `format: raw`, in which a value is everything after the first `=`.
pub(super) fn parse_raw_env_file(text: &str, env: &Environment) -> Result<BTreeMap<String, String>, String> {
    let mut variables = BTreeMap::new();
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim_start));
    for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, env.get(line)),
        };
        if name.is_empty() || name.contains([' ', '\t']) {
            return Err(format!("line {number}: invalid variable name: write NAME=VALUE without spaces"));
        }
        variables.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(variables)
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
            ("D", "#all"),
            ("E", "a#b"),
            ("HOME", "/root"),
            ("TAG", "1"),
        ];
        assert_eq!(read, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        assert_eq!(parse_raw_env_file("A='$HOME' # x\n", &sample_env()).expect("right")["A"], "'$HOME' # x");
    }

    #[test]
    fn error_names_the_line_but_not_the_value() {
        let message = parse_env_file("A=1\nPASSWORD=geheim${!\n", &sample_env()).expect_err("no variable");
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
