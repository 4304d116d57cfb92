//! The top-level modules of a crate form layers, which its manifest lists from the bottom up. Imports point down, so there are no cycles.

use crate::workspace::{assert_none, product_crates};

#[test]
fn modules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    for member in product_crates() {
        let layers: Vec<Vec<String>> = serde_json::from_value(member.setting("layers").clone())
            .unwrap_or_else(|_| panic!("{} needs `layers` in [package.metadata.lint]", member.name));
        let layer_of = |module: &str| layers.iter().position(|layer| layer.iter().any(|name| name == module));
        for file in member.sources() {
            let relative = file.path.strip_prefix(member.dir.join("src")).expect("it is in src");
            let relative = relative.to_string_lossy();
            let path: Vec<&str> =
                relative.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect();
            let module = path[0];
            if matches!(module, "lib" | "main" | "tests" | "testing") {
                continue;
            }
            let Some(layer) = layer_of(module) else {
                violations
                    .push(format!("{}: add `{module}` to `layers` in the manifest", file.path.display()));
                continue;
            };
            let code: String = file.code().flat_map(|(_, line)| [line, "\n"]).collect();
            for used in imported_modules(&code, path.len()) {
                if used != module && layer_of(used).is_some_and(|other| other >= layer) {
                    violations.push(format!("{}: `{module}` imports `{used}`", file.path.display()));
                }
            }
        }
    }
    assert_none(&violations, "a module may import only from lower layers");
}

/// Returns the top-level modules that code names. `depth` is the number of `super::` that lead from it to the crate root.
fn imported_modules(code: &str, depth: usize) -> Vec<&str> {
    let to_root = "super::".repeat(depth);
    let mut found = Vec::new();
    for rest in code.split("crate::").skip(1).chain(code.split(&to_root).skip(1)) {
        if !rest.starts_with('{') {
            found.push(first_word(rest));
            continue;
        }
        let mut nesting = 0;
        for (index, c) in rest.char_indices() {
            nesting += i32::from(c == '{') - i32::from(c == '}');
            match (nesting, c) {
                (0, _) => break,
                (1, '{' | ',') => found.push(first_word(&rest[index + 1..])),
                _ => {}
            }
        }
    }
    found.retain(|name| !name.is_empty());
    found
}

fn first_word(text: &str) -> &str {
    text.trim_start().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or("")
}

#[test]
fn imports_are_found_in_groups_and_through_super() {
    let code =
        "use crate::a::B;\nuse crate::{\n    c::{D, e},\n    f,\n};\nuse super::g;\nuse super::super::h::I;";
    assert_eq!(imported_modules(code, 2), ["a", "c", "f", "h"]);
}
