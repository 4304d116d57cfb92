//! File templates in Jinja syntax, with task and node attributes as variables and functions for service
//! lookups.
//!
//! Rendering is pure. Unresolved lookups are returned to the caller, which resolves them and renders again.
//! This terminates because results are only added.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Serde};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use serde::Serialize;

/// Instruction budget of one rendering, about 10 ms. A list of a thousand services uses 1% of it.
pub(crate) const TEMPLATE_STEPS: u64 = 1_000_000;

/// The most names and operators in one tag, and the most `elif` branches in one template. The parser recurses once for each, so without a
/// limit a template could overflow the stack of the server that validates it.
const MAX_CHAIN: usize = 250;

/// The template variables. Each is a mapping: `{{ node.name }}`, `{{ env["DB-HOST"] }}`.
pub const VARIABLES: [&str; 10] =
    ["job", "group", "task", "alloc", "node", "port", "addr", "meta", "attr", "env"];
/// The functions that query a registry: `{% for s in service("web") %}`, `{{ key("shop/color", "red") }}`.
const FUNCTIONS: [&str; 2] = ["service", "key"];

/// Values for the [`VARIABLES`], by name.
pub type TemplateContext = BTreeMap<&'static str, BTreeMap<String, String>>;
/// The lookups resolved so far.
pub type LookupResults = BTreeMap<Lookup, LookupResult>;

/// A registry query made by a template.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lookup {
    /// The healthy instances of the named service.
    Service(String),
    /// The value of a key in the key-value store.
    Key(String),
}

impl std::fmt::Display for Lookup {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Service(name) => write!(out, "service `{name}`"),
            Self::Key(path) => write!(out, "key `{path}`"),
        }
    }
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupResult {
    /// All instances, in a stable order.
    Service(Vec<Instance>),
    /// The value, or `None` if the key does not exist.
    Key(Option<String>),
}

/// One instance of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Instance {
    pub address: String,
    pub port: u16,
    /// The service ID in the registry.
    pub id: String,
    /// The node name in the registry.
    pub node: String,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
}

/// The result of rendering a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rendered {
    /// The output, or `None` while any lookup is unresolved.
    pub text: Option<String>,
    /// Every lookup that the template made, resolved or not.
    pub lookups: BTreeSet<Lookup>,
}

/// An error in a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Diagnostic {
    /// Line number, starting at 1, if known.
    pub line: Option<usize>,
    pub message: String,
}

impl From<Error> for Diagnostic {
    fn from(error: Error) -> Self {
        let message = match error.detail() {
            Some(detail) => detail.to_owned(),
            None => error.kind().to_string(),
        };
        Self { line: error.line(), message }
    }
}

/// Checks a template's syntax and variable names without rendering it.
///
/// # Errors
/// Returns the first syntax error, unknown variable or exceeded complexity limit.
pub fn check(source: &str) -> Result<(), Diagnostic> {
    check_chains(source)?;
    let environment = environment();
    let template = environment.template_from_str(source)?;
    let is_known = |name: &str| {
        VARIABLES.contains(&name)
            || FUNCTIONS.contains(&name)
            || environment.globals().any(|(global, _)| global == name)
    };
    let mut unknown: Vec<String> =
        template.undeclared_variables(false).into_iter().filter(|name| !is_known(name)).collect();
    unknown.sort_unstable();
    let Some(name) = unknown.first() else { return Ok(()) };
    let line = source.lines().position(|line| line.contains(name.as_str())).map(|line| line + 1);
    let names = VARIABLES.iter().chain(&FUNCTIONS).copied().collect::<Vec<_>>().join(", ");
    Err(Diagnostic { line, message: format!("unknown variable `{name}`; available: {names}") })
}

/// Enforces [`MAX_CHAIN`] on the tokens, before the parser sees them.
fn check_chains(source: &str) -> Result<(), Diagnostic> {
    let (mut in_tag, mut branches) = (0, 0);
    for token in tokenize(source, false, SyntaxConfig::default()) {
        // The parser stops at the same place and reports the error.
        let Ok((token, span)) = token else { break };
        match token {
            Token::VariableStart | Token::BlockStart => in_tag = 0,
            Token::Ident("elif") => (in_tag, branches) = (in_tag + 1, branches + 1),
            Token::Str(_)
            | Token::String(_)
            | Token::Int(_)
            | Token::Float(_)
            | Token::Comma
            | Token::Colon => {}
            _ => in_tag += 1,
        }
        let message = if in_tag > MAX_CHAIN {
            format!("a tag has more than {MAX_CHAIN} names and operators; split it with `set`")
        } else if branches > MAX_CHAIN {
            format!("there are more than {MAX_CHAIN} `elif` branches; look the value up in a mapping")
        } else {
            continue;
        };
        return Err(Diagnostic { line: Some(span.start_line.into()), message });
    }
    Ok(())
}

