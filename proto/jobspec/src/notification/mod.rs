//! Templates for alert notifications, in Jinja or Go syntax.
//!
//! Every value passes through the channel's `escape` function, so that it cannot inject markup. Both engines
//! run only in the [`sandbox`].

mod go;

use std::collections::BTreeMap;
use std::sync::Arc;

use minijinja::{AutoEscape, Environment, UndefinedBehavior, Value};
use proto::model::{Action, Alert, AlertKind, Message, Reason};
use serde::{Deserialize, Serialize};

use crate::sandbox;
use crate::template::TEMPLATE_STEPS;

/// The variables available in a notification template, with their descriptions.
pub const VARIABLES: [(&str, &str); 22] = [
    ("label", "the job name, or the name of the alert's subject"),
    ("action", "what happened: `failed`, `recovered`, or a process supervisor's `spawned` and `stopped`"),
    ("error", "the cause of the failure, or empty if there is none"),
    ("time", "when the alert started"),
    ("hostname", "the node"),
    ("id", "the alert ID"),
    ("summary", "a one-line summary"),
    ("details", "additional lines of detail"),
    ("kind", "`task_failed`, `node_lost` and so on"),
    ("severity", "`info`, `warning` or `critical`"),
    ("state", "`firing`, `severity_raised`, `repeat`, `escalated`, `resolved` or `test`"),
    ("subject", "`job default/web`, `node n2`"),
    ("namespace", "the job's namespace"),
    ("job", "the job"),
    ("alloc", "the allocation's name, such as `web.0`"),
    ("task", "the task"),
    ("node", "the node"),
    ("reason", "the cause as one word: `exit`, `oom`"),
    ("tail", "the last lines of output"),
    ("next", "a command that shows more information"),
    ("url", "the page of the web UI, or empty if the setting `public_url` is not set"),
    ("link", "the `link` from the alert file"),
];

/// Values for the [`VARIABLES`], by name.
pub type NotificationContext = BTreeMap<&'static str, String>;

// The names of the functions in the sandbox.
pub(crate) const CHECK: &str = "check-notification";
pub(crate) const RENDER: &str = "render-notification";

/// The replacement of each ASCII character in a value.
type Escapes = Arc<[String]>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationTemplate(pub String);

impl NotificationTemplate {
    /// Creates a template in Go syntax. Adds a Go comment if the syntax could be mistaken for Jinja.
    #[must_use]
    pub fn go(source: String) -> Self {
        let is_ambiguous = !is_go(&source) && ["{{", "{%", "{#"].iter().any(|tag| source.contains(tag));
        Self(if is_ambiguous { source + "{{/*go*/}}" } else { source })
    }

    /// Replaces each `env "NAME"` in a Go template with a string literal, because the sandbox has no environment.
    pub(crate) fn with_env(self, env: fn(&str) -> String) -> Self {
        if !is_go(&self.0) {
            return self;
        }
        let mut parts = self.0.split("env \"");
        let mut expanded = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let is_call = expanded.rfind("{{") > expanded.rfind("}}") && expanded.ends_with(['{', ' ', '(']);
            match part.split_once('"').filter(|_| is_call) {
                Some((name, rest)) => expanded += &format!("{}{rest}", serde_json::Value::from(env(name))),
                None => expanded += &format!("env \"{part}"),
            }
        }
        Self::go(expanded)
    }

    /// Parses the template and renders it once with sample values. Blocks.
    ///
    /// # Errors
    /// Returns a message, with the line number if known, for a syntax error, an unknown variable, a
    /// rendering failure or an exceeded limit.
    pub fn check(&self) -> Result<(), String> {
        if !self.0.contains('{') {
            return Ok(());
        }
        let results = sandbox::run::<Result<(), String>>(CHECK, &(), &[self]);
        results.map_err(|failure| failure.message)?.into_iter().collect()
    }

    /// Renders the template once for each context. Each ASCII character of a value passes through `escape`. Blocks.
    ///
    /// # Errors
    /// Returns the template engine's error message or the exceeded limit.
    pub fn render(
        &self,
        contexts: &[NotificationContext],
        escape: fn(&str) -> String,
    ) -> Result<Vec<String>, String> {
        let escapes: Escapes = ('\0'..='\x7f').map(|c| escape(&c.to_string())).collect();
        let results = sandbox::run::<Result<String, String>>(RENDER, &(self, escapes), contexts);
        results.map_err(|failure| failure.message)?.into_iter().collect()
    }
}

