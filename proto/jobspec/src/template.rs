//! File templates in Jinja syntax, with task and node attributes as variables and functions for service
//! lookups.
//!
//! Rendering is pure. Unresolved lookups are returned to the caller, which resolves them and renders again.
//! This terminates because results are only added. The parser and the renderer run only in the [`sandbox`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Serde};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value};
use proto::names;
use serde::{Deserialize, Serialize};

use crate::sandbox::{self, Failure};

/// Instruction budget of one rendering, about 10 ms. A list of a thousand services uses 1% of it.
pub(crate) const TEMPLATE_STEPS: u64 = 1_000_000;

/// The most names and operators in one tag, and the most `elif` branches in one template. The parser recurses once for
/// each. Unlike the stack limit, this limit gives a line number and is the same in every build.
const MAX_CHAIN: usize = 250;
/// Maximum size of an error's details, which can quote a value that the template computed.
const DETAIL_BYTES: usize = 1000;

// The names of the functions in the sandbox.
pub(crate) const CHECK: &str = "check-template";
pub(crate) const RENDER: &str = "render-template";

/// The template variables. Each is a mapping: `{{ node.name }}`, `{{ env["DB-HOST"] }}`.
pub const VARIABLES: [&str; 10] =
    ["job", "group", "task", "alloc", "node", "port", "addr", "meta", "attr", "env"];
/// The functions that query a registry: `{% for s in service("web") %}`, `{{ key("shop/color", "red") }}`.
/// `secret("name")` reads a secret.
const FUNCTIONS: [&str; 3] = ["service", "key", "secret"];
/// The entry of a [`TemplateContext`] that holds the values for `secret`. It is not a valid variable name.
const SECRET_VALUES: &str = "secret values";

/// Values for the [`VARIABLES`], by name.
pub type TemplateContext = BTreeMap<&'static str, BTreeMap<String, String>>;
/// The lookups resolved so far.
pub type LookupResults = BTreeMap<Lookup, LookupResult>;

/// A registry query made by a template.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LookupResult {
    /// All instances, in a stable order.
    Service(Vec<Instance>),
    /// The value, or `None` if the key does not exist.
    Key(Option<String>),
}

/// One instance of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rendered {
    /// The output, or `None` while any lookup is unresolved.
    pub text: Option<String>,
    /// Every lookup that the template made, resolved or not.
    pub lookups: BTreeSet<Lookup>,
}

/// An error in a template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Diagnostic {
    /// Line number, starting at 1, if known.
    pub line: Option<usize>,
    pub message: String,
}

impl Diagnostic {
    /// Returns whether the host caused the error, so that the same template may succeed later or elsewhere.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.message.starts_with(sandbox::HOST_FAILURE)
    }
}

impl From<Error> for Diagnostic {
    fn from(error: Error) -> Self {
        let message = match error.detail().filter(|detail| detail.len() <= DETAIL_BYTES) {
            Some(detail) => detail.to_owned(),
            None => error.kind().to_string(),
        };
        Self { line: error.line(), message }
    }
}

/// Checks templates in one child process, and returns the errors with the indexes of their templates. If a template
/// exceeds a limit, that is the only error. Blocks.
#[must_use]
pub fn check_all(sources: &[&str]) -> Vec<(usize, Diagnostic)> {
    match sandbox::run::<Result<(), Diagnostic>>(CHECK, &(), sources) {
        Ok(results) => {
            (0..).zip(results).filter_map(|(index, result)| Some((index, result.err()?))).collect()
        }
        Err(failure) => vec![exceeded(failure)],
    }
}

/// Renders templates in one child process, with the lookup results that are available so far. Each source comes with the
/// secrets that it may read. Blocks.
///
/// # Errors
/// Returns the index and the error of a template that fails or exceeds a limit.
pub fn render_all(
    sources: &[(&str, BTreeMap<String, String>)],
    context: &TemplateContext,
    results: &LookupResults,
) -> Result<Vec<Rendered>, (usize, Diagnostic)> {
    let results =
        sandbox::run::<Result<_, Diagnostic>>(RENDER, &(context, results), sources).map_err(exceeded)?;
    (0..).zip(results).map(|(index, result)| result.map_err(|error| (index, error))).collect()
}

/// The child's side of [`render_all`].
pub(crate) fn render_item(
    (context, results): &(TemplateContext, Arc<LookupResults>),
    (source, secrets): (&str, BTreeMap<String, String>),
) -> Result<Rendered, Diagnostic> {
    let mut context = context.clone();
    context.insert(SECRET_VALUES, secrets);
    render(source, &context, results)
}

fn exceeded(Failure { index, message }: Failure) -> (usize, Diagnostic) {
    (index, Diagnostic { line: None, message })
}

/// Checks a template's syntax and variable names without rendering it.
///
/// # Errors
/// Returns the first syntax error, unknown variable or exceeded complexity limit.
pub(crate) fn check(source: &str) -> Result<(), Diagnostic> {
    check_chains(source)?;
    secret_calls(source).into_iter().try_for_each(|call| call.map(drop))?;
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

/// Returns the names of the secrets that a template reads with `secret("NAME")`. It runs only the lexer, so it is
/// safe for any input.
#[must_use]
pub fn secret_names(source: &str) -> BTreeSet<String> {
    secret_calls(source).into_iter().flatten().collect()
}

/// Returns the names of the secrets that a task's `secrets`, templates and artifacts use.
#[must_use]
pub fn task_secret_names(task: &proto::model::Task) -> BTreeSet<String> {
    let in_templates = task.templates.iter().flat_map(|template| secret_names(&template.source));
    let headers = task.artifacts.iter().flat_map(|artifact| artifact.headers.values());
    let in_headers = headers.filter_map(|header| header.secret.clone());
    task.secrets.iter().map(|secret| secret.name.clone()).chain(in_templates).chain(in_headers).collect()
}

/// Returns the argument of each call of `secret`, or an error if it is not one string literal with a valid name.
fn secret_calls(source: &str) -> Vec<Result<String, Diagnostic>> {
    let mut tokens = tokenize(source, false, SyntaxConfig::default()).map_while(Result::ok).peekable();
    let (mut calls, mut is_attribute) = (Vec::new(), false);
    while let Some((token, span)) = tokens.next() {
        let is_name = matches!(token, Token::Ident("secret")) && !is_attribute;
        is_attribute = matches!(token, Token::Dot);
        if !is_name || tokens.next_if(|(token, _)| matches!(token, Token::ParenOpen)).is_none() {
            continue;
        }
        let name = match (tokens.next(), tokens.next()) {
            (Some((Token::Str(name), _)), Some((Token::ParenClose, _))) if names::is_name(name) => {
                Ok(name.to_owned())
            }
            (Some((Token::Str(name), _)), Some((Token::ParenClose, _))) => {
                Err(format!("{} is not a valid secret name; use {}", crate::yaml::quote(name), names::RULE))
            }
            _ => Err("`secret` takes one name in quotes, such as `secret(\"db-password\")`".to_owned()),
        };
        calls.push(name.map_err(|message| Diagnostic { line: Some(span.start_line.into()), message }));
    }
    calls
}

/// Renders a template with the lookup results that are available so far.
///
/// # Errors
/// Fails if all lookups are resolved and rendering still fails, for example on a missing key without a
/// default.
fn render(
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
    let secrets = context.get(SECRET_VALUES).cloned().unwrap_or_default();
    environment.add_function("secret", move |name: String| -> Result<String, Error> {
        let message = "call `secret` directly, with one name in quotes";
        secrets.get(&name).cloned().ok_or_else(|| Error::new(ErrorKind::InvalidOperation, message))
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
