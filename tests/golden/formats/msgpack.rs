//! The types in `proto::encoding`. Their lines have only stored names, so renaming or moving a Rust type changes nothing.

use serde::de::DeserializeOwned;

use super::probe::{Answer, Probe, Question};
use super::{Lines, REQUIRED, assert_frozen, incompatible_changes};

/// A type that is listed under its own name. Other types refer to it by that name.
struct Root {
    name: &'static str,
    rust_type: &'static str,
    ask: fn(&[usize], Question) -> Answer,
}

fn root<T: DeserializeOwned>(name: &'static str) -> Root {
    let ask = |at: &[usize], question| T::deserialize(Probe::At(at, question)).err().expect("an answer");
    Root { name, rust_type: std::any::type_name::<T>(), ask }
}

fn describe(roots: &[Root]) -> Lines {
    let mut lines = Lines::new();
    let mut pending: Vec<_> = roots.iter().map(|root| (root, Vec::new(), root.name.to_owned(), "")).collect();
    while let Some((root, at, path, suffix)) = pending.pop() {
        assert!(at.len() < 50, "{path} is recursive");
        let answer = (root.ask)(&at, Question::Shape);
        let Answer::Shape { kind, rust_type, children } = answer else { panic!("{path}: {answer}") };
        if let Some(other) =
            roots.iter().find(|other| other.rust_type == rust_type && other.name != root.name)
        {
            lines.insert(format!("{path}: {}{suffix}", other.name));
            continue;
        }
        // The path of the content already shows that it is in an option, a list or a map.
        if suffix == REQUIRED || !["option", "list", "map"].contains(&kind.as_str()) {
            lines.insert(format!("{path}: {kind}{suffix}"));
        }
        for (index, child) in children.iter().enumerate() {
            let suffix = match (kind == "struct").then(|| (root.ask)(&at, Question::Needs(index))) {
                None | Some(Answer::Optional) => "",
                Some(Answer::Required(field)) if *field == child[1..] => REQUIRED,
                Some(other) => panic!("cannot build a sample of {path}: {other}"),
            };
            pending.push((root, [&at[..], &[index]].concat(), format!("{path}{child}"), suffix));
        }
    }
    lines
}

#[test]
fn stored_types_and_messages_are_frozen() {
    let roots = [
        root::<proto::model::Job>("job"),
        root::<proto::model::Group>("group"),
        root::<proto::model::Task>("task"),
        root::<proto::ids::JobKey>("job_key"),
        root::<proto::model::Reason>("reason"),
        root::<proto::model::AlertKind>("alert_kind"),
        root::<proto::model::ExitReason>("exit_reason"),
        root::<server_core::state::Kind>("command"),
        root::<server_core::state::State>("state"),
        root::<server_core::state::backup::Meta>("backup"),
        root::<server_core::membership::bootstrap::PeerInfo>("peer"),
        root::<client::store::record::Record>("agent_record"),
        root::<client_core::volume_claims::Claim>("volume_claim"),
        root::<proto::catalog::Update>("catalog_update"),
        root::<proto::catalog::Change>("catalog_change"),
        root::<proto::search::LogSearch>("log_search"),
        root::<proto::images::ImageKey>("image_key"),
        root::<proto::images::ImageRequest>("image_request"),
        root::<proto::images::StoredImage>("stored_image"),
        root::<proto::images::Ask>("image_ask"),
        root::<proto::volumes::Pass>("volume_pass"),
        root::<network::control::Request>("network_request"),
        root::<network::control::Event>("network_event"),
        root::<network::tunnel::Request>("tunnel_request"),
        root::<network::tunnel::Answer>("tunnel_answer"),
        root::<network::tunnel::Announcement>("tunnel_announcement"),
    ];
    assert_frozen("msgpack", &describe(&roots));
}

#[test]
fn only_compatible_changes_pass() {
    macro_rules! lines {
        ($($variants:tt)*) => {{
            #[derive(serde::Deserialize)]
            #[allow(dead_code)]
            enum Message { $($variants)* }
            describe(&[root::<Vec<(u8, Message)>>("message")])
        }};
    }
    let frozen = lines!(Stop, Start { count: u32 });
    let passes = |current| incompatible_changes(&frozen, &current).is_empty();
    assert!(passes(lines!(
        Start {
            count: u32,
            #[serde(default)]
            force: bool
        },
        Stop,
        Move { to: u8 }
    )));
    assert!(passes(lines!(
        Stop,
        Start {
            #[serde(rename = "count")]
            copies: u32
        }
    )));
    assert!(!passes(lines!(Stop, Start { copies: u32 })));
    assert!(!passes(lines!(Stop, Start { count: String })));
    assert!(!passes(lines!(Stop, Start { count: u32, force: bool })));
    assert!(!passes(lines!(Start { count: u32 })));
}
