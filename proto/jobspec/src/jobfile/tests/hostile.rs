//! Robustness tests: no input makes the parser panic, hang or exhaust memory, and rendered jobs round-trip.

use std::time::Duration;

use proptest::prelude::*;

use super::super::{brief, explain, parse, testing};
use crate::testing::thread_cpu_time;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn full_form_round_trips(job in testing::job()) {
        let text = explain(&job);
        let read = parse("job.yml", &text).map_err(|errors| TestCaseError::fail(format!("{errors}\n{text}")))?;
        prop_assert_eq!(&read, &vec![job], "{}", text);
        prop_assert_eq!(explain(&read[0]), text);
    }

    #[test]
    fn brief_form_round_trips_and_is_shorter(job in testing::job()) {
        // Bypass `brief`, whose fallback to the full form would hide failures.
        let text = super::super::job::render_brief(&job);
        let read = parse("job.yml", &text).map_err(|errors| TestCaseError::fail(format!("{errors}\n{text}")))?;
        let full = explain(&job);
        prop_assert!(text.lines().count() < full.lines().count(), "{}", text);
        prop_assert_eq!(read, vec![job], "{}", text);
    }

    #[test]
    fn every_job_survives_encoding(job in testing::job()) {
        let encoded = proto::wire::job::to_wire(&job);
        prop_assert_eq!(proto::wire::job::from_wire(encoded), Ok(job));
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in any::<String>()) {
        let _ = parse("job.yml", &text);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = parse("job.yml", &String::from_utf8_lossy(&bytes));
    }

    #[test]
    fn yaml_fragments_do_not_panic(pieces in proptest::collection::vec(proptest::sample::select(PIECES), 0..40)) {
        let text = pieces.concat();
        for error in parse("job.yml", &text).err().into_iter().flat_map(|errors| errors.0) {
            let line = text.split(['\n', '\r']).map(|line| line.chars().count()).max().unwrap_or(0);
            let output = format!("{}{}{}", error.source_line, error.message, error.hint);
            prop_assert!(!output.contains(|c: char| c.is_control() && c != '\t'), "{:?}", output);
            prop_assert!(error.line >= 1 && error.column >= 1 && error.column as usize <= line + 1, "{}", error);
        }
    }

    #[test]
    fn mutated_valid_file_does_not_panic(edits in proptest::collection::vec(edit(), 1..6)) {
        let mut text: Vec<char> = FULL.chars().collect();
        for (at, length, piece) in edits {
            let at = at.index(text.len() + 1);
            let end = (at + length).min(text.len());
            text.splice(at..end, piece.chars());
        }
        let text: String = text.into_iter().collect();
        if let Ok(jobs) = parse("job.yml", &text) {
            for job in jobs {
                prop_assert_eq!(parse("job.yml", &explain(&job)), Ok(vec![job.clone()]), "{}", text);
                prop_assert_eq!(parse("job.yml", &brief(&job)), Ok(vec![job]), "{}", text);
            }
        }
    }
}

const FULL: &str = include_str!("../../../../../examples/full.yml");

const PIECES: &[&str] = &[
    "name: a\n",
    "command: b\n",
    "groups:\n",
    "tasks:\n",
    "  a:\n",
    "    tasks:\n",
    "env: ",
    "args: ",
    "[",
    "]",
    "{",
    "}",
    ",",
    ": ",
    "- ",
    "\n",
    "\r",
    "\t",
    " ",
    "  ",
    "&a ",
    "*a",
    "<<: *a\n",
    "? ",
    "| \n",
    ">-\n",
    "'",
    "\"",
    "\\",
    "#",
    "---\n",
    "...\n",
    "!x ",
    "!!str ",
    "%YAML 1.2\n",
    "${",
    "${port.x}",
    "é",
    "\u{2028}",
    "\u{feff}",
    "\0",
    "restart: {",
    "delay: 1s",
    "attempts: -1",
    "jobs:\n",
    "\u{1b}[2J",
    "a b \u{7}",
    "services: {}\n",
    "~",
    "0",
    "x",
];

/// A random edit: a position, the number of characters to delete, and the text to insert.
fn edit() -> impl Strategy<Value = (proptest::sample::Index, usize, String)> {
    let piece = prop_oneof![
        Just(String::new()),
        proptest::sample::select(PIECES).prop_map(str::to_owned),
        testing::text(),
        any::<char>().prop_map(String::from)
    ];
    (any::<proptest::sample::Index>(), prop_oneof![Just(0usize), 0..3usize, 0..200usize], piece)
}

#[test]
fn errors_contain_no_control_characters() {
    for text in [
        "a: *b\u{1b}[2J",
        "command: \"a\\e[2J b\"",
        "args: [\"${x\\e[2J}\"]",
        "\"a\\nb\\u009b\": 1",
        "a: \u{9b}",
    ] {
        let errors = parse("job.yml", &format!("name: a\n{text}\n")).expect_err("invalid");
        let output = errors.to_string();
        assert!(!output.contains(|c: char| c.is_control() && c != '\n'), "{output:?}");
    }
}

