//! Converts monexec's `telegram`, `email` and `http` sections to channels in alerts.yml.

use std::path::Path;

use jobspec::alertfile;
use jobspec::validate::EMBEDDED_FILE_BYTES;
use jobspec::yaml::{self, Diagnostics, Node, Reader, Value, pairs, quote};
use proto::units::show_duration;
use serde_json::{Map, Value as Json, json};

use super::super::mapping::entry;
use super::super::{Note, duration};
use super::{Inputs, key_text};

/// The events that monexec sends notifications for.
const EVENTS: [&str; 2] = ["started", "stopped"];

/// The result of converting a file's notification settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConvertedAlerts {
    /// The contents of alerts.yml. Empty if the file configures no notifications.
    pub file: String,
    /// Notes on required actions and changed behavior.
    pub notes: Vec<Note>,
}

/// Converts each notification section to a channel with a rule for monexec's events, and adds a catch-all
/// rule for persistent failures. Secrets are not copied; a note says where to put each one.
///
/// # Errors
/// The diagnostics of an invalid file.
pub fn convert_alerts(
    file: &str,
    text: &str,
    given: &Inputs<'_>,
    job: &str,
) -> Result<ConvertedAlerts, Diagnostics> {
    let mut notes = Vec::new();
    let converted = yaml::read(file, text, |reader, root| {
        let (mut channels, mut templates, mut rules) = (Map::new(), Map::new(), Vec::new());
        for (kind, section) in
            ["telegram", "email", "http"].into_iter().filter_map(|kind| Some((kind, value(root?, kind)?)))
        {
            let (name, channel) = match kind {
                "telegram" => ("telegram", telegram(reader, section, &mut notes)),
                "email" => ("email", email(reader, section, &mut notes)),
                _ => ("webhook", http(reader, section)),
            };
            if let Some(template) = template(reader, section, given, &mut notes) {
                templates.insert(
                    name.to_owned(),
                    json!(if name == "email" { strip_headers(&template) } else { &template }),
                );
            }
            channels.insert(name.to_owned(), json!({ name: channel }));
            rules.push(json!({"on": EVENTS, "job": job, "channels": [name]}));
        }
        let mut all = Map::new();
        if !channels.is_empty() {
            rules.push(json!({}));
            notes.push(Note::new(
                1,
                "the last rule is new: it also sends an alert for every persistent failure",
            ));
            all.extend([
                ("channels".to_owned(), Json::Object(channels)),
                ("rules".to_owned(), Json::Array(rules)),
            ]);
        }
        if !templates.is_empty() {
            all.insert("templates".to_owned(), Json::Object(templates));
        }
        all
    })?;
    let text =
        if converted.is_empty() { String::new() } else { alertfile::to_yaml(&Json::Object(converted)) };
    Ok(ConvertedAlerts { file: text, notes })
}

fn value<'n>(section: &'n Node, key: &str) -> Option<&'n Node> {
    entry(section, key).map(|(_, value)| value)
}

fn text(reader: &mut Reader<'_>, section: &Node, key: &str) -> Option<String> {
    value(section, key).and_then(|node| reader.text(node, key)).map(str::to_owned)
}

fn list(reader: &mut Reader<'_>, section: &Node, key: &str) -> Vec<String> {
    let Some(Node { value: Value::List(items), .. }) = value(section, key) else { return Vec::new() };
    items.iter().filter_map(|item| reader.text(item, key)).map(str::to_owned).collect()
}

/// Adds a note that tells the user in which file to put a secret.
fn note_secret(section: &Node, key: &str, file: &str, notes: &mut Vec<Note>) {
    let line = value(section, key).map_or(section.at.line, |node| node.at.line);
    let text = format!(
        "`{key}` is a secret: put it in a file named {} next to the new alert file, readable only by you",
        quote(file)
    );
    notes.push(Note { needs: Some(format!("the file {file}")), ..Note::new(line, text) });
}

fn telegram(reader: &mut Reader<'_>, section: &Node, notes: &mut Vec<Note>) -> Json {
    note_secret(section, "token", "telegram.token", notes);
    let chats: Vec<Json> = list(reader, section, "recipients")
        .into_iter()
        .map(|chat| chat.parse::<i64>().map_or_else(|_| json!(chat), |id| json!(id)))
        .collect();
    json!({"token_file": "telegram.token", "chats": chats})
}

