//! Which crates and libraries may depend on which. `deny.toml` adds licenses and sources, and `tests/run --long dependencies` checks it.

use crate::workspace::{all_crates, assert_none, product_crates, product_sources, root, rust_files};

/// The top-level directories from the bottom up. A crate may depend on crates in its own directory and in lower rows.
const DIRECTORIES: &[&[&str]] = &[&["proto"], &["server", "client"], &["cli"], &["tests"]];

/// Libraries that are confined to one place, so that replacing them is a local change.
const CONFINED: &[(&str, &[&str])] = &[
    ("openraft", &["server/src/raft"]),
    ("sled", &["server/src/raft/storage"]),
    ("axum", &["server/src/api", "server/src/server"]),
    ("rustls", &["proto/pki"]),
    ("rcgen", &["proto/pki"]),
    ("x509_parser", &["proto/pki"]),
    ("clap", &["cli/src"]),
    ("reqwest", &["server/src/acme", "server/src/alerts", "server/src/backup", "client/src/artifacts"]),
    ("lettre", &["server/src/alerts"]),
    ("serde_saphyr", &["proto/jobspec"]),
];

/// Crates that must not be in the lock file, with the reason.
const BANNED: &[(&str, &str)] = &[
    ("aws-lc-rs", "doubles the build time; TLS uses ring"),
    ("openssl-sys", "needs a system library"),
    ("protobuf-src", "the .proto files are compiled without protoc"),
    ("serde_yaml", "archived"),
    ("bincode", "RUSTSEC-2025-0141"),
];

#[test]
fn crates_depend_only_on_their_own_or_lower_directories() {
    let directory = |path: &std::path::Path| {
        let top = path.iter().next().expect("a directory").to_string_lossy().into_owned();
        (DIRECTORIES.iter().position(|row| row.contains(&top.as_str())).expect("a known directory"), top)
    };
    let mut violations = Vec::new();
    for member in product_crates() {
        let own = directory(&member.dir);
        for dependency in member.package["dependencies"].as_array().expect("a list") {
            let Some(path) = dependency["path"].as_str() else { continue };
            let other = directory(std::path::Path::new(path).strip_prefix(root()).expect("a member"));
            if other != own && other.0 >= own.0 {
                violations.push(format!("{} depends on {}", member.name, dependency["name"]));
            }
        }
    }
    assert_none(&violations, "server and client are independent, and only the CLI depends on cli/import");
}

#[test]
fn confined_libraries_stay_in_their_modules() {
    let mut violations = Vec::new();
    for file in product_sources() {
        for (library, places) in CONFINED {
            let allowed = places.iter().any(|place| file.path.to_string_lossy().starts_with(place));
            if !allowed && file.code().any(|(_, code)| code.contains(&format!("{library}::"))) {
                violations.push(format!(
                    "{}: {library} belongs in {}",
                    file.path.display(),
                    places.join(", ")
                ));
            }
        }
    }
    assert_none(&violations, "confined libraries stay in their modules");
}

#[test]
fn every_dependency_is_used() {
    let mut violations = Vec::new();
    let mut used = Vec::new();
    for member in all_crates() {
        let text: String = rust_files(&member.dir).into_iter().map(|file| file.text).collect();
        for dependency in member.package["dependencies"].as_array().expect("a list") {
            let name = dependency["name"].as_str().expect("a name");
            used.push(name.to_owned());
            let in_generated_code = member
                .setting("generated_code_uses")
                .as_array()
                .is_some_and(|all| all.contains(&name.into()));
            if !in_generated_code && !text.contains(&format!("{}::", name.replace('-', "_"))) {
                violations.push(format!("{}: {name}", member.name));
            }
        }
    }
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    let table = manifest.split("\n[").find(|table| table.starts_with("workspace.dependencies]"));
    for line in table.expect("the table").lines().filter(|line| !line.starts_with('#')) {
        let Some((name, _)) = line.split_once(" = ") else { continue };
        if !used.iter().any(|used| used == name) {
            violations.push(format!("workspace: {name}"));
        }
    }
    assert_none(&violations, "unused dependencies");
}

#[test]
fn banned_crates_stay_out() {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).expect("the lock file is committed");
    let present = BANNED.iter().filter(|(name, _)| lock.contains(&format!("name = \"{name}\"\n")));
    let violations: Vec<String> = present.map(|(name, reason)| format!("{name}: {reason}")).collect();
    assert_none(&violations, "banned crates");
}

/// A new version of a library that stores data needs a deliberate decision, not `cargo update`.
#[test]
fn storage_libraries_are_pinned() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).expect("the manifest");
    for pinned in ["openraft = { version = \"=", "sled = { version = \"="] {
        assert!(manifest.contains(pinned), "{pinned} is not pinned");
    }
}
