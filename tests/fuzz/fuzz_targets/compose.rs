//! No file of docker-compose makes its reader panic or hang, whatever it extends and includes; what comes out can be said by a job file.
#![no_main]

use std::path::Path;

use import::compose::{Asked, convert};
use jobspec::jobfile::{explain, parse};
use jobspec::yaml::{Files, Found, Given};
use libfuzzer_sys::fuzz_target;

/// Every file that is asked for holds the same text, which may ask for itself.
struct Same<'t>(&'t str);

impl Files for Same<'_> {
    fn read(&self, path: &Path, _: usize) -> Result<Option<Vec<u8>>, String> {
        let is_there = path.extension().is_some_and(|end| end != "gone");
        Ok(is_there.then(|| self.0.as_bytes().to_vec()))
    }

    fn look(&self, path: &Path) -> Found {
        if path.extension().is_some() {
            Found::File { mode: 0o755 }
        } else {
            Found::Directory(vec!["a.b".into()])
        }
    }
}

fuzz_target!(|text: &str| {
    let files = Same(text);
    let given = Given { base: Some(Path::new("/srv/app")), files: Some(&files), ..Given::default() };
    let (converted, _) = convert("compose.yml", text, &given, &Asked::default());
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