fn email(reader: &mut Reader<'_>, section: &Node, notes: &mut Vec<Note>) -> Json {
    note_secret(section, "password", "email.password", notes);
    let from = text(reader, section, "from").unwrap_or_default();
    json!({
        "smtp": text(reader, section, "smtp").unwrap_or_default(), "user": from, "password_file": "email.password",
        "from": from, "to": list(reader, section, "to"),
    })
}

fn http(reader: &mut Reader<'_>, section: &Node) -> Json {
    let mut hook =
        Map::from_iter([("url".to_owned(), json!(text(reader, section, "url").unwrap_or_default()))]);
    if let Some(method) = text(reader, section, "method") {
        hook.insert("method".to_owned(), json!(method.to_uppercase()));
    }
    if let Some(time) = text(reader, section, "timeout").and_then(|time| duration::parse_monexec(&time)) {
        hook.insert("timeout".to_owned(), json!(show_duration(time)));
    }
    let headers =
        value(section, "headers").map(|node| pairs(reader, node, "headers", "")).unwrap_or_default();
    let headers: Map<String, Json> = headers
        .into_iter()
        .filter_map(|(key, value)| Some((key_text(key).to_owned(), json!(reader.text(value, "headers")?))))
        .collect();
    if !headers.is_empty() {
        hook.insert("headers".to_owned(), Json::Object(headers));
    }
    Json::Object(hook)
}

/// Returns the contents of `templateFile` if it is readable, otherwise the inline `template`.
fn template(
    reader: &mut Reader<'_>,
    section: &Node,
    given: &Inputs<'_>,
    notes: &mut Vec<Note>,
) -> Option<String> {
    let named = text(reader, section, "templateFile").filter(|path| !path.is_empty());
    let read = named.as_ref().and_then(|path| {
        let path = given.base.map_or_else(|| Path::new(path).to_owned(), |base| base.join(path));
        String::from_utf8(given.files?.read(&path, EMBEDDED_FILE_BYTES).ok()??).ok()
    });
    if let (Some(path), None) = (&named, &read) {
        let line = value(section, "templateFile").map_or(section.at.line, |node| node.at.line);
        notes.push(Note::new(line, format!("the template {} cannot be read and is ignored", quote(path))));
    }
    read.or_else(|| text(reader, section, "template")).filter(|text| !text.trim().is_empty())
}

/// Strips the mail headers from a monexec email template, because minijob generates its own.
fn strip_headers(template: &str) -> &str {
    let has_headers = template.lines().next().is_some_and(|line| {
        line.split_once(": ")
            .is_some_and(|(name, _)| name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-'))
    });
    match template.split_once("\n\n") {
        Some((_, body)) if has_headers => body,
        _ => template,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_sections_become_channels_without_secrets() {
        let text = "
services: [{label: web, command: /bin/web}]
telegram: {token: '1:SECRET', recipients: [5, -6], services: [web], template: '*{{.label}}* {{.action}}{{if .error}} {{.error}}{{end}}'}
email: {smtp: 'smtp.example.com:587', from: a@example.com, password: SECRET, to: [b@example.com], template: \"Subject: {{.label}}\\n\\nIt {{.action}}\"}
http: {url: 'http://localhost/{{.label}}', timeout: 5s, headers: {X-A: b}}
";
        let converted = convert_alerts("m.yaml", text, &Inputs::default(), "web").expect("the file is valid");
        assert!(!converted.file.contains("SECRET"), "{}", converted.file);
        let file = alertfile::read("alerts.yml", &converted.file)
            .unwrap_or_else(|errors| panic!("{errors}\n{}", converted.file));
        assert_eq!(file.channels.keys().collect::<Vec<_>>(), ["email", "telegram", "webhook"]);
        assert_eq!((file.rules.len(), file.templates.len()), (4, 2));
        assert!(converted.file.contains("\"It {{.action}}\""), "{}", converted.file);
        let secrets: Vec<_> = converted.notes.iter().filter_map(|note| note.needs.clone()).collect();
        assert_eq!(secrets, ["the file telegram.token", "the file email.password"]);
        assert_eq!(
            convert_alerts("m.yaml", "services: []", &Inputs::default(), "web").expect("right").file,
            ""
        );
    }
}
