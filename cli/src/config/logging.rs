//! The logging settings of the daemons.

use jobspec::yaml::{Node, Reader};
use proto::error::{Error, Kind};
use tracing_subscriber::EnvFilter;

use super::origin::{Given, Setting};

/// The default log level.
const LEVEL: &str = "info,openraft=off";

/// The logging flags.
#[derive(Clone, Debug, Default, clap::Args)]
// The group of the command that these belong to has this name already.
#[group(skip)]
pub struct Args {
    /// What is logged: error, warn, info, debug or trace, also per module (info,server=debug) [default: info,openraft=off]
    #[arg(long, env = "RUST_LOG", value_name = "LEVEL", hide_env_values = true)]
    pub log_level: Option<String>,
    /// Logs JSON, one document per line
    #[arg(long, env = "MINIJOB_LOG_JSON", value_parser = clap::builder::FalseyValueParser::new(), hide_env_values = true)]
    pub log_json: bool,
}

/// Chooses the level between what an argument says, what the file says and the default; an empty one is none.
#[must_use]
pub fn level(given: &Given, args: &Args, file: Option<Setting<String>>) -> Setting<String> {
    let asked = args.log_level.clone().filter(|level| !level.is_empty());
    given.choose("log_level", asked, file, LEVEL.to_owned())
}

/// Reads a level in a file.
pub fn level_in_file(reader: &mut Reader<'_>, node: &Node) -> Option<String> {
    let text = reader.text(node, "log_level")?;
    match filter(text) {
        Ok(_) => Some(text.to_owned()),
        Err(error) => {
            let hint = "write error, warn, info, debug or trace, also per module: `info,server=debug`";
            reader.fault(node.at, error.message, hint);
            None
        }
    }
}

/// Parses a log level.
///
/// # Errors
/// [`Kind::Invalid`] if it is not a valid filter.
pub fn filter(level: &str) -> Result<EnvFilter, Error> {
    EnvFilter::try_new(level)
        .map_err(|cause| Error::new(Kind::Invalid, format!("`{level}` is not a log level: {cause}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_names_the_default_level() {
        let help = <Args as clap::Args>::augment_args(clap::Command::new("daemon")).render_help().to_string();
        assert!(help.contains(&format!("[default: {LEVEL}]")), "{help}");
    }
}
