//! Sets up logging to standard error for the daemons.
//!
//! Every format prints the fields of the enclosing spans, so an event must not repeat them. Spans have the level
//! `error`, which keeps them enabled at every log level.

use proto::error::Error;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::{Directive, filter_fn};
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormattedFields};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::log_output::{Format, LogOutput, stderr_is_journal};
use crate::config::logging::filter;
use crate::global::Global;
use crate::output::{Paint, escape};

const OWN_TARGETS: [&str; 11] = [
    "audit",
    "client",
    "client_core",
    "executor",
    "jobspec",
    "minijob",
    "network",
    "pki",
    "proto",
    "server",
    "server_core",
];

/// Escapes the control characters in messages and fields. Further lines are indented, so that text from a job
/// cannot forge a log line.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text).replace('\n', "\n  "))
    }
}

/// Returns the filter for a log level. The outcome of a reload is logged at every level, because the operator has no
/// other way to learn it.
fn daemon_filter(level: &str) -> Result<EnvFilter, Error> {
    let reloads = "minijob::config=info".parse::<Directive>();
    let reloads = reloads.map_err(|cause| Error::internal(cause.to_string()))?;
    Ok(filter(level)?.add_directive(reloads))
}

pub struct LogLevelHandle(Box<dyn Fn(EnvFilter) -> bool + Send + Sync>);

impl LogLevelHandle {
    /// Sets the log level. An invalid level is ignored with a warning.
    pub fn set(&self, level: &str) {
        let changed = daemon_filter(level).is_ok_and(&self.0);
        if !changed {
            tracing::warn!("cannot apply log level `{level}`; keeping the previous level");
        }
    }
}

/// Initializes logging. A second call has no effect.
///
/// # Errors
/// Fails if the log level is invalid.
pub fn init(level: &str, json: bool, global: &Global) -> Result<LogLevelHandle, Error> {
    let builder = tracing_subscriber::fmt().with_env_filter(daemon_filter(level)?);
    if json || global.json {
        // The list `spans` already includes the current span.
        let builder = builder
            .json()
            .with_current_span(false)
            .with_writer(LogOutput::new(Format::Json))
            .with_filter_reloading();
        let handle = builder.reload_handle();
        install(builder.finish());
        return Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    let builder = builder.fmt_fields(EscapedFields);
    if stderr_is_journal() {
        let output = LogOutput::new(Format::Journal);
        let builder = builder.without_time().with_ansi(false).with_writer(output).with_filter_reloading();
        let handle = builder.reload_handle();
        install(builder.finish());
        return Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())));
    }
    let Paint(use_color) = Paint::detect(global.color, &std::io::stderr());
    let output = LogOutput::new(Format::Text);
    let builder = builder.with_ansi(use_color).with_writer(output).with_filter_reloading();
    let handle = builder.reload_handle();
    install(builder.finish());
    Ok(LogLevelHandle(Box::new(move |filter| handle.reload(filter).is_ok())))
}

/// Initializes logging for a command with its own output format. `line` formats a text such as
/// `warning: message; field: value`.
///
/// # Errors
/// Fails if the log level is invalid.
pub fn init_with(
    level: &str,
    json: bool,
    line: impl Fn(&str) -> String + Send + Sync + 'static,
) -> Result<(), Error> {
    let output = LogOutput::new(if json { Format::Json } else { Format::Text });
    let builder = tracing_subscriber::fmt().with_env_filter(filter(level)?).with_writer(output);
    install(builder.fmt_fields(LineFields).event_format(LineFormat(line)).finish());
    Ok(())
}

struct LineFormat<F>(F);

impl<S, N, F> FormatEvent<S, N> for LineFormat<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: Fn(&str) -> String,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> std::fmt::Result {
        let level = event.metadata().level().as_str().to_lowercase().replace("warn", "warning");
        let mut parts = Parts(Vec::new());
        event.record(&mut parts);
        for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
            let extensions = span.extensions();
            let fields = extensions.get::<FormattedFields<N>>();
            parts.0.extend(fields.map(|formatted| formatted.fields.clone()));
        }
        writeln!(writer, "{}", (self.0)(&format!("{level}: {}", parts.0.join("; "))))
    }
}

/// Formats the fields of a span as [`LineFormat`] does those of an event.
struct LineFields;

impl<'writer> FormatFields<'writer> for LineFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> std::fmt::Result {
        let mut parts = Parts(Vec::new());
        fields.record(&mut parts);
        writer.write_str(&parts.0.join("; "))
    }
}

/// The message and the fields of an event or a span.
struct Parts(Vec<String>);

impl Visit for Parts {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.push(if field.name() == "message" { value.to_owned() } else { format!("{field}: {value}") });
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

/// Limits libraries to warnings and errors, whatever the log level. Their other lines contain requests, responses
/// and Raft entries, and therefore secrets and tokens.
fn install(subscriber: impl Subscriber + Send + Sync + 'static) {
    let is_allowed = |line: &Metadata<'_>| {
        *line.level() <= Level::WARN
            || line.target().split("::").next().is_some_and(|name| OWN_TARGETS.contains(&name))
    };
    // This fails if a subscriber is already installed, as happens in tests. That is harmless.
    let _ = subscriber.with(filter_fn(is_allowed)).try_init();
}
