//! Proptest strategies for valid templates, secrets and artifacts.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample;
use proto::model::{Artifact, ArtifactFormat, ArtifactHeader, OnChange, SecretRef, Template};

use super::millis;
use crate::validate::rules::SIGNAL_MAX;

const SOURCES: [&str; 4] = [
    "",
    "{{ node.name }}\n",
    "upstream web {\n{% for one in service(\"web\") %}\n  server {{ one.address }}:{{ one.port }};\n{% endfor %}\n}\n",
    "${HOME} # {{ key('a/b', \"\") }}",
];

pub(super) fn templates() -> impl Strategy<Value = Vec<Template>> {
    let on_change = prop_oneof![
        Just(OnChange::Restart),
        Just(OnChange::Nothing),
        (1i32..=SIGNAL_MAX).prop_map(OnChange::Signal),
        ("[a-z/]{1,10}", vec("[a-z -]{0,5}", 0..3))
            .prop_map(|(program, args)| OnChange::Reload([program].into_iter().chain(args).collect())),
    ];
    let times = (millis(0, 1 << 30), millis(0, 1 << 30));
    let source =
        (sample::select(SOURCES.to_vec()), "[a-z:#' ]{0,9}").prop_map(|(one, other)| format!("{one}{other}"));
    let one = (source, 0u32..=0o777, on_change, times);
    vec(one, 0..3).prop_map(|list| {
        let template = |(number, (source, mode, on_change, (debounce, splay)))| Template {
            to: Some(format!("rendered/{number}.conf")),
            source,
            mode,
            on_change,
            debounce,
            splay,
        };
        let as_env = |file: Template| match file.on_change {
            OnChange::Restart | OnChange::Nothing if file.mode < 0o400 => {
                Template { to: None, mode: 0o644, ..file }
            }
            _ => file,
        };
        list.into_iter().enumerate().map(template).map(as_env).collect()
    })
}

pub(super) fn secrets() -> impl Strategy<Value = Vec<SecretRef>> {
    vec(("[a-z]{1,8}", 1..=3u8), 0..3).prop_map(|list| {
        let secret = |(number, (name, targets)): (usize, (String, u8))| SecretRef {
            name,
            env: (targets & 1 != 0).then(|| format!("GENERATED_SECRET_{number}")),
            file: (targets & 2 != 0).then(|| format!("secret #{number}.key")),
            mode: None,
            owner: None,
        };
        list.into_iter().enumerate().map(secret).collect()
    })
}

pub(super) fn artifacts() -> impl Strategy<Value = Vec<Artifact>> {
    let format = prop_oneof![
        (0u32..=0o777).prop_map(|mode| ArtifactFormat::File { mode }),
        sample::select(vec![
            ArtifactFormat::Tar,
            ArtifactFormat::TarGz,
            ArtifactFormat::TarXz,
            ArtifactFormat::TarZst,
            ArtifactFormat::Zip
        ]),
    ];
    let header = ("[a-z:#' ]{0,9}", proptest::option::of("[a-z]{1,8}"))
        .prop_map(|(text, secret)| ArtifactHeader { text, secret });
    let headers = proptest::collection::btree_map("[a-z-]{1,8}", header, 0..3);
    let url = r"https?://[a-z]{1,8}/[a-z]{0,4}(\.zip|\.xz)?(\?a=b)?";
    vec((url, "[0-9a-f]{64}", format, headers), 0..2).prop_map(|list| {
        let artifact = |(url, sha256, format, headers)| Artifact {
            url,
            sha256,
            to: "download #1".into(),
            format,
            headers,
        };
        list.into_iter().map(artifact).collect()
    })
}
