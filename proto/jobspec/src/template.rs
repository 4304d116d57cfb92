//! File templates in Jinja syntax, with task and node attributes as variables and functions for service lookups.
//!
//! Rendering is pure. Lookups without an answer are returned as a set of `Need`s. The caller resolves them and renders again.
//! This terminates because answers are only added.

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

/// What stands for what is known without asking, each a mapping: `{{ node.name }}`, `{{ env["DB-HOST"] }}`.
pub const FACTS: [&str; 10] =
    ["job", "group", "task", "alloc", "node", "port", "addr", "meta", "attr", "env"];
/// What asks others: `{% for one in service("web") %}`, `{{ key("shop/color", "red") }}`.
const FUNCTIONS: [&str; 2] = ["service", "key"];

/// What is known without asking, by the names of [`FACTS`].
pub type Facts = BTreeMap<&'static str, BTreeMap<String, String>>;
/// What others have answered.
pub type Known = BTreeMap<Need, Answer>;

/// What others have to be asked.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// Where the service of this name is found that passes its checks.
    Service(String),
    /// What a key says.
    Key(String),
}

impl std::fmt::Display for Need {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Service(name) => write!(out, "service `{name}`"),
            Self::Key(path) => write!(out, "key `{path}`"),
        }
    }
}

/// What they say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Everywhere where it is found, in a stable order.
    Service(Vec<Instance>),
    /// Its text; none: there is no such key.
    Key(Option<String>),
}

/// One place where a service is found.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Instance {
    /// Where it is reached.
    pub address: String,
    /// At which port.
    pub port: u16,
    /// Its id in the registry.
    pub id: String,
    /// The machine's name there.
    pub node: String,
    /// As registered.
    pub tags: Vec<String>,
    /// As registered.
    pub meta: BTreeMap<String, String>,
}

/// What a template came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rendered {
    /// The text; none as long as something that it needs is not known.
    pub text: Option<String>,
    /// All that it has asked for.
    pub needs: BTreeSet<Need>,
}

/// What is wrong with a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Diagnostic {
    /// Counted from 1; none: it is none of a line.
    pub line: Option<usize>,
    /// In words for people.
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

