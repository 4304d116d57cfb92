//! Renders the user's templates for a message, off the async threads.

use jobspec::alertfile::Alerting;
use jobspec::notification::{NotificationContext, NotificationTemplate, context};
use proto::model::Message;
use server_core::alerts::render::Templated;

/// Renders the links and the template for this `kind` of channel. The output of a template that fails is left out, so
/// the message is still delivered, in the default format.
pub(super) async fn templated(
    file: &Alerting,
    kind: &str,
    message: &Message,
    escape: fn(&str) -> String,
) -> Templated {
    let mut result = Templated::default();
    let log = |name: &str, error: String| {
        tracing::warn!(template = name, %error, "cannot render an alert template; using the default format");
        Vec::new()
    };
    if let Some(link) = &file.link {
        let links = render(link, contexts(message, &result), str::to_owned).await;
        let links = links.unwrap_or_else(|error| log("link", error));
        result.links = message.alerts.iter().map(|alert| alert.id).zip(links).collect();
    }
    if let Some(template) = file.templates.get(kind) {
        let texts = render(template, contexts(message, &result), escape).await;
        result.texts = texts.unwrap_or_else(|error| log(kind, error));
    }
    result
}

/// Returns the template variables of each alert.
pub(super) fn contexts(message: &Message, templated: &Templated) -> Vec<NotificationContext> {
    let with_link = |alert| {
        let mut values = context(message, alert);
        values.extend(templated.links.get(&alert.id).map(|link| ("link", link.clone())));
        values
    };
    message.alerts.iter().map(with_link).collect()
}

pub(super) async fn render(
    template: &NotificationTemplate,
    contexts: Vec<NotificationContext>,
    escape: fn(&str) -> String,
) -> Result<Vec<String>, String> {
    let template = template.clone();
    let rendered = tokio::task::spawn_blocking(move || template.render(&contexts, escape)).await;
    rendered.map_err(|error| error.to_string())?
}
