//! Tracks whether a configuration value came from a flag, an environment variable, a file or the default.

use std::collections::BTreeMap;
use std::fmt;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};

/// The source of a configuration value. The variants are in order of increasing precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Default,
    File {
        path: String,
        /// The line number of the key, starting at 1.
        line: u32,
    },
    /// An environment variable, by name.
    Variable(String),
    /// A command-line flag, by name.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => out.write_str("default"),
            Self::File { path, line } => write!(out, "{path}:{line}"),
            Self::Variable(name) | Self::Flag(name) => out.write_str(name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting<T> {
    pub value: T,
    pub origin: Origin,
}

impl<T> Setting<T> {
    pub const fn default(value: T) -> Self {
        Self { value, origin: Origin::Default }
    }
}

/// A key in the configuration file that has no effect, because a flag or a variable takes precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overridden {
    pub key: String,
    pub in_file: Origin,
    pub by: Origin,
}

/// Records for each argument whether a flag or an environment variable set it. The structs that clap fills in
/// contain only the values.
#[derive(Clone, Debug, Default)]
pub struct ArgOrigins(BTreeMap<String, Origin>);

impl ArgOrigins {
    /// Collects the origins of a command's own arguments.
    #[must_use]
    pub fn from_matches(command: &Command, matches: &ArgMatches) -> Self {
        let origin = |arg: &clap::Arg| match matches.value_source(arg.get_id().as_str())? {
            ValueSource::CommandLine => Some(Origin::Flag(format!("--{}", arg.get_long()?))),
            ValueSource::EnvVariable => Some(Origin::Variable(arg.get_env()?.to_string_lossy().into_owned())),
            _ => None,
        };
        let known = |arg: &&clap::Arg| matches.ids().any(|id| id == arg.get_id());
        let given = command.get_arguments().filter(known);
        Self(given.filter_map(|arg| Some((arg.get_id().to_string(), origin(arg)?))).collect())
    }

    /// Returns the origin of an argument, or `None` if it was not set.
    #[must_use]
    pub fn origin(&self, argument: &str) -> Option<&Origin> {
        self.0.get(argument)
    }

    /// Returns the argument's value if a flag or variable set it, otherwise the value from the file,
    /// otherwise the default.
    pub fn resolve<T>(
        &self,
        argument: &str,
        given: Option<T>,
        file: Option<Setting<T>>,
        default: T,
    ) -> Setting<T> {
        match (self.0.get(argument), given) {
            (Some(origin), Some(value)) => Setting { value, origin: origin.clone() },
            _ => file.unwrap_or_else(|| Setting::default(default)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_over_variable_over_file_over_default() {
        let command =
            || Command::new("x").arg(clap::Arg::new("the_name").long("the-name").env("CARGO_PKG_NAME"));
        let given = |args: &[&str]| {
            let mut command = command();
            let matches = command.try_get_matches_from_mut(args).expect("valid");
            (ArgOrigins::from_matches(&command, &matches), matches.get_one::<String>("the_name").cloned())
        };
        let file =
            || Some(Setting { value: "file".to_owned(), origin: Origin::File { path: "f".into(), line: 3 } });
        let chosen = |args: &[&str], file| {
            let (given, value) = given(args);
            let chosen = given.resolve("the_name", value, file, "default".to_owned());
            format!("{} {}", chosen.value, chosen.origin)
        };
        assert_eq!(chosen(&["x", "--the-name", "flag"], file()), "flag --the-name");
        // Cargo sets it for every test.
        assert_eq!(chosen(&["x"], file()), "minijob CARGO_PKG_NAME");
        let nothing = ArgOrigins::default();
        let from = |file| nothing.resolve("the_name", None, file, "default".to_owned()).origin.to_string();
        assert_eq!((from(file()), from(None)), ("f:3".into(), "default".into()));
    }
}
