//! `minijob man`: generates man pages from the `--help` text.

use std::path::{Path, PathBuf};

use clap::Command;
use proto::error::Error;

use crate::exit::{Exit, Failure};
use crate::global::Global;
use crate::output::{self, Out};

const EXAMPLES: &str = "\
Examples:
  minijob man | man -l -
  minijob man --dir /usr/local/share/man/man1";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Write one page per command to this directory, creating it if needed
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

struct Page {
    file: String,
    text: Vec<u8>,
}

/// # Errors
/// `Kind::Refused` if the directory cannot be written, and [`Failure::Output`] if printing fails.
pub fn main(args: &Args, global: &Global, program: Command) -> Result<Exit, Failure> {
    let pages = pages(program).map_err(Failure::Output)?;
    let mut out = Out::new(global);
    let Some(dir) = &args.dir else {
        if let Some(first) = pages.first() {
            out.bytes(&first.text)?;
        }
        return Ok(Exit::SUCCESS);
    };
    write(dir, &pages)
        .map_err(|cause| Error::refused(format!("cannot write to {}: {cause}", dir.display())))?;
    out.line(&format!("{} in {}", output::count(pages.len(), "page"), dir.display()))?;
    Ok(Exit::SUCCESS)
}

fn write(dir: &Path, pages: &[Page]) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    pages.iter().try_for_each(|page| std::fs::write(dir.join(&page.file), &page.text))
}

/// Renders the main page and one page per subcommand: `minijob.1`, `minijob-run.1` and so on.
fn pages(program: Command) -> std::io::Result<Vec<Page>> {
    // The `help` subcommand needs no page.
    let mut program = program.disable_help_subcommand(true);
    // Propagate the global options to the subcommands.
    program.build();
    let mut pages = Vec::new();
    add(&program, "minijob", &mut pages)?;
    Ok(pages)
}

fn add(command: &Command, name: &str, pages: &mut Vec<Page>) -> std::io::Result<()> {
    let mut text = Vec::new();
    clap_mangen::Man::new(command.clone())
        .source(concat!("minijob ", env!("CARGO_PKG_VERSION")))
        .render(&mut text)?;
    pages.push(Page { file: format!("{name}.1"), text });
    command.get_subcommands().try_for_each(|inner| add(inner, &format!("{name}-{}", inner.get_name()), pages))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn every_command_has_a_page_with_its_flags() {
        let pages = pages(Cli::command()).expect("writing to memory cannot fail");
        let page = |file: &str| {
            let page = pages.iter().find(|page| page.file == file).unwrap_or_else(|| panic!("no {file}"));
            String::from_utf8(page.text.clone()).expect("text")
        };
        for command in Cli::command().get_subcommands() {
            page(&format!("minijob-{}.1", command.get_name()));
        }
        assert!(page("minijob-run.1").contains("\\-\\-detach"));
        assert!(page("minijob-run.1").contains("Examples:"));
        assert!(page("minijob.1").contains("Exit codes"));
        page("minijob-context-use.1");
        assert!(!pages.iter().any(|page| page.file.contains("help")));
    }
}