/// A release build must parse any file within one second. A debug build is much slower, so it compares each
/// hostile file with an ordinary file of the same size, which detects superlinear cost.
#[test]
fn largest_files_are_parsed_within_a_second() {
    let most = crate::yaml::JOB_FILE_BYTES;
    let repeated = |part: &str| part.repeat(most / part.len());
    let ordinary = format!("name: a\ncommand: b\nargs:\n{}", repeated("- abc\n").split_at(most - 98).0);
    let start = thread_cpu_time();
    parse("job.yml", &ordinary).expect_err("has too many arguments");
    let baseline = thread_cpu_time().saturating_sub(start);
    let limit = if cfg!(debug_assertions) { baseline * 5 } else { Duration::from_secs(1) };
    let keys = |count: usize| (0..count).map(|n| format!("k{n}: 1,")).collect::<String>();
    let files = [
        // The errors in these files are dropped, because they follow a fatal error, repeat, or are muted.
        format!("{{name: a, command: b, {}}}", keys(52_000)),
        format!("{{name: a, command: b, {} ]", keys(49_000)),
        format!("name: a\ncommand: b\nservices: [&a {{{}}}{}]", keys(900), ", *a".repeat(50)),
        format!("name: a\ncommand: b\nargs: ['{}{}']", " ".repeat(most / 2), "${var.x}".repeat(most / 20)),
        repeated("["),
        repeated("{"),
        repeated("- "),
        repeated("- a\n"),
        repeated("a: "),
        repeated("a,"),
        format!("[{}", repeated("a,").split_at(most - 2).0),
        repeated("? "),
        repeated("a"),
        repeated("\n"),
        repeated(" "),
        repeated("\t"),
        repeated("#\n"),
        repeated("---\n"),
        repeated("\"\\x41"),
        format!("\"{}", repeated("\\n").split_at(most - 2).0),
        repeated("&a "),
        repeated("*a "),
        repeated("!"),
        repeated("!!str "),
        repeated("%YAML 1.2\n"),
        repeated("a: b\n"),
        repeated("'"),
        repeated("|\n "),
        repeated("é"),
        repeated("a: &a [*a]\n"),
        repeated("{a: {b: "),
        repeated("cuont: 1\n"),
        repeated("[]: "),
        (0..most / 12).map(|n| format!("k{n}: {n}\n")).collect::<String>().split_at(most - 100).0.to_owned(),
        format!("name: a\ncommand: b\nargs: [{}]", repeated("${port.x} ").split_at(most - 100).0),
        format!("name: a\ncommand: {}", repeated("x ").split_at(most - 100).0),
        format!("name: a\ncommand: {}", repeated("/x -").split_at(most - 100).0),
    ];
    for text in files {
        let start = thread_cpu_time();
        let errors = parse("job.yml", &text).expect_err("not a job");
        let shown = errors.to_string();
        let took = thread_cpu_time().saturating_sub(start);
        let head: String = text.chars().take(20).collect();
        assert!(took < limit, "{head:?} took {took:?}, an ordinary file took {baseline:?}");
        assert!(shown.len() < 100_000, "{head:?}: {} bytes of errors", shown.len());
    }
}

/// Each group gets a copy of these job-level settings, which must not multiply the memory that a file needs.
#[test]
fn inherited_settings_are_not_copied_beyond_the_size_limit() {
    let entries = |value: &str| (0..5000).map(|n| format!("key{n}: {value},")).collect::<String>();
    for (shared, task) in [
        (format!("spread: [{{over: meta.a, targets: {{{}}}}}]", entries("0%")), "command: b"),
        (format!("networks: {{n: {{labels: {{{}}}}}}}", entries("a")), "image: b, docker: {networks: [n]}"),
    ] {
        let groups: String = (0..100).map(|n| format!("g{n}: {{tasks: {{t: {{{task}}}}}}},")).collect();
        let errors =
            parse("job.yml", &format!("name: a\n{shared}\ngroups: {{{groups}}}")).expect_err("too large");
        let size = errors.0[0].message.split(' ').find_map(|word| word.parse::<usize>().ok());
        assert!(size.is_some_and(|size| size < 2 * crate::validate::JOB_STORED_BYTES), "{errors}");
    }
}

/// Found by fuzzing: an unclosed reference consumes the next one as part of its name.
#[test]
fn nested_variable_references_are_errors() {
    for value in [
        "${var.a: ${var.tag} b",
        "${var.${var.tag}}",
        "${var.${var.${var.tag",
        "$${var.${var.tag} ${var.tag}${var.x",
    ] {
        let text = format!("name: a\nvariables: {{tag: {{default: x}}}}\ncommand: b\nargs: ['{value}']\n");
        let errors = parse("job.yml", &text).expect_err(value);
        assert!(errors.0.iter().any(|error| error.line == 4), "{value}: {errors}");
    }
}
