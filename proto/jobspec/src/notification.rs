//! Templates for alert notifications, in Jinja or Go syntax.
//!
//! Every value passes through the channel's `escape` function, so that it cannot inject markup.

use std::collections::{BTreeMap, HashMap};

use minijinja::{AutoEscape, Environment, UndefinedBehavior, Value};
use proto::model::{Action, Alert, AlertKind, Message};

use crate::template::TEMPLATE_STEPS;

/// What a template can name, with what it is.
pub const FACTS: [(&str, &str); 21] = [
    ("label", "the job, or what else it is about"),
    (
        "action",
        "what happened to it: `failed`, `is well again`; a plain supervisor's `spawned` and `stopped`",
    ),
    ("error", "the cause, or nothing where all is well"),
    ("time", "when it began"),
    ("hostname", "the node"),
    ("id", "the alert's number"),
    ("summary", "what went wrong, in one line"),
    ("details", "more lines"),
    ("kind", "`task_failed`, `node_lost` and so on"),
    ("severity", "`info`, `warning` or `critical`"),
    ("state", "`began`, `worse`, `lasts`, `escalated`, `over` or `test`"),
    ("subject", "`job default/web`, `node n2`"),
    ("namespace", "the job's namespace"),
    ("job", "the job"),
    ("alloc", "`job.group.index`"),
    ("task", "the task"),
    ("node", "the node"),
    ("reason", "the cause in a word: `exit`, `oom`"),
    ("tail", "the last lines of output"),
    ("next", "the command that shows more"),
    ("link", "`link` of the file"),
];

/// The values of [`FACTS`].
pub type Facts = BTreeMap<&'static str, String>;

/// A template that can be rendered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotificationTemplate {
    source: String,
    is_go: bool,
}

impl NotificationTemplate {
    /// Checks a template.
    ///
    /// # Errors
    /// What is wrong with it, with its line where that is known.
    pub fn new(source: &str) -> Result<Self, String> {
        let wording = Self { source: source.to_owned(), is_go: is_go(source) };
        if !wording.is_go {
            let environment = environment(str::to_owned);
            let template = environment.template_from_str(source).map_err(|error| said(&error))?;
            let is_known = |name: &String| {
                FACTS.iter().any(|(fact, _)| fact == name)
                    || environment.globals().any(|(global, _)| global == name)
            };
            let mut unknown: Vec<String> =
                template.undeclared_variables(false).into_iter().filter(|name| !is_known(name)).collect();
            unknown.sort_unstable();
            if let Some(name) = unknown.first() {
                let names = FACTS.map(|(fact, _)| fact).join(", ");
                return Err(format!("there is no `{name}`; what there is: {names}"));
            }
        }
        if let Some(name) = wording.fields().find(|name| !FACTS.iter().any(|(fact, _)| fact == name)) {
            let names = FACTS.map(|(fact, _)| fact).join(", ");
            return Err(format!("there is no `.{name}`; what there is: {names}"));
        }
        let sample = FACTS.iter().map(|(name, _)| (*name, "text".to_owned())).collect();
        wording.render(&sample, str::to_owned).map(|_| wording)
    }

    /// Returns the names that a template of Go takes: there, one that means nothing is no fault.
    fn fields(&self) -> impl Iterator<Item = &str> {
        let actions = self.source.split("{{").skip(1).filter(|_| self.is_go);
        let words = actions.filter_map(|part| part.split("}}").next()).flat_map(|action| {
            // What stands in quotes is no name.
            action.split('"').step_by(2).flat_map(|code| code.split([' ', '(', ')', '|', '-']))
        });
        words.filter_map(|word| word.strip_prefix('.')).filter(|name| !name.is_empty())
    }

    /// Renders it.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn render(&self, facts: &Facts, escape: fn(&str) -> String) -> Result<String, String> {
        if self.is_go {
            // It cannot be told what to make of a value, only given another one.
            let values: HashMap<String, gtmpl::Value> =
                facts.iter().map(|(name, text)| ((*name).to_owned(), escape(text).into())).collect();
            return gtmpl::template(&self.source, values).map_err(|error| error.to_string());
        }
        let values: BTreeMap<&str, Value> =
            facts.iter().map(|(name, text)| (*name, Value::from(text.as_str()))).collect();
        environment(escape).render_str(&self.source, values).map_err(|error| said(&error))
    }
}

fn environment<'source>(escape: fn(&str) -> String) -> Environment<'source> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(TEMPLATE_STEPS));
    environment.set_formatter(move |out, _, value| {
        if !value.is_undefined() && !value.is_none() {
            out.write_str(&escape(&value.to_string()))?;
        }
        Ok(())
    });
    environment
}

fn said(error: &minijinja::Error) -> String {
    let what = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
    error.line().map_or(what.clone(), |line| format!("line {line}: {what}"))
}

