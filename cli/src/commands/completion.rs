//! `minijob completion`: prints a shell completion script.

use clap::ValueEnum;
use clap_complete::env::EnvCompleter;
use proto::error::Error;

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

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Shell to generate the script for
    #[arg(value_enum)]
    pub shell: Shell,
}

/// A shell that can complete commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// # Errors
/// `Kind::Invalid` with `--json`, and [`Failure::Output`] if the script cannot be written.
pub fn main(args: &Args, global: &Global) -> Result<Exit, Failure> {
    Out::new(global).bytes(&script(args.shell)?)?;
    Ok(Exit::SUCCESS)
}

/// Returns the script that registers completion. The shell then calls minijob for each completion, so job and
/// node names can be completed too.
fn script(shell: Shell) -> Result<Vec<u8>, Failure> {
    let shell: &dyn EnvCompleter = match shell {
        Shell::Bash => &clap_complete::env::Bash,
        Shell::Zsh => &clap_complete::env::Zsh,
        Shell::Fish => &clap_complete::env::Fish,
    };
    let mut text = Vec::new();
    let written = shell.write_registration(COMPLETE_ENV, "minijob", "minijob", "minijob", &mut text);
    written.map_err(|cause| Error::internal(format!("cannot generate the completion script: {cause}")))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_calls_minijob_in_every_shell() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let script = String::from_utf8(script(shell).expect("script is generated")).expect("text");
            assert!(script.contains(COMPLETE_ENV) && script.contains("minijob"), "{shell:?}: {script}");
        }
    }
}
