//! The formats that only their source text describes: protobuf messages, private types and fixed names.

use std::path::Path;

use super::{Lines, assert_frozen};
use crate::path;

/// Returns the non-empty lines of the source files in these directories, without comments.
fn code(dirs: &[&str]) -> Vec<String> {
    fn read(path: &Path) -> String {
        if path.is_dir() {
            path.read_dir().unwrap().map(|entry| read(&entry.unwrap().path())).collect()
        } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "proto") {
            std::fs::read_to_string(path).unwrap()
        } else {
            String::new()
        }
    }
    let text: String = dirs.iter().map(|dir| read(&path("../..").join(dir))).collect();
    let lines = text.lines().map(|line| line.split("//").next().unwrap().trim());
    lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Lists the members of each block that starts with a wanted line, with their attributes and the names of the enclosing blocks.
fn members(code: &[String], is_wanted: impl Fn(&str) -> bool) -> Lines {
    let (mut lines, mut blocks, mut attributes) = (Lines::new(), Vec::new(), String::new());
    for line in code {
        if blocks.is_empty() && attributes.is_empty() && !is_wanted(line) {
            continue;
        }
        if line.starts_with("#[") {
            // The tags of a `oneof` grow with its variants, which have their own lines.
            attributes += if line.contains("oneof") { "oneof" } else { line };
            continue;
        }
        let attributes = std::mem::take(&mut attributes);
        if let Some(head) = line.strip_suffix(" {") {
            blocks.push(head.rsplit(' ').next().unwrap());
        } else if line.starts_with('}') {
            blocks.pop();
        } else if !line.ends_with("{}") {
            let visibilities = ["pub ", "pub(crate) ", "pub(super) "];
            let member = visibilities.iter().find_map(|prefix| line.strip_prefix(prefix)).unwrap_or(line);
            let line = format!("{}: {} {attributes}", blocks.join("/"), member.trim_end_matches([',', ';']));
            lines.insert(line.trim_end().to_owned());
        }
    }
    lines
}

#[test]
fn grpc_messages_are_frozen() {
    let is_definition =
        |line: &str| ["message ", "enum ", "service "].iter().any(|word| line.starts_with(word));
    assert_frozen("grpc", &members(&code(&["proto/api/minijob"]), is_definition));
}

#[test]
fn executor_messages_and_journal_are_frozen() {
    let is_message = |line: &str| line.starts_with("#[derive(") && line.contains("prost::");
    assert_frozen("executor", &members(&code(&["client/executor/src"]), is_message));
}

#[test]
fn volume_transfers_and_driver_files_are_frozen() {
    let is_encoded = |line: &str| line.starts_with("#[derive(") && line.contains("Serialize");
    assert_frozen(
        "agent",
        &members(&code(&["client/src/volumes", "client/src/drivers", "proto/images/src"]), is_encoded),
    );
}

/// By these names, a release finds the containers, cgroups, firewall rules, registrations and peers of another one.
#[test]
fn labels_and_protocol_names_are_frozen() {
    let code = code(&["client", "proto", "server"]).concat();
    let names = std::fs::read_to_string(path("frozen/names.txt")).unwrap();
    let missing: Vec<_> = names.lines().filter(|name| !code.contains(&format!("\"{name}\";"))).collect();
    assert_eq!(missing, [""; 0], "no constant has these values any longer");
}
