//! Test helpers that load a configuration from a file's text and flags, and tests that `docs/reference/configuration.md` is correct.

use clap::Args;
use proto::error::Error;

use super::flags::{command_with, parse_flags};
use super::origin::ArgOrigins;
use super::{agent, contexts, server};
use crate::global::Global;

fn parse<F: Args>(text: &str, flags: &[&str]) -> (tempfile::NamedTempFile, F, Global, ArgOrigins) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), text).expect("written");
    let path = file.path().display().to_string();
    let (flags, global, given) = parse_flags(&[&["--config", &path], flags].concat()).expect("valid flags");
    (file, flags, global, given)
}

/// Reads a server's configuration.
pub fn server(text: &str, flags: &[&str]) -> Result<server::Config, Error> {
    let (_file, flags, _, origins) = parse(text, flags);
    server::load(&server::Flags { origins, ..flags })
}

/// Reads an agent's configuration.
pub fn agent(text: &str, flags: &[&str]) -> Result<agent::Config, Error> {
    let (_file, flags, global, origins) = parse(text, flags);
    agent::load(&agent::Flags { origins, ..flags }, &global)
}

/// Reads a `contexts.yml`.
pub(super) fn contexts(text: &str) -> Result<contexts::Contexts, Error> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), text).expect("written");
    super::file::read(Some(file.path()), std::path::Path::new(""), contexts::decode)
}

/// Checks that a file's text is valid for a daemon.
pub fn check(daemon: &str, text: &str) {
    let result = match daemon {
        "server" => server(text, &[]).map(drop),
        _ => agent(text, &[]).map(drop),
    };
    result.unwrap_or_else(|error| panic!("{daemon}: {error:?}\n{text}"));
}

const DOCUMENT: &str = include_str!("../../../docs/reference/configuration.md");

#[test]
fn every_file_in_the_document_is_valid() {
    let mut seen = Vec::new();
    for snippet in DOCUMENT.split("```yml\n").skip(1).filter_map(|rest| rest.split("```").next()) {
        let name = snippet.lines().next().unwrap_or_default();
        match name {
            "# server.yml" => check("server", snippet),
            "# agent.yml" => check("agent", snippet),
            "# contexts.yml" => drop(contexts(snippet).expect("valid")),
            other => panic!("unknown file in snippet header: {other}"),
        }
        seen.push(name);
    }
    assert_eq!(seen, ["# server.yml", "# agent.yml", "# agent.yml", "# agent.yml", "# contexts.yml"]);
}

#[test]
fn docs_list_every_key_with_flag_variable_and_reload() {
    let entries = [
        ("server", command_with::<server::Flags>(), server("", &[]).expect("valid").entries()),
        ("agent", command_with::<agent::Flags>(), agent("", &[]).expect("valid").entries()),
    ];
    for (daemon, command, entries) in entries {
        let title = format!("## The {daemon}");
        let section =
            DOCUMENT.split(&title).nth(1).and_then(|rest| rest.split("\n## ").next()).expect("a section");
        for entry in entries {
            let begin = format!("| `{}` |", entry.key);
            let line = section.lines().find(|line| line.starts_with(&begin));
            let line = line.unwrap_or_else(|| panic!("{daemon}: no {}", entry.key));
            assert_eq!(line.contains("**SIGHUP**"), entry.reloadable, "{line}");
            let argument = entry.key.replace('.', "_");
            // For a nested section, only some keys have a flag, such as `docker_socket`.
            let matches_key = |id: &str| id == argument || id.starts_with(&format!("{argument}_"));
            let argument = command.get_arguments().find(|known| matches_key(known.get_id().as_str()));
            let argument = argument.unwrap_or_else(|| panic!("{daemon}: {} has no flag", entry.key));
            let flag = format!("`--{}", argument.get_long().expect("a flag"));
            let variable = argument.get_env().expect("a variable").to_string_lossy().into_owned();
            assert!(line.contains(&flag) && line.contains(&format!("`{variable}`")), "{line}");
        }
    }
}
