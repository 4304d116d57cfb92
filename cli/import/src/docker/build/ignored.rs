//! Matches paths against `.dockerignore`.

use std::path::Path;

use globset::{Candidate, GlobBuilder, GlobSet, GlobSetBuilder};

/// The patterns of a file. The last one that holds for a path, or for a folder that it is in, decides.
#[derive(Debug, Default)]
pub(super) struct Ignored {
    patterns: GlobSet,
    /// Whether each takes back what others leave out.
    is_exception: Vec<bool>,
}

impl Ignored {
    /// Reads a file as Docker does: one pattern a line, from the folder on; `**` stands for any folders, `!` takes back.
    ///
    /// # Errors
    /// The pattern that is none, and why.
    pub(super) fn read(text: &str) -> Result<Self, String> {
        let (mut patterns, mut is_exception) = (GlobSetBuilder::new(), Vec::new());
        // Some editors begin a file so.
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (pattern, takes_back) =
                line.strip_prefix('!').map_or((line, false), |rest| (rest.trim(), true));
            let parts: Vec<&str> = pattern.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
            if parts.is_empty() {
                continue;
            }
            // Braces are nothing special to Docker.
            let pattern = parts.join("/").replace('{', "[{]").replace('}', "[}]");
            let glob = GlobBuilder::new(&pattern).literal_separator(true).backslash_escape(true).build();
            patterns.add(glob.map_err(|error| format!("`{line}`: {}", error.kind()))?);
            is_exception.push(takes_back);
        }
        Ok(Self { patterns: patterns.build().map_err(|error| error.to_string())?, is_exception })
    }

    /// Returns whether a path of the folder is left out.
    pub(super) fn has(&self, path: &Path) -> bool {
        let folders = path.ancestors().filter(|path| !path.as_os_str().is_empty());
        let matching = folders
            .filter_map(|path| self.patterns.matches_candidate(&Candidate::new(path)).into_iter().max());
        matching.max().is_some_and(|last| !self.is_exception[last])
    }

    /// Returns whether something below a folder that is left out may be in all the same.
    pub(super) fn takes_back(&self) -> bool {
        self.is_exception.contains(&true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_docker() {
        let text = "# comment\n/node_modules\n*.log\n**/*.tmp\ndocs/*\n!docs/README.md\na?c\n{x}\n./build/\n";
        let ignored = Ignored::read(text).expect("patterns");
        let left_out = |path: &str| ignored.has(Path::new(path));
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
            assert!(left_out(path), "{path}");
        }
        for path in ["src/node_modules", "a/x.log", "docs", "docs/README.md", "x", "main.c"] {
            assert!(!left_out(path), "{path}");
        }
        assert!(ignored.takes_back());
        assert!(Ignored::read("a[").expect_err("no pattern").starts_with("`a[`: "));
        assert!(!Ignored::read("").expect("no pattern").has(Path::new("x")));
    }
}
