//! Tests of template checks and rendering.

use super::*;

const UPSTREAM: &str = "upstream web {\n  {% for one in service(\"web\") %}\n  server {{ one.address }}:{{ one.port }};\n  {% endfor %}\n}\n";

fn context() -> TemplateContext {
    let node = BTreeMap::from([("name".to_owned(), "vm7".to_owned())]);
    TemplateContext::from([("node", node), ("env", BTreeMap::new())])
}

fn lookup_results(results: impl IntoIterator<Item = (Lookup, LookupResult)>) -> Arc<LookupResults> {
    Arc::new(results.into_iter().collect())
}

fn service(name: &str) -> Lookup {
    Lookup::Service(ServiceQuery { name: name.to_owned(), ..ServiceQuery::default() })
}

fn instance(address: &str, tag: &str) -> Instance {
    Instance { address: address.into(), port: 80, tags: vec![tag.into()], ..Instance::default() }
}

#[test]
fn renders_once_lookups_are_resolved() {
    let first = render(UPSTREAM, false, &context(), &lookup_results([])).expect("valid");
    assert_eq!(first, Rendered { text: None, lookups: [service("web")].into() });
    let both = LookupResult::Service(vec![instance("10.0.0.1", "a"), instance("10.0.0.2", "b")]);
    let then = render(UPSTREAM, false, &context(), &lookup_results([(service("web"), both)])).expect("valid");
    let text = "upstream web {\n  server 10.0.0.1:80;\n  server 10.0.0.2:80;\n}\n";
    assert_eq!(then.text.as_deref(), Some(text));
}

#[test]
fn service_arguments_are_part_of_the_lookup_and_keys_have_defaults() {
    let source = "{% for one in service('web', tag='b', namespace='prod', optional=true) %}{{ one.address }}{% endfor %} {{ key('x', 'red') }} {{ node.name }}";
    let (namespace, tag) = (Some("prod".into()), Some("b".into()));
    let web = Lookup::Service(ServiceQuery { name: "web".into(), namespace, tag, is_optional: true });
    let found = LookupResult::Service(vec![instance("10.0.0.2", "b")]);
    let results = lookup_results([(web, found), (Lookup::Key("x".into()), LookupResult::Key(None))]);
    let rendered = render(source, false, &context(), &results).expect("valid");
    assert_eq!(rendered.text.as_deref(), Some("10.0.0.2 red vm7"));
}

#[test]
fn missing_key_and_missing_variable_are_errors() {
    let results = lookup_results([(Lookup::Key("a/b".into()), LookupResult::Key(None))]);
    let error = render("\n{{ key('a/b') }}", false, &context(), &results).expect_err("there is no key");
    assert_eq!(error.to_string(), "line 2: key `a/b` not found; set a default with `key(\"a/b\", \"TEXT\")`");
    render("{{ env.NOTHING }}", false, &context(), &lookup_results([]))
        .expect_err("there is no such variable");
}

#[test]
fn check_finds_errors_without_rendering() {
    check(UPSTREAM).expect("valid");
    check("{% set x = node.name %}{{ x }}{{ range(3) }}").expect("valid");
    let error = check("a\n{% for one in service('web') %}").expect_err("unclosed block");
    assert!(error.line.is_some(), "{error}");
    let error = check("a\n{{ nodes.name }}").expect_err("there is no such name");
    assert!(error.to_string().starts_with("line 2: unknown variable `nodes`; available: job, "), "{error}");
}

/// A test thread has the same 2 MiB of stack as a server's worker thread.
#[test]
fn long_chains_are_refused_before_they_overflow_the_stack() {
    let chains = |n: usize| {
        [
            format!("{{{{ 1{} }}}}", "+1".repeat(n)),
            format!("{{{{ {}1 }}}}", "-".repeat(n)),
            format!("{{{{ {}1 }}}}", "not ".repeat(n)),
            format!("{{{{ ''{} }}}}", "~'}}'".repeat(n)),
            format!("{{{{ node{} }}}}", ".a".repeat(n / 2)),
            format!("{{% if 1 %}}{}{{% endif %}}", "{% elif 1 %}".repeat(n)),
        ]
    };
    for source in chains(MAX_CHAIN - 4) {
        check(&source).expect("it is within the limit");
    }
    for source in chains(80_000) {
        let error = check(&source).expect_err("it is too long");
        assert!(error.line == Some(1) && error.message.contains("more than 250"), "{error}");
    }
}

#[test]
fn long_running_template_is_aborted() {
    let source = "{% for a in range(9999) %}{% for b in range(9999) %}{{ b }}{% endfor %}{% endfor %}";
    render(source, false, &context(), &lookup_results([])).expect_err("it takes too long");
}

fn variables(source: &str, secret: &str) -> Result<Vec<(String, String)>, env::EnvError> {
    let input = Input { source, secrets: [("s".to_owned(), secret.to_owned())].into(), is_env: true };
    let rendered = render_item(&(context(), lookup_results([])), input).expect("valid");
    env::parse(rendered.text.expect("there are no lookups").as_bytes())
}

proptest::proptest! {
    #[test]
    fn expression_is_literal_in_every_kind_of_quoting(secret in "(\nB=1|%41|[\"'\\\\#= \t\r\n$%né]){0,8}") {
        let source = "A={{ secret('s') }}\nB='{{ secret('s') }}' # {{ secret('s') }}\n\
                      {% set copy %}{{ secret('s') }}{% endset %}\nC_{{ 1 }}=\"%41\\n{{ copy }}\"\n";
        let expected = [("A", secret.clone()), ("B", secret.clone()), ("C_1", format!("%41\n{secret}"))];
        assert_eq!(variables(source, &secret), Ok(expected.map(|(name, value)| (name.to_owned(), value)).into()));
    }
}

#[test]
fn block_tag_at_the_end_of_a_line_does_not_join_variables() {
    let found = variables("A={% if true %}a{% endif %}\nB=b", "");
    assert_eq!(found, Ok(vec![("A".into(), "a".into()), ("B".into(), "b".into())]));
}

#[test]
fn password_can_be_encoded_for_a_url() {
    let source = "{% set p %}{{ secret('s') }}{% endset %}\nURL=pg://u:{{ p | urlencode }}@db";
    assert_eq!(variables(source, "a/b@c d"), Ok(vec![("URL".into(), "pg://u:a%2Fb%40c%20d@db".into())]));
}

#[test]
fn invalid_variables_are_refused_without_quoting_them() {
    let error = |source, secret| variables(source, secret).expect_err("invalid").to_string();
    assert_eq!(
        error("A=1\n{{ secret('s') }}", "B=hunter2"),
        "line 2 of the output: missing `=`: write KEY=VALUE, or start a comment with #"
    );
    assert_eq!(error("A={{ secret('s') }}", "a\0b"), "a value contains a NUL character");
}
