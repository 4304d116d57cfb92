//! Fuzzes the job file parser. It must not panic or hang, every diagnostic must have a position, and parsed
//! jobs must round-trip.
#![no_main]

use jobspec::jobfile::{explain, parse, read};
use jobspec::yaml::Inputs;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    // A value with YAML syntax, which must be substituted as a plain string.
    let variables = [("tag".to_owned(), "x\n- {a: [b]} # ${c}".to_owned())].into();
    let given = Inputs { variables: &variables, ..Inputs::default() };
    match read("job.yml", text, &given).jobs {
        Ok(jobs) => {
            assert!(!jobs.is_empty());
            for job in jobs {
                let explained = explain(&job);
                let again = parse("explained.yml", &explained)
                    .unwrap_or_else(|faults| panic!("{explained}\n{faults}"));
                assert_eq!(again, [job], "{explained}");
                assert_eq!(explain(&again[0]), explained);
            }
        }
        Err(faults) => {
            assert!(!faults.0.is_empty());
            assert!(faults.0.iter().all(|fault| fault.line >= 1 && fault.column >= 1));
            assert!(!faults.to_string().contains('\0'));
        }
    }
});
