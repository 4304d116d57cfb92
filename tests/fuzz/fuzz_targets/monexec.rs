//! Fuzzes the monexec converter. It must not panic or hang, diagnostics and notes must have a position, and
//! its jobs must round-trip through a job file.
#![no_main]

use std::path::Path;

use import::{Format, Options};
use jobspec::jobfile::{explain, parse};
use jobspec::yaml::Inputs;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let given = Inputs { base: Some(Path::new("/srv/app")), ..Inputs::default() };
    let read = import::read(
        "monexec.yml",
        text,
        &given,
        &Options { format: Some(Format::Monexec), ..Options::default() },
    );
    assert!(read.notes.iter().all(|note| note.line >= 1));
    match read.jobs {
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
