//! Golden tests of error messages. `errors.txt` contains job files, each followed by `>>>` and the expected
//! output.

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
    for case in cases {
        let (title, rest) = case.split_once('\n').expect("a title");
        let (text, expected) = rest.split_once(">>>\n").expect("the expected output");
        let actual = error_output(text);
        if actual != expected.trim_end() {
            mismatches += &format!("### {title}\nexpected:\n{expected}actual:\n{actual}\n");
        }
    }
    assert!(mismatches.is_empty(), "{mismatches}");
}
