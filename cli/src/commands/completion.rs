//! `minijob completion`: what lets a shell complete commands.

use clap::ValueEnum;
use clap_complete::env::EnvCompleter;
use proto::error::{Error, Kind};

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::Out;

/// The environment variable through which a shell requests completions. Its value is the name of the shell.
pub const COMPLETE_ENV: &str = "MINIJOB_COMPLETE";

const EXAMPLES: &str = "\
Examples:
  minijob completion bash > /etc/bash_completion.d/minijob
  minijob completion zsh > \"${fpath[1]}/_minijob\"
  minijob completion fish > ~/.config/fish/completions/minijob.fish";

/// What `completion` is asked.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// For which shell
    #[arg(value_enum)]
    pub shell: Shell,
}

/// A shell that can complete commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU bash.
    Bash,
    /// The Z shell.
    Zsh,
    /// The friendly interactive shell.
    Fish,
}

/// Runs the command.
///
/// # Errors
/// [`Kind::Invalid`] with `--json`: a script is no document. [`Failure::Output`].
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    if global.json {
        let error = Error::new(Kind::Invalid, "what a shell reads is a script, and never JSON");
        return Err(error.hint("leave out --json").into());
    }
    Out::new(global).bytes(&script(args.shell)?)?;
    Ok(Exit::DONE)
}

/// What the shell reads once; from then on it asks the program itself, which also knows the names of jobs and nodes.
fn script(shell: Shell) -> Result<Vec<u8>, Failure> {
    let shell: &dyn EnvCompleter = match shell {
        Shell::Bash => &clap_complete::env::Bash,
        Shell::Zsh => &clap_complete::env::Zsh,
        Shell::Fish => &clap_complete::env::Fish,
    };
    let mut text = Vec::new();
    let written = shell.write_registration(COMPLETE_ENV, "minijob", "minijob", "minijob", &mut text);
    written.map_err(|cause| Error::new(Kind::Internal, format!("there is no script: {cause}")))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shell_learns_whom_to_ask() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(script(shell).expect("there is one")).expect("text");
            assert!(script.contains(COMPLETE_ENV) && script.contains("minijob"), "{shell:?}: {script}");
        }
    }
}
