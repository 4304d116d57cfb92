use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;

use proptest::prelude::*;
use proto::ids::NodeId;
use proto::model::{NodeIdentity, Resources};

use super::*;
use crate::testing::thread_cpu_time;

fn node(attributes: &[(&str, &str)]) -> NodeAttributes {
    let attributes: BTreeMap<String, String> =
        attributes.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    NodeAttributes::new(&NodeIdentity {
        id: NodeId(7),
        name: "n1".into(),
        machine_id: "m".into(),
        boot_id: "b".into(),
        address: "10.0.0.1".into(),
        version: "0.1.0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes,
        failure_domain: None,
        leaving: None,
    })
}

fn in_rack() -> NodeAttributes {
    node(&[("meta.rack", "r1"), ("meta.disks", "ssd,hdd"), ("os", "linux"), ("kernel", "6.1.0-13-amd64")])
}

fn is_match(text: &str, attrs: &NodeAttributes) -> bool {
    Expr::parse(text).unwrap_or_else(|error| panic!("{text}: {error:?}")).matches(attrs)
}

#[test]
fn expressions_match_expected_nodes() {
    let attrs = in_rack();
    for text in [
        "node.os == \"linux\"",
        "attr.os == 'linux' && node.name == 'n1'",
        "meta.rack != \"r2\"",
        "meta.rack in [\"r1\", \"r3\"]",
        "version(attr.kernel) >= version(\"5.10\")",
        "meta.disks.contains(\"ssd\")",
        "meta[\"rack\"].startsWith(\"r\")",
        "node.cpu_millis >= 4000 && node.memory_bytes > 1024",
        "driver.process && !driver.docker",
        "!(meta.rack == \"r2\")",
        "has(meta.rack) ? meta.rack == \"r1\" : false",
        "true",
    ] {
        assert!(is_match(text, &attrs), "{text}");
    }
    for text in ["meta.rack == \"r2\"", "int(meta.rack) > 1", "version(meta.rack) > version('1')"] {
        assert!(!is_match(text, &attrs), "{text}");
    }
}

#[test]
fn missing_attribute_is_empty_unless_tested_with_has() {
    let bare = node(&[]);
    assert!(is_match("meta.rack != \"r1\"", &bare));
    assert!(!is_match("meta.disks.contains(\"ssd\")", &bare));
    assert!(!is_match("has(meta.rack)", &bare));
    assert!(is_match("has(meta.rack)", &in_rack()));
    assert!(!is_match("has(meta.rack) && meta.rack != \"r1\"", &bare));
}

#[test]
fn invalid_expressions_are_rejected_when_parsed() {
    for (text, expected) in [
        ("", "the expression is empty"),
        ("meta.rack", "the expression is a string, expected true or false"),
        ("1 + 1", "the expression must evaluate to true or false"),
        ("meta.rack = \"r1\"", "syntax error at `= \"r1\"`"),
        ("meta.rack ==", "unexpected end of expression"),
        ("meta.in == \"r1\"", "syntax error at `in == \"r1\"`"),
        ("rack == \"r1\"", "unknown name `rack`"),
        ("mta.rack == \"r1\"", "unknown name `mta`"),
        ("node == \"n1\"", "`node` needs a key"),
        ("node.rack == \"r1\"", "unknown attribute `node.rack`"),
        ("meta.disks > 4", "`>` cannot be applied to string and int"),
        ("meta.a == 'x' && meta.b > 4", "`>` cannot be applied to string and int"),
        ("meta.disks.matches(\"x\")", "unknown function `matches`"),
        ("[1].all(x, x > 0)", "`all`, `exists`, `map` and `filter` are not supported"),
        ("meta.a.b == 'x'", "cannot select `.b`: attributes have no fields"),
    ] {
        let error = Expr::parse(text).expect_err(text);
        assert_eq!(error.message, expected, "{text}: {error:?}");
    }
    assert_eq!(Expr::parse("mta.rack == 'r'").expect_err("a typo").hint, "did you mean `meta`?");
    assert_eq!(Expr::parse("node.nmae == 'r'").expect_err("a typo").hint, "did you mean `name`?");
    assert!(Expr::parse(&format!("meta.a == \"{}\"", "x".repeat(1024))).is_err(), "too long");
}

