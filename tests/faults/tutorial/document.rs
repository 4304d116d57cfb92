//! Reads the commands and the job files from `docs/tutorial.md`.

use faults::net::address;
use support::paths::repository;

/// Returns a file of the repository, with the addresses of the test's machines and of its S3 server.
fn localized(path: &str) -> String {
    let text = std::fs::read_to_string(repository().join(path)).expect("the file exists");
    let text = text.replace("https://s3.example.com", &format!("http://{}:9000", address(0)));
    let text = text.replace("https://hc.example.com", &format!("http://{}:8000", address(0)));
    (1..=3).fold(text, |text, host| text.replace(&format!("10.0.0.{host}"), &address(host)))
}

/// Returns the leading comment and the rest of each code block in a language.
pub(super) fn blocks(language: &str) -> Vec<(String, String)> {
    blocks_of("docs/tutorial.md", language)
}

pub(super) fn blocks_of(path: &str, language: &str) -> Vec<(String, String)> {
    let split = |block: &str| {
        let block = block.strip_prefix(language)?.strip_prefix("\n# ").expect("a leading comment");
        block.split_once('\n').map(|(comment, rest)| (comment.to_owned(), rest.to_owned()))
    };
    localized(path).split("```").skip(1).step_by(2).filter_map(split).collect()
}

#[test]
fn tutorial_stays_short() {
    let lines = |language| blocks(language).iter().map(|(_, text)| text.lines().count()).sum::<usize>();
    assert_eq!(lines("sh"), 20);
    assert!((1..=40).contains(&lines("yaml")), "{} lines of job files", lines("yaml"));
}
