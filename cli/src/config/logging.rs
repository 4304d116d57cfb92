//! The logging settings of the daemons.

use jobspec::yaml::{Node, Reader};
use proto::error::Error;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use super::origin::Setting;
use super::sources::Sources;

const DEFAULT_LEVEL: &str = "info,openraft=off";

// The logging flags.
#[derive(Clone, Debug, Default, clap::Args)]
// Avoids a name clash with the argument group of the enclosing command.
#[group(skip)]
pub struct Args {
    /// Log level: error, warn, info, debug or trace, optionally per module (info,server=debug) [default:
    /// info,openraft=off]
    #[arg(long, env = "RUST_LOG", value_name = "LEVEL", hide_env_values = true)]
    pub log_level: Option<String>,
    /// Log as JSON, one object per line
    #[arg(long, env = "MINIJOB_LOG_JSON", value_parser = clap::builder::FalseyValueParser::new(), hide_env_values = true)]
    pub log_json: bool,
}

/// Returns the log level from the flag or variable, the file, or the default. An empty flag or variable is
/// ignored.
#[must_use]
pub(super) fn level(sources: &mut Sources<'_, '_>, args: &Args) -> Setting<String> {
    let from_flag = args.log_level.clone().filter(|level| !level.is_empty());
    sources.get("log_level", from_flag, decode_level, DEFAULT_LEVEL.to_owned())
}

/// Decodes and validates `log_level` in a configuration file.
fn decode_level(reader: &mut Reader<'_>, node: &Node, key: &str) -> Option<String> {
    let text = reader.text(node, key)?;
    let hint = "use error, warn, info, debug or trace, optionally per module: `info,server=debug`";
    filter(text).map_err(|error| reader.error(node.at, error.message, hint)).ok()?;
    if let Some(word) = unknown_level(text) {
        reader.error(node.at, format!("`{word}` is not a log level"), hint);
        return None;
    }
    Some(text.to_owned())
}

/// Finds a misspelled level such as `debgu`. [`EnvFilter`] would take it for a module, and disable all other lines.
fn unknown_level(filter: &str) -> Option<&str> {
    let mut words = filter.split(',').map(str::trim).filter(|directive| !directive.contains('='));
    words.find(|word| word.parse::<LevelFilter>().is_err())
}

/// # Errors
/// `Kind::Invalid` if it is not a valid filter.
pub fn filter(level: &str) -> Result<EnvFilter, Error> {
    EnvFilter::try_new(level)
        .map_err(|cause| Error::invalid(format!("`{level}` is not a log level: {cause}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_level_is_found() {
        assert_eq!(unknown_level("server=debug,inof"), Some("inof"));
        assert_eq!(unknown_level("WARN,server::api=debug"), None);
    }

    #[test]
    fn help_names_the_default_level() {
        let help = <Args as clap::Args>::augment_args(clap::Command::new("daemon")).render_help().to_string();
        assert!(help.contains(&format!("[default: {DEFAULT_LEVEL}]")), "{help}");
    }
}