/// The child's side of [`NotificationTemplate::check`].
pub(crate) fn check(template: NotificationTemplate) -> Result<(), String> {
    let is_variable = |name: &str| VARIABLES.iter().any(|(variable, _)| *variable == name);
    let unknown = if is_go(&template.0) {
        go_fields(&template.0).find(|name| !is_variable(name)).map(|name| format!(".{name}"))
    } else {
        let environment = environment(Escapes::default());
        let parsed = environment.template_from_str(&template.0).map_err(|error| error_message(&error))?;
        let is_known =
            |name: &String| is_variable(name) || environment.globals().any(|(global, _)| global == name);
        parsed.undeclared_variables(false).into_iter().filter(|name| !is_known(name)).min()
    };
    if let Some(name) = unknown {
        let names = VARIABLES.map(|(variable, _)| variable).join(", ");
        return Err(format!("unknown variable `{name}`; available: {names}"));
    }
    let sample = VARIABLES.iter().map(|(name, _)| (*name, "text".to_owned())).collect();
    render_item(&(template, Escapes::default()), sample).map(drop)
}

/// Returns the field names that a Go template uses. The Go engine does not report unknown fields itself.
fn go_fields(source: &str) -> impl Iterator<Item = &str> {
    let words = source.split("{{").skip(1).filter_map(|part| part.split("}}").next()).flat_map(|action| {
        // Skip quoted strings.
        action.split('"').step_by(2).flat_map(|code| code.split([' ', '(', ')', '|', '-']))
    });
    words.filter_map(|word| word.strip_prefix('.')).filter(|name| !name.is_empty())
}

/// The child's side of [`NotificationTemplate::render`].
pub(crate) fn render_item(
    (NotificationTemplate(source), escapes): &(NotificationTemplate, Escapes),
    context: NotificationContext,
) -> Result<String, String> {
    if is_go(source) {
        return go::render(source, &context, escapes);
    }
    let values: BTreeMap<&str, Value> =
        context.iter().map(|(name, text)| (*name, Value::from(text.as_str()))).collect();
    environment(escapes.clone()).render_str(source, values).map_err(|error| error_message(&error))
}

fn escape(escapes: &[String], text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        match escapes.get(c as usize) {
            Some(replacement) => escaped.push_str(replacement),
            None => escaped.push(c),
        }
    }
    escaped
}

fn environment<'source>(escapes: Escapes) -> Environment<'source> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(TEMPLATE_STEPS));
    environment.set_formatter(move |out, _, value| {
        if !value.is_undefined() && !value.is_none() {
            out.write_str(&escape(&escapes, &value.to_string()))?;
        }
        Ok(())
    });
    environment
}

fn error_message(error: &minijinja::Error) -> String {
    let detail = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
    error.line().map_or(detail.clone(), |line| format!("line {line}: {detail}"))
}

/// Returns whether a template uses Go syntax, where an action starts with a dot, a variable, a comment or a keyword.
fn is_go(source: &str) -> bool {
    source.split("{{").skip(1).any(|part| {
        let word = part.trim_start_matches('-').trim_start();
        let is_word =
            |name: &str| word.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '}', '-']));
        word.starts_with(['.', '$', '/'])
            || ["if", "range", "with", "end", "else", "printf", "env"].into_iter().any(is_word)
    })
}

/// Returns the template variables for one alert of a message. `link` is left empty for the caller to set.
#[must_use]
pub fn context(message: &Message, alert: &Alert) -> NotificationContext {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let name = alert.subject.label().unwrap_or_else(|| alert.subject.to_string());
    // Start and stop notifications are labeled with the task name, as in a process supervisor.
    let program = alert.task.clone().filter(|_| alert.kind.is_one_shot());
    let is_task_event = program.is_some();
    let label = program.or_else(|| alert.job.clone()).unwrap_or(name);
    let is_resolved = message.action == Action::Resolved;
    let exited_cleanly = alert.kind == AlertKind::Stopped && alert.reason == Reason::None;
    let is_failing = !is_resolved && alert.kind != AlertKind::Started && !exited_cleanly;
    // Templates print the label next to the cause, so strip it from the summary.
    let cause =
        alert.summary.strip_prefix(label.as_str()).unwrap_or(&alert.summary).trim_start_matches([':', ' ']);
    let cause =
        cause.split_once(" ended: ").filter(|_| alert.kind == AlertKind::Stopped).map_or(cause, |it| it.1);
    let ended = match alert.reason {
        Reason::Stopped if is_resolved => Some("is stopped"),
        Reason::Complete if is_resolved => Some("is complete"),
        Reason::Purged if is_resolved => Some("is purged"),
        _ => None,
    };
    NotificationContext::from([
        ("label", label.clone()),
        ("action", ended.unwrap_or_else(|| action_phrase(message.action, alert.kind)).to_owned()),
        ("error", if is_failing { cause.to_owned() } else { String::new() }),
        ("time", alert.since.to_string()),
        ("hostname", text(&alert.node)),
        // As in monexec. These notifications cannot be acknowledged, so their number has no use.
        ("id", if is_task_event { label.clone() } else { alert.id.to_string() }),
        ("summary", alert.summary.clone()),
        ("details", alert.details.join("\n")),
        ("kind", alert.kind.as_str().to_owned()),
        ("severity", alert.severity.as_str().to_owned()),
        ("state", message.action.as_str().to_owned()),
        ("subject", alert.subject.to_string()),
        ("namespace", text(&alert.namespace)),
        ("job", text(&alert.job)),
        ("alloc", text(&alert.alloc)),
        ("task", text(&alert.task)),
        ("node", text(&alert.node)),
        ("reason", alert.reason.to_string()),
        ("tail", alert.tail.clone()),
        ("next", alert.next.clone()),
        ("url", alert.url.clone()),
        ("link", String::new()),
    ])
}