#[test]
fn failure_domain_is_part_of_node_class() {
    let identity = NodeIdentity {
        id: NodeId(7),
        name: "n1".into(),
        machine_id: "m".into(),
        boot_id: "b".into(),
        address: "10.0.0.1".into(),
        version: "0.1.0".into(),
        capacity: Resources { cpu_millis: 4000, memory_bytes: 8 << 30 },
        attributes: BTreeMap::new(),
        failure_domain: Some("sm1".into()),
        leaving: None,
    };
    let attrs = NodeAttributes::for_class(&identity);
    assert!(is_match("node.failure_domain == 'sm1' && has(node.failure_domain)", &attrs));
    assert!(
        is_match("node.failure_domain == ''", &node(&[]))
            && !is_match("has(node.failure_domain)", &node(&[]))
    );
    for path in ["failure_domain", "node.failure_domain"] {
        let path: Path = path.parse().expect("a path");
        assert_eq!((attrs.value(&path).as_deref(), node(&[]).value(&path)), (Some("sm1"), None));
        assert!(!path.is_node_specific());
    }
}

#[test]
fn node_specific_expressions_are_detected() {
    for (text, expected) in [
        ("node.name == 'n1'", true),
        ("attr.hostname.startsWith('vm')", true),
        ("meta.name == 'n1'", false),
        ("node.os == 'linux'", false),
    ] {
        assert_eq!(Expr::parse(text).expect("valid").is_node_specific(), expected, "{text}");
    }
}

#[test]
fn attributes_are_looked_up_by_path() {
    let attrs = in_rack();
    let value = |text: &str| attrs.value(&text.parse().expect("a path"));
    assert_eq!(value("meta.rack").as_deref(), Some("r1"));
    assert_eq!(value("node").as_deref(), Some("n1"));
    assert_eq!(value("meta.zone"), None);
    assert_eq!(value("node.cpu_millis").as_deref(), Some("4000"));
    for error in ["rack", "mta.rack", "meta.", "node.rack"] {
        assert!(error.parse::<Path>().is_err(), "{error}");
    }
}

proptest! {
    #[test]
    fn arbitrary_input_is_fast_and_does_not_panic(text in "(meta|node|attr|\\.rack|\\[|\\]|\\(|\\)|==|&&|!|\\?|:|'a'|\"|[0-9]|in| |\\PC){0,80}") {
        assert_is_fast(&text);
    }
}

#[test]
fn deeply_nested_expressions_do_not_take_long() {
    for unit in ["(", "[", "!", "-", "a?", "a?b:", "a[", "a.", "f(", "{a:", "((a)?", "1+", "'", "!(["] {
        assert_is_fast(&unit.repeat(EXPRESSION_BYTES / unit.len()));
    }
}

/// These used to overflow the stack.
#[test]
fn nesting_is_limited() {
    let calls = |levels| format!("{}1{} > 0", "int(".repeat(levels), ")".repeat(levels));
    let sum = |terms| format!("{}1 > 0", "1+".repeat(terms));
    for text in [calls(8), sum(22), "true&&".repeat(150) + "true"] {
        assert!(is_match(&text, &in_rack()), "{text}");
    }
    for text in [
        calls(9),
        calls(200),
        "1+".repeat(12) + &calls(9),
        sum(23),
        sum(500),
        format!("{{1: {}}}[1]", sum(490)),
    ] {
        assert_eq!(Expr::parse(&text).expect_err(&text).message, "the expression is nested too deeply");
    }
}

/// Compares the CPU time for `text` with that for a valid expression of the maximum length, so that the bound holds in every
/// build profile and on every machine. Exponential backtracking in the parser would exceed it.
fn assert_is_fast(text: &str) {
    fn cost(text: &str) -> Duration {
        let start = thread_cpu_time();
        let _ = Expr::parse(text).map(|expr| expr.matches(&in_rack()));
        thread_cpu_time() - start
    }
    static REFERENCE: LazyLock<Duration> = LazyLock::new(|| {
        let valid = vec!["meta.rack == 'r1'"; EXPRESSION_BYTES / 21].join(" && ");
        Expr::parse(&valid).expect("the reference is valid");
        cost(&valid)
    });
    let limit = *REFERENCE * 20;
    // The first run also fills the parser's caches, so a slow one is repeated.
    assert!((0..3).any(|_| cost(text) < limit), "{text:?} takes {:?}, the limit is {limit:?}", cost(text));
}

#[test]
fn reserved_word_as_key_gets_a_hint() {
    let error = Expr::parse("meta.in == \"x\"").expect_err("`in` is reserved");
    assert_eq!(error.hint, "`in` is a reserved word; write `meta[\"in\"]` to use it as a key");
    assert!(Expr::parse("meta[\"in\"] == \"x\"").is_ok());
}
