//! Golden tests of error messages. `errors.txt` contains job files, each followed by `>>>` and the expected
//! output. `MJ_GOLDEN=write` rewrites the expected output.

use super::super::parse;

const CASES: &str = include_str!("errors.txt");

/// Returns the errors of a job file as text, or "(no error)".
fn error_output(text: &str) -> String {
    parse("job.yml", text).err().map_or_else(|| "(no error)".to_owned(), |errors| errors.to_string())
}

#[test]
fn error_messages_match_golden_file() {
    let cases: Vec<&str> = CASES.split("### ").skip(1).collect();
    assert!(cases.len() >= 30, "only {} cases", cases.len());
    let mut mismatches = String::new();
    let mut rewritten = CASES.split("### ").next().unwrap_or_default().to_owned();
    for case in cases {
        let (title, rest) = case.split_once('\n').expect("a title");
        let (text, expected) = rest.split_once(">>>\n").expect("the expected output");
        let actual = error_output(text);
        rewritten += &format!("### {title}\n{text}>>>\n{actual}\n");
        if actual != expected.trim_end() {
            mismatches += &format!("### {title}\nexpected:\n{expected}actual:\n{actual}\n");
        }
    }
    if std::env::var("MJ_GOLDEN").is_ok_and(|mode| mode == "write") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/jobfile/tests/errors.txt");
        return std::fs::write(path, rewritten).expect("errors.txt is writable");
    }
    assert!(mismatches.is_empty(), "{mismatches}");
}
