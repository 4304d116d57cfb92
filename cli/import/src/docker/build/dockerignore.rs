//! Matches paths against `.dockerignore`.

use std::path::Path;

use globset::{Candidate, GlobBuilder, GlobSet, GlobSetBuilder};

/// The patterns of a `.dockerignore` file. The last pattern that matches a path or one of its ancestors
/// decides.
#[derive(Debug, Default)]
pub(super) struct DockerIgnore {
    patterns: GlobSet,
    /// For each pattern, whether it is a `!` exception.
    is_exception: Vec<bool>,
}

impl DockerIgnore {
    /// Parses the file as Docker does: one pattern per line, relative to the context. `**` matches any number
    /// of directories, and `!` marks an exception.
    ///
    /// # Errors
    /// Returns a message that quotes the invalid pattern.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (mut patterns, mut is_exception) = (GlobSetBuilder::new(), Vec::new());
        // Some editors write a byte order mark.
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (pattern, is_negated) =
                line.strip_prefix('!').map_or((line, false), |rest| (rest.trim(), true));
            let parts: Vec<&str> = pattern.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
            if parts.is_empty() {
                continue;
            }
            // Docker treats braces as literal characters.
            let pattern = parts.join("/").replace('{', "[{]").replace('}', "[}]");
            let glob = GlobBuilder::new(&pattern).literal_separator(true).backslash_escape(true).build();
            patterns.add(glob.map_err(|error| format!("`{line}`: {}", error.kind()))?);
            is_exception.push(is_negated);
        }
        Ok(Self { patterns: patterns.build().map_err(|error| error.to_string())?, is_exception })
    }

    /// Returns whether a path relative to the context is excluded.
    pub(super) fn is_ignored(&self, path: &Path) -> bool {
        let ancestors = path.ancestors().filter(|path| !path.as_os_str().is_empty());
        let matching = ancestors
            .filter_map(|path| self.patterns.matches_candidate(&Candidate::new(path)).into_iter().max());
        matching.max().is_some_and(|last| !self.is_exception[last])
    }

    /// Returns whether there are exceptions, in which case an excluded directory may contain included files.
    pub(super) fn has_exceptions(&self) -> bool {
        self.is_exception.contains(&true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_like_docker_does() {
        let text = "# comment\n/node_modules\n*.log\n**/*.tmp\ndocs/*\n!docs/README.md\na?c\n{x}\n./build/\n";
        let ignored = DockerIgnore::parse(text).expect("patterns");
        let is_ignored = |path: &str| ignored.is_ignored(Path::new(path));
        for path in [
            "node_modules",
            "node_modules/x/y.js",
            "x.log",
            "x.tmp",
            "a/b/x.tmp",
            "docs/a.md",
            "abc",
            "{x}",
            "build/x",
        ] {
            assert!(is_ignored(path), "{path}");
        }
        for path in ["src/node_modules", "a/x.log", "docs", "docs/README.md", "x", "main.c"] {
            assert!(!is_ignored(path), "{path}");
        }
        assert!(ignored.has_exceptions());
        assert!(DockerIgnore::parse("a[").expect_err("no pattern").starts_with("`a[`: "));
        assert!(!DockerIgnore::parse("").expect("no pattern").is_ignored(Path::new("x")));
    }
}
