//! `telegram`, `email` and `http` as channels of alerts.yml.

use std::path::Path;

use jobspec::alertfile;
use jobspec::validate::TRAVELLING_FILE_BYTES;
use jobspec::yaml::{self, Diagnostics, Node, Reader, Value, pairs, quote};
use proto::units::show_duration;
use serde_json::{Map, Value as Json, json};

use super::super::mapping::entry;
use super::super::{Note, duration};
use super::{Given, key_text};

/// What people were told of there: that a program runs, and that it does not.
const MOMENTS: [&str; 2] = ["started", "stopped"];

/// What became of the messages of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messages {
    /// As alerts.yml; empty: it sends none.
    pub file: String,
    /// What is to be done or is otherwise, in the order of the file.
    pub notes: Vec<Note>,
}

/// Makes channels of what a file sends, with a rule for what it sent so far and one for everything that fails and lasts. Secrets are left out: a note says where
/// each belongs.
///
/// # Errors
/// What is wrong with the file.
pub fn messages(file: &str, text: &str, given: &Given<'_>, job: &str) -> Result<Messages, Diagnostics> {
    let mut notes = Vec::new();
    let made = yaml::read(file, text, |reader, root| {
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
                    json!(if name == "email" { body(&template) } else { &template }),
                );
            }
            channels.insert(name.to_owned(), json!({ name: channel }));
            rules.push(json!({"on": MOMENTS, "job": job, "channels": [name]}));
        }
        let mut all = Map::new();
        if !channels.is_empty() {
            rules.push(json!({}));
            notes.push(Note::new(1, "the last rule is new: everything that fails and lasts is told, too"));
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
    let text = if made.is_empty() { String::new() } else { alertfile::written(&Json::Object(made)) };
    Ok(Messages { file: text, notes })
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

/// Says where a secret goes that stands in the file.
fn secret(section: &Node, key: &str, file: &str, notes: &mut Vec<Note>) {
    let line = value(section, key).map_or(section.at.line, |node| node.at.line);
    let text = format!(
        "`{key}` is a secret: put it alone into a file {}, beside the new one, that only you may read",
        quote(file)
    );
    notes.push(Note { needs: Some(format!("the file {file}")), ..Note::new(line, text) });
}

fn telegram(reader: &mut Reader<'_>, section: &Node, notes: &mut Vec<Note>) -> Json {
    secret(section, "token", "telegram.token", notes);
    let chats: Vec<Json> = list(reader, section, "recipients")
        .into_iter()
        .map(|chat| chat.parse::<i64>().map_or_else(|_| json!(chat), |id| json!(id)))
        .collect();
    json!({"token_file": "telegram.token", "chats": chats})
}

fn email(reader: &mut Reader<'_>, section: &Node, notes: &mut Vec<Note>) -> Json {
    secret(section, "password", "email.password", notes);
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
    if let Some(time) = text(reader, section, "timeout").and_then(|time| duration::of_monexec(&time)) {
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

/// Returns the template: that of the file that is named, where there is one.
fn template(
    reader: &mut Reader<'_>,
    section: &Node,
    given: &Given<'_>,
    notes: &mut Vec<Note>,
) -> Option<String> {
    let named = text(reader, section, "templateFile").filter(|path| !path.is_empty());
    let read = named.as_ref().and_then(|path| {
        let path = given.base.map_or_else(|| Path::new(path).to_owned(), |base| base.join(path));
        String::from_utf8(given.files?.read(&path, TRAVELLING_FILE_BYTES).ok()??).ok()
    });
    if let (Some(path), None) = (&named, &read) {
        let line = value(section, "templateFile").map_or(section.at.line, |node| node.at.line);
        notes.push(Note::new(line, format!("the template {} cannot be read, and is left out", quote(path))));
    }
    read.or_else(|| text(reader, section, "template")).filter(|text| !text.trim().is_empty())
}

/// A mail was written there with its head, which mail has here anyway.
fn body(template: &str) -> &str {
    let is_head = template.lines().next().is_some_and(|line| {
        line.split_once(": ")
            .is_some_and(|(name, _)| name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-'))
    });
    match template.split_once("\n\n") {
        Some((_, body)) if is_head => body,
        _ => template,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_file_sends_becomes_channels_without_its_secrets() {
        let text = "
services: [{label: web, command: /bin/web}]
telegram: {token: '1:SECRET', recipients: [5, -6], services: [web], template: '*{{.label}}* {{.action}}{{if .error}} {{.error}}{{end}}'}
email: {smtp: 'smtp.example.com:587', from: a@example.com, password: SECRET, to: [b@example.com], template: \"Subject: {{.label}}\\n\\nIt {{.action}}\"}
http: {url: 'http://localhost/{{.label}}', timeout: 5s, headers: {X-A: b}}
";
        let made = messages("m.yaml", text, &Given::default(), "web").expect("it is right");
        assert!(!made.file.contains("SECRET"), "{}", made.file);
        let file = alertfile::read("alerts.yml", &made.file)
            .unwrap_or_else(|faults| panic!("{faults}\n{}", made.file));
        assert_eq!(file.channels.keys().collect::<Vec<_>>(), ["email", "telegram", "webhook"]);
        assert_eq!((file.rules.len(), file.templates.len()), (4, 2));
        assert!(made.file.contains("\"It {{.action}}\""), "{}", made.file);
        let secrets: Vec<_> = made.notes.iter().filter_map(|note| note.needs.clone()).collect();
        assert_eq!(secrets, ["the file telegram.token", "the file email.password"]);
        assert_eq!(messages("m.yaml", "services: []", &Given::default(), "web").expect("right").file, "");
    }
}
