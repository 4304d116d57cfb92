//! Fuzzes the compose converter, including `extends` and `include`. It must not panic or hang, and its jobs
//! must round-trip through a job file.
#![no_main]

use std::path::Path;

use import::compose::{Options, convert};
use jobspec::jobfile::{explain, parse};
use jobspec::yaml::{FileSource, Inputs, PathKind};
use libfuzzer_sys::fuzz_target;

/// A file system in which every file has the same content, so a file may include itself.
struct Same<'t>(&'t str);

impl FileSource for Same<'_> {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        let is_there = path.extension().is_some_and(|end| end != "gone");
        Ok(is_there.then(|| self.0.as_bytes().to_vec()))
    }

    fn stat(&self, path: &Path) -> PathKind {
        if path.extension().is_some() {
            PathKind::File { mode: 0o755 }
        } else {
            PathKind::Directory(vec!["a.b".into()])
        }
    }
}

fuzz_target!(|text: &str| {
    let files = Same(text);
    let given = Inputs { base: Some(Path::new("/srv/app")), files: Some(&files), ..Inputs::default() };
    let converted = convert("compose.yml", text, &given, &Options::default());
    assert!(converted.notes.iter().all(|note| note.line >= 1));
    match converted.jobs {
        Ok(jobs) => {
            for job in jobs {
                let printed = explain(&job);
                let again =
                    parse("printed.yml", &printed).unwrap_or_else(|faults| panic!("{printed}\n{faults}"));
                assert_eq!(again, [job], "{printed}");
            }
        }
        Err(faults) => {
            assert!(!faults.0.is_empty());
            assert!(faults.0.iter().all(|fault| fault.line >= 1 && fault.column >= 1));
        }
    }
});
