//! The crates of the workspace and their source files.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

/// A member of the workspace.
pub(crate) struct Crate {
    pub(crate) name: String,
    /// The crate's directory, relative to the workspace root.
    pub(crate) dir: PathBuf,
    /// The crate's entry in the output of `cargo metadata`.
    pub(crate) package: Value,
}

impl Crate {
    /// Returns a key of `[package.metadata.lint]`, or null.
    pub(crate) fn setting(&self, key: &str) -> &Value {
        &self.package["metadata"]["lint"][key]
    }

    /// Returns the Rust files in `src`.
    pub(crate) fn sources(&self) -> Vec<Source> {
        rust_files(&self.dir.join("src"))
    }
}

/// A source file.
pub(crate) struct Source {
    /// Relative to the root of the workspace.
    pub(crate) path: PathBuf,
    pub(crate) text: String,
}

impl Source {
    /// Returns the numbered lines of product code, without comments and without tests.
    pub(crate) fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let end = self.text.find("#[cfg(test)]\nmod tests {").unwrap_or(self.text.len());
        let is_test = self
            .path
            .iter()
            .any(|part| matches!(part.to_string_lossy().trim_end_matches(".rs"), "tests" | "testing"));
        let code = if is_test { "" } else { &self.text[..end] };
        code.lines().enumerate().map(|(index, line)| (index + 1, line.split("//").next().unwrap_or("")))
    }
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/lint")
}

/// Runs cargo in the root of the workspace and returns its output.
pub(crate) fn cargo(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO")).args(args).current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn all_crates() -> Vec<Crate> {
    let metadata = cargo(&["metadata", "--no-deps", "--offline", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let packages = metadata["packages"].as_array().expect("a list of packages");
    let to_crate = |package: &Value| {
        let manifest = Path::new(package["manifest_path"].as_str().expect("a path"));
        let dir = manifest.parent().and_then(|dir| dir.strip_prefix(root()).ok()).expect("a member");
        let name = package["name"].as_str().expect("a name").to_owned();
        Crate { name, dir: dir.to_owned(), package: package.clone() }
    };
    packages.iter().map(to_crate).collect()
}

/// Returns the crates that make up the binary.
pub(crate) fn product_crates() -> Vec<Crate> {
    all_crates().into_iter().filter(|member| !member.dir.starts_with("tests")).collect()
}

pub(crate) fn product_sources() -> Vec<Source> {
    product_crates().iter().flat_map(Crate::sources).collect()
}

pub(crate) fn rust_files(dir: &Path) -> Vec<Source> {
    files(dir, "rs")
}

/// Returns the files with this extension below a directory in a stable order. Nested crates are left out.
pub(crate) fn files(dir: &Path, extension: &str) -> Vec<Source> {
    let mut found = Vec::new();
    let mut pending = vec![root().join(dir)];
    while let Some(dir) = pending.pop() {
        for path in std::fs::read_dir(&dir).expect("a directory").flatten().map(|entry| entry.path()) {
            if path.is_dir() {
                if !path.ends_with("target") && !path.join("Cargo.toml").exists() {
                    pending.push(path);
                }
            } else if path.extension().is_some_and(|it| it == extension) {
                let text = std::fs::read_to_string(&path).expect("readable text");
                found.push(Source { path: path.strip_prefix(root()).expect("inside").to_owned(), text });
            }
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// Fails with all violations of a rule at once.
#[track_caller]
pub(crate) fn assert_none(violations: &[String], rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