/// Checks a template without rendering it: its syntax, and that all names stand for something.
///
/// # Errors
/// The first that is wrong.
pub fn check(source: &str) -> Result<(), Diagnostic> {
    check_chains(source)?;
    let environment = environment();
    let template = environment.template_from_str(source)?;
    let is_known = |name: &str| {
        FACTS.contains(&name)
            || FUNCTIONS.contains(&name)
            || environment.globals().any(|(global, _)| global == name)
    };
    let mut unknown: Vec<String> =
        template.undeclared_variables(false).into_iter().filter(|name| !is_known(name)).collect();
    unknown.sort_unstable();
    let Some(name) = unknown.first() else { return Ok(()) };
    let line = source.lines().position(|line| line.contains(name.as_str())).map(|line| line + 1);
    let names = FACTS.iter().chain(&FUNCTIONS).copied().collect::<Vec<_>>().join(", ");
    Err(Diagnostic { line, message: format!("there is no `{name}`; what there is: {names}") })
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

/// Renders a template as far as what is known goes.
///
/// # Errors
/// When it cannot be rendered whatever else becomes known, also because a key is missing that has no default.
pub fn render(source: &str, facts: &Facts, known: &Arc<Known>) -> Result<Rendered, Diagnostic> {
    let needs = Arc::<Mutex<BTreeSet<Need>>>::default();
    let mut environment = environment();
    let ask = {
        let (needs, known) = (needs.clone(), known.clone());
        move |need: Need| {
            let answer = known.get(&need).cloned();
            needs.lock().unwrap_or_else(PoisonError::into_inner).insert(need);
            answer
        }
    };
    let ask_service = ask.clone();
    environment.add_function("service", move |name: String, options: Kwargs| -> Result<Value, Error> {
        let tag: Option<String> = options.get("tag")?;
        options.assert_all_used()?;
        let found = match ask_service(Need::Service(name)) {
            Some(Answer::Service(found)) => found,
            _ => Vec::new(),
        };
        let is_meant = |one: &Instance| tag.as_ref().is_none_or(|tag| one.tags.contains(tag));
        Ok(found.into_iter().filter(is_meant).map(|one| Value::from(Serde(one))).collect())
    });
    environment.add_function("key", move |path: String, default: Option<String>| -> Result<String, Error> {
        match ask(Need::Key(path.clone())) {
            Some(Answer::Key(Some(text))) => Ok(text),
            Some(_) => default.ok_or_else(|| {
                let message = format!("there is no key `{path}`; `key(\"{path}\", \"TEXT\")` does without");
                Error::new(ErrorKind::InvalidOperation, message)
            }),
            None => Ok(String::new()),
        }
    });
    let rendered = environment.render_str(source, Serde(facts));
    let needs = std::mem::take(&mut *needs.lock().unwrap_or_else(PoisonError::into_inner));
    // What fails on an answer that is still to come may not fail then.
    match needs.iter().all(|need| known.contains_key(need)) {
        true => Ok(Rendered { text: Some(rendered?), needs }),
        false => Ok(Rendered { text: None, needs }),
    }
}

fn environment<'source>() -> Environment<'source> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    // A line that holds a block alone leaves nothing, and a file ends as its source does.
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

    fn facts() -> Facts {
        let node = BTreeMap::from([("name".to_owned(), "vm7".to_owned())]);
        Facts::from([("node", node), ("env", BTreeMap::new())])
    }

    fn known(answers: impl IntoIterator<Item = (Need, Answer)>) -> Arc<Known> {
        Arc::new(answers.into_iter().collect())
    }

    fn service(name: &str) -> Need {
        Need::Service(name.to_owned())
    }

    fn instance(address: &str, tag: &str) -> Instance {
        Instance { address: address.into(), port: 80, tags: vec![tag.into()], ..Instance::default() }
    }

    #[test]
    fn what_is_not_known_is_asked_for_and_rendered_when_it_is() {
        let first = render(UPSTREAM, &facts(), &known([])).expect("it is right");
        assert_eq!(first, Rendered { text: None, needs: [service("web")].into() });
        let both = Answer::Service(vec![instance("10.0.0.1", "a"), instance("10.0.0.2", "b")]);
        let then = render(UPSTREAM, &facts(), &known([(service("web"), both)])).expect("it is right");
        let text = "upstream web {\n  server 10.0.0.1:80;\n  server 10.0.0.2:80;\n}\n";
        assert_eq!(then.text.as_deref(), Some(text));
    }

    #[test]
    fn services_are_chosen_by_tag_and_keys_have_defaults() {
        let source = "{% for one in service('web', tag='b') %}{{ one.address }}{% endfor %} {{ key('x', 'red') }} {{ node.name }}";
        let both = Answer::Service(vec![instance("10.0.0.1", "a"), instance("10.0.0.2", "b")]);
        let answers = known([(service("web"), both), (Need::Key("x".into()), Answer::Key(None))]);
        let rendered = render(source, &facts(), &answers).expect("it is right");
        assert_eq!(rendered.text.as_deref(), Some("10.0.0.2 red vm7"));
    }

    #[test]
    fn a_missing_key_and_a_missing_fact_are_faults_with_their_line() {
        let answers = known([(Need::Key("a/b".into()), Answer::Key(None))]);
        let fault = render("\n{{ key('a/b') }}", &facts(), &answers).expect_err("there is no key");
        assert_eq!(fault.to_string(), "line 2: there is no key `a/b`; `key(\"a/b\", \"TEXT\")` does without");
        render("{{ env.NOTHING }}", &facts(), &known([])).expect_err("there is no such variable");
    }

    #[test]
    fn what_is_wrong_is_found_without_rendering() {
        check(UPSTREAM).expect("it is right");
        check("{% set x = node.name %}{{ x }}{{ range(3) }}").expect("it is right");
        let fault = check("a\n{% for one in service('web') %}").expect_err("it has no end");
        assert!(fault.line.is_some(), "{fault}");
        let fault = check("a\n{{ nodes.name }}").expect_err("there is no such name");
        assert!(
            fault.to_string().starts_with("line 2: there is no `nodes`; what there is: job, "),
            "{fault}"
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
    fn one_that_never_ends_is_ended() {
        let source = "{% for a in range(9999) %}{% for b in range(9999) %}{{ b }}{% endfor %}{% endfor %}";
        render(source, &facts(), &known([])).expect_err("it takes too long");
    }
}