/// Returns whether a template is one of Go: there, a value begins with a dot.
fn is_go(source: &str) -> bool {
    source.split("{{").skip(1).any(|part| {
        let word = part.trim_start_matches('-').trim_start();
        let is_word =
            |name: &str| word.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '}', '-']));
        word.starts_with('.') || ["if", "range", "with", "end", "else"].into_iter().any(is_word)
    })
}

/// Returns what a template may say of one alert of a message. `link` is added by who has it.
#[must_use]
pub fn facts(message: &Message, alert: &Alert) -> Facts {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let name = alert.subject.split_once(' ').map_or(alert.subject.as_str(), |(_, name)| name);
    // A plain supervisor knows programs, not jobs.
    let program = alert.task.clone().filter(|_| alert.kind.is_moment());
    let label = program.or_else(|| alert.job.clone()).unwrap_or_else(|| name.to_owned());
    let is_over = message.action == Action::Over;
    let ended_well = alert.kind == AlertKind::Stopped && alert.reason.is_empty();
    let lasts = !is_over && alert.kind != AlertKind::Started && !ended_well;
    // Templates name it beside its name.
    let cause =
        alert.summary.strip_prefix(label.as_str()).unwrap_or(&alert.summary).trim_start_matches([':', ' ']);
    let ended = match alert.reason.as_str() {
        "stopped" if is_over => Some("is stopped"),
        "complete" if is_over => Some("is complete"),
        "purged" if is_over => Some("is purged"),
        _ => None,
    };
    Facts::from([
        ("label", label.clone()),
        ("action", ended.unwrap_or_else(|| action(message.action, alert.kind)).to_owned()),
        ("error", if lasts { cause.to_owned() } else { String::new() }),
        ("time", alert.since.to_string()),
        ("hostname", text(&alert.node)),
        ("id", alert.id.to_string()),
        ("summary", alert.summary.clone()),
        ("details", alert.details.join("\n")),
        ("kind", alert.kind.word().to_owned()),
        ("severity", alert.severity.word().to_owned()),
        ("state", message.action.word().to_owned()),
        ("subject", alert.subject.clone()),
        ("namespace", text(&alert.namespace)),
        ("job", text(&alert.job)),
        ("alloc", text(&alert.alloc)),
        ("task", text(&alert.task)),
        ("node", text(&alert.node)),
        ("reason", alert.reason.clone()),
        ("tail", alert.tail.clone()),
        ("next", alert.next.clone()),
        ("link", String::new()),
    ])
}

/// What is said of an alert, in words that stand behind its name.
#[must_use]
pub const fn action(action: Action, kind: AlertKind) -> &'static str {
    match (action, kind) {
        (_, AlertKind::Started) => "spawned",
        (_, AlertKind::Stopped) => "stopped",
        (_, AlertKind::Test) => "is tried out",
        (Action::Test, _) => "is tried out",
        (Action::Over, AlertKind::NodeLost) => "is back",
        (Action::Over, _) => "is well again",
        (Action::Lasts | Action::Escalated, _) => "still fails",
        (Action::Worse, _) => "is worse",
        (Action::Began, AlertKind::NodeLost | AlertKind::MassLoss) => "is lost",
        (Action::Began, AlertKind::Unplaceable) => "has no place",
        (Action::Began, _) => "failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Facts {
        let mut facts: Facts = FACTS.iter().map(|(name, _)| (*name, String::new())).collect();
        facts.extend([("label", "my_web".to_owned()), ("action", "failed".to_owned())]);
        facts
    }

    fn upper(text: &str) -> String {
        text.to_uppercase()
    }

    #[test]
    fn templates_of_both_languages_say_the_same() {
        let jinja =
            NotificationTemplate::new("*{{ label }}* {{ action }}{% if error %} {{ error }}{% endif %}")
                .expect("right");
        let go = NotificationTemplate::new("*{{.label}}* {{.action}}{{if .error}} {{.error}}{{end}}")
            .expect("right");
        for wording in [jinja, go] {
            assert_eq!(wording.render(&sample(), str::to_owned).expect("right"), "*my_web* failed");
            assert_eq!(wording.render(&sample(), upper).expect("right"), "*MY_WEB* FAILED", "values alone");
        }
    }

    #[test]
    fn what_is_wrong_is_found_before_anything_goes_wrong() {
        let unknown = NotificationTemplate::new("{{ lable }}").expect_err("there is no such name");
        assert!(unknown.starts_with("there is no `lable`; what there is: label, "), "{unknown}");
        NotificationTemplate::new("{{ label").expect_err("it has no end");
        NotificationTemplate::new("{{.lable}}").expect_err("there is no such name");
        NotificationTemplate::new(
            "{% for a in range(99999) %}{% for b in range(99999) %}{% endfor %}{% endfor %}",
        )
        .expect_err("it takes too long");
    }
}