/// Returns the phrase that follows an alert's label in a notification, such as "failed".
#[must_use]
pub const fn action_phrase(action: Action, kind: AlertKind) -> &'static str {
    match (action, kind) {
        (_, AlertKind::Started) => "spawned",
        (_, AlertKind::Stopped) => "stopped",
        (_, AlertKind::Test) | (Action::Test, _) => "is a test",
        (Action::Resolved, AlertKind::NodeLost) => "is back",
        (Action::Resolved, _) => "recovered",
        (Action::Repeat | Action::Escalated, _) => "is still failing",
        (Action::SeverityRaised, _) => "got worse",
        (Action::Firing, AlertKind::NodeLost | AlertKind::MassLoss) => "is lost",
        (Action::Firing, AlertKind::Unplaceable) => "cannot be placed",
        (Action::Firing, _) => "failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> NotificationContext {
        let mut context: NotificationContext =
            VARIABLES.iter().map(|(name, _)| (*name, String::new())).collect();
        context.extend([("label", "my_web".to_owned()), ("action", "failed".to_owned())]);
        context
    }

    fn upper(text: &str) -> String {
        text.to_uppercase()
    }

    #[test]
    fn jinja_and_go_templates_render_the_same() {
        for source in [
            "*{{ label }}* {{ action }}{% if error %} {{ error }}{% endif %}",
            "*{{.label}}* {{.action}}{{if .error}} {{.error}}{{end}}",
        ] {
            let template = NotificationTemplate(source.into());
            template.check().expect("valid");
            assert_eq!(template.render(&[sample()], str::to_owned).expect("valid"), ["*my_web* failed"]);
            let escaped = template.render(&[sample(), sample()], upper).expect("valid");
            assert_eq!(escaped, ["*MY_WEB* FAILED"; 2], "only values are escaped");
        }
    }

    #[test]
    fn go_functions_see_unescaped_values() {
        let mut context = sample();
        context.extend([("error", "a \"b\"\nc".to_owned()), ("time", "2026-03-04T17:06:07Z".to_owned())]);
        let escape_json = |text: &str| text.replace('"', "\\\"").replace('\n', "\\n");
        for (source, expected) in [
            (r#"{{printf "%s %q" .label .action}}"#, r#"my_web "failed""#),
            ("{{upper .label}} {{.error | upper}}", r#"MY_WEB A \"B\"\nC"#),
            ("{{.error | trunc 3}}|{{.label | trunc -3 | title}}", r#"a \"|Web"#),
            (r#"{{.error | replace "\n" "-" | urlquery}}"#, "a+%22b%22-c"),
            (r#"{{default "none" .tail}} {{.label | default "none"}}"#, "none my_web"),
            (r#"{{contains "web" .label | ternary "yes" "no"}}"#, "yes"),
            (r#"{{dict "n" 1 "text" .error | toJson}}"#, r#"{"n":1,"text":"a \"b\"\nc"}"#),
            (r#"{{date "Mon Jan 2 2006 15:04:05" .time}}"#, "Wed Mar 4 2026 17:06:07"),
            (r#"{{dateInZone "3PM MST" .time "Europe/Berlin"}} {{now | date "06" | len}}"#, "6PM CET 2"),
            ("{% text %}", "{% text %}"),
        ] {
            let template = NotificationTemplate::go(source.into());
            assert_eq!(template.check(), Ok(()), "{source}");
            assert_eq!(
                template.render(&[context.clone()], escape_json),
                Ok(vec![expected.to_owned()]),
                "{source}"
            );
        }
    }

    #[test]
    fn invalid_templates_are_rejected_when_checked() {
        let check = |source: &str| NotificationTemplate(source.into()).check();
        let unknown = check("{{ lable }}").expect_err("unknown variable");
        assert!(unknown.starts_with("unknown variable `lable`; available: label, "), "{unknown}");
        check("{{ label").expect_err("unclosed tag");
        check("{{.lable}}").expect_err("unknown variable");
        check("{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}")
            .expect_err("exceeds the instruction budget");
    }
}