/// Renders a template with the lookup results that are available so far.
///
/// # Errors
/// Fails if all lookups are resolved and rendering still fails, for example on a missing key without a
/// default.
pub fn render(
    source: &str,
    context: &TemplateContext,
    results: &Arc<LookupResults>,
) -> Result<Rendered, Diagnostic> {
    let lookups = Arc::<Mutex<BTreeSet<Lookup>>>::default();
    let mut environment = environment();
    let resolve = {
        let (lookups, results) = (lookups.clone(), results.clone());
        move |lookup: Lookup| {
            let answer = results.get(&lookup).cloned();
            lookups.lock().unwrap_or_else(PoisonError::into_inner).insert(lookup);
            answer
        }
    };
    let resolve_service = resolve.clone();
    environment.add_function("service", move |name: String, options: Kwargs| -> Result<Value, Error> {
        let tag: Option<String> = options.get("tag")?;
        options.assert_all_used()?;
        let found = match resolve_service(Lookup::Service(name)) {
            Some(LookupResult::Service(found)) => found,
            _ => Vec::new(),
        };
        let has_tag = |one: &Instance| tag.as_ref().is_none_or(|tag| one.tags.contains(tag));
        Ok(found.into_iter().filter(has_tag).map(|one| Value::from(Serde(one))).collect())
    });
    environment.add_function("key", move |path: String, default: Option<String>| -> Result<String, Error> {
        match resolve(Lookup::Key(path.clone())) {
            Some(LookupResult::Key(Some(text))) => Ok(text),
            Some(_) => default.ok_or_else(|| {
                let message =
                    format!("key `{path}` not found; set a default with `key(\"{path}\", \"TEXT\")`");
                Error::new(ErrorKind::InvalidOperation, message)
            }),
            None => Ok(String::new()),
        }
    });
    let rendered = environment.render_str(source, Serde(context));
    let lookups = std::mem::take(&mut *lookups.lock().unwrap_or_else(PoisonError::into_inner));
    // Ignore errors while lookups are unresolved, because the placeholder values may have caused them.
    match lookups.iter().all(|lookup| results.contains_key(lookup)) {
        true => Ok(Rendered { text: Some(rendered?), lookups }),
        false => Ok(Rendered { text: None, lookups }),
    }
}

fn environment<'source>() -> Environment<'source> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    // Drop lines that contain only a block tag, and keep the trailing newline.
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true);
    if let Ok(syntax) = syntax.build() {
        environment.set_syntax(syntax);
    }
    environment.set_fuel(Some(TEMPLATE_STEPS));
    environment
}

#[cfg(test)]
mod tests {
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
        Lookup::Service(name.to_owned())
    }

    fn instance(address: &str, tag: &str) -> Instance {
        Instance { address: address.into(), port: 80, tags: vec![tag.into()], ..Instance::default() }
    }

    #[test]
    fn renders_once_lookups_are_resolved() {
        let first = render(UPSTREAM, &context(), &lookup_results([])).expect("valid");
        assert_eq!(first, Rendered { text: None, lookups: [service("web")].into() });
        let both = LookupResult::Service(vec![instance("10.0.0.1", "a"), instance("10.0.0.2", "b")]);
        let then = render(UPSTREAM, &context(), &lookup_results([(service("web"), both)])).expect("valid");
        let text = "upstream web {\n  server 10.0.0.1:80;\n  server 10.0.0.2:80;\n}\n";
        assert_eq!(then.text.as_deref(), Some(text));
    }

    #[test]
    fn services_are_chosen_by_tag_and_keys_have_defaults() {
        let source = "{% for one in service('web', tag='b') %}{{ one.address }}{% endfor %} {{ key('x', 'red') }} {{ node.name }}";
        let both = LookupResult::Service(vec![instance("10.0.0.1", "a"), instance("10.0.0.2", "b")]);
        let results =
            lookup_results([(service("web"), both), (Lookup::Key("x".into()), LookupResult::Key(None))]);
        let rendered = render(source, &context(), &results).expect("valid");
        assert_eq!(rendered.text.as_deref(), Some("10.0.0.2 red vm7"));
    }

    #[test]
    fn missing_key_and_missing_variable_are_errors() {
        let results = lookup_results([(Lookup::Key("a/b".into()), LookupResult::Key(None))]);
        let error = render("\n{{ key('a/b') }}", &context(), &results).expect_err("there is no key");
        assert_eq!(
            error.to_string(),
            "line 2: key `a/b` not found; set a default with `key(\"a/b\", \"TEXT\")`"
        );
        render("{{ env.NOTHING }}", &context(), &lookup_results([])).expect_err("there is no such variable");
    }

    #[test]
    fn check_finds_errors_without_rendering() {
        check(UPSTREAM).expect("valid");
        check("{% set x = node.name %}{{ x }}{{ range(3) }}").expect("valid");
        let error = check("a\n{% for one in service('web') %}").expect_err("unclosed block");
        assert!(error.line.is_some(), "{error}");
        let error = check("a\n{{ nodes.name }}").expect_err("there is no such name");
        assert!(
            error.to_string().starts_with("line 2: unknown variable `nodes`; available: job, "),
            "{error}"
        );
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
        render(source, &context(), &lookup_results([])).expect_err("it takes too long");
    }
}
