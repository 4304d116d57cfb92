//! Fuzzes interpolation. Rendering must not panic, and a template without `${` must stay unchanged.
#![no_main]

use jobspec::interpolate::render;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|template: &str| {
    let echo = |name: &str| Some(name.to_owned());
    match render(template, &echo) {
        Ok(text) if !template.contains("${") => assert_eq!(text, template),
        Ok(text) => assert!(text.len() <= template.len()),
        Err(error) => assert!(template.ends_with(&error.name)),
    }
});
