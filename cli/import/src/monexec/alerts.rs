//! Converts monexec's `telegram`, `email` and `http` sections to an alert file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jobspec::alertfile::{self, Alerting};
use jobspec::notification::NotificationTemplate;
use jobspec::validate::EMBEDDED_FILE_BYTES;
use jobspec::yaml::{self, Diagnostic, Diagnostics, Entries, Reader, Value, pairs, quote};
use proto::units::show_duration;
use serde_json::{Map, Value as Json, json};

use super::super::{Note, duration};
use super::{Inputs, key_text, to_name};

/// The sections, each with its keys apart from `COMMON_KEYS`. A section becomes a channel of the same name.
const SECTIONS: [(&str, &[&str]); 3] = [
    ("telegram", &["token", "recipients", "api_url"]),
    ("email", &["smtp", "from", "password", "to"]),
    ("http", &["url", "method", "timeout", "headers"]),
];
const COMMON_KEYS: [&str; 3] = ["services", "template", "templateFile"];

/// The notification sections of one or more monexec files.
#[derive(Clone, Default)]
pub struct Notifications {
    /// The settings of each channel, with its template under `template`.
    channels: BTreeMap<&'static str, Map<String, Json>>,
    /// The position of each section, as a diagnostic without a message.
    positions: BTreeMap<&'static str, Diagnostic>,
    /// Pairs of a channel and the name of a task that it reports.
    pub tasks: BTreeSet<(&'static str, String)>,
    /// The secret values, by their name in the alert configuration, such as `telegram.token`.
    pub secrets: BTreeMap<String, String>,
    /// Notes on ignored settings.
    pub notes: Vec<Note>,
    /// Notes on the files that the user must create for the secrets.
    secret_notes: Vec<Note>,
}

impl std::fmt::Debug for Notifications {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Notifications").field("tasks", &self.tasks).finish_non_exhaustive()
    }
}

impl Notifications {
    /// Reads the sections of a monexec file.
    ///
    /// # Errors
    /// The diagnostics of an invalid section.
    pub fn read(file: &str, text: &str, given: &Inputs<'_>) -> Result<Self, Diagnostics> {
        yaml::read_with(file, text, given, &[], |reader, root| {
            let mut all = Self::default();
            for (name, keys) in SECTIONS {
                let found = root.and_then(|root| root.entry(name)).filter(|(_, node)| !node.is_null());
                let Some((key, node)) = found else { continue };
                // The source line may contain a secret.
                let position = reader.diagnostic(key.at, String::new(), String::new());
                all.positions.insert(name, Diagnostic { source_line: String::new(), ..position });
                let (section, unknown) =
                    Entries::split(reader, node, name, &[keys, &COMMON_KEYS].concat(), "");
                for (key, _) in unknown {
                    let text = format!("unknown key {} is ignored", quote(key_text(key)));
                    all.notes.push(Note::new(key.at.line, text));
                }
                let mut settings = match name {
                    "telegram" => all.telegram(reader, &section),
                    "email" => all.email(reader, &section),
                    _ => http(reader, &section),
                };
                settings["template"] = json!(template(reader, &section, &mut all.notes).map(go));
                let Json::Object(mut settings) = settings else { continue };
                settings.retain(|_, value| !value.is_null());
                all.channels.insert(name, settings);
                all.tasks
                    .extend(list(reader, &section, "services").iter().map(|label| (name, to_name(label))));
            }
            all
        })
    }

    /// Merges the sections of several files. Also returns the configuration that sends the same notifications as
    /// monexec. `env` returns the value for `env "NAME"` in a template.
    ///
    /// # Errors
    /// The conflicts between the files, or the errors of the sections that list `services`.
    pub fn for_supervisor(files: &[&Self], env: fn(&str) -> String) -> Result<(Self, Alerting), Diagnostics> {
        let mut all = Self::default();
        for file in files {
            all.merge(Self::clone(file)).map_err(|setting| {
                let (name, key) = setting.split_once('.').unwrap_or_default();
                let message = format!("`{key}` has another value in an earlier file; set it in only one");
                Diagnostics(file.error(name, &message).into_iter().collect())
            })?;
        }
        let used: Vec<_> = all.channels().filter(|name| all.tasks.iter().any(|it| it.0 == *name)).collect();
        let text = all.to_file(&used, all.rules());
        let errors = match alertfile::read_with_env("alerts.yml", &text, Some(env)) {
            Ok(file) => return Ok((all, file)),
            Err(errors) => errors,
        };
        let mut located = Vec::new();
        for name in used {
            for message in all.errors(name, Some(env)) {
                // Prefer a file that has the same error by itself.
                let causes = files.iter().filter(|file| file.errors(name, Some(env)).contains(&message));
                located.extend(causes.chain(files).find_map(|file| file.error(name, &message)));
            }
        }
        Err(if located.is_empty() { errors } else { Diagnostics(located) })
    }

    /// Returns the errors of the channel `name` in an alert file.
    fn errors(&self, name: &str, env: Option<fn(&str) -> String>) -> Vec<String> {
        let errors = alertfile::read_with_env("alerts.yml", &self.to_file(&[name], Vec::new()), env).err();
        let reword =
            |error: Diagnostic| error.message.replace("_file`", "`").replace("`chats`", "`recipients`");
        errors.into_iter().flat_map(|errors| errors.0).map(reword).collect()
    }

    fn error(&self, name: &str, message: &str) -> Option<Diagnostic> {
        let position = self.positions.get(name)?.clone();
        Some(Diagnostic { message: format!("section `{name}`: {message}"), ..position })
    }

    /// Adds the sections of another file. As in monexec, lists are joined and other settings must agree. The error is
    /// the name of a setting that has two values.
    fn merge(&mut self, other: Self) -> Result<(), String> {
        self.tasks.extend(other.tasks);
        for (name, value) in other.secrets {
            if *self.secrets.entry(name.clone()).or_insert_with(|| value.clone()) != value {
                return Err(name);
            }
        }
        for (name, settings) in other.channels {
            for (key, value) in settings {
                match (self.channels.entry(name).or_default().entry(&key).or_insert(value.clone()), value) {
                    (Json::Array(all), Json::Array(mut more)) => {
                        more.retain(|item| !all.contains(item));
                        all.extend(more);
                    }
                    (Json::Object(all), Json::Object(more)) => all.extend(more),
                    (before, value) if *before == value => {}
                    _ => return Err(format!("{name}.{key}")),
                }
            }
        }
        Ok(())
    }

    pub fn channels(&self) -> impl Iterator<Item = &'static str> {
        self.channels.keys().copied()
    }

    /// Returns the alert file for a cluster, with a rule for all persistent failures, and notes for the user. `job`
    /// runs the services, or is empty. The file does not contain the secrets.
    #[must_use]
    pub fn for_cluster(&self, job: &str) -> (String, Vec<Note>) {
        let mut rules = self.rules();
        rules.iter_mut().filter(|_| !job.is_empty()).for_each(|rule| rule["job"] = json!(job));
        rules.push(json!({}));
        let note = Note::new(1, "the last rule is new: it also sends an alert for every persistent failure");
        let mut notes: Vec<Note> = self.secret_notes.iter().chain(&self.notes).cloned().collect();
        let names: Vec<_> = self.channels().collect();
        for name in &names {
            for error in self.errors(name, None).iter().filter_map(|message| self.error(name, message)) {
                let text = format!("`minijob alert apply` will reject the result: {}", error.message);
                notes.push(Note::new(error.line, text));
            }
        }
        notes.push(note);
        (self.to_file(&names, rules), notes)
    }

    fn rules(&self) -> Vec<Json> {
        // Telegram would deliver these kinds silently at their default severity.
        let rule = |(name, task): &(&str, String)| json!({"on": ["started", "stopped"], "task": task, "severity": "warning", "channels": [name]});
        self.tasks.iter().map(rule).collect()
    }

    fn to_file(&self, names: &[&str], rules: Vec<Json>) -> String {
        let mut file = json!({"channels": {}, "rules": rules});
        for (name, mut settings) in self.channels.clone().into_iter().filter(|it| names.contains(&it.0)) {
            let kind = if name == "http" { "webhook" } else { name };
            if let Some(template) = settings.remove("template") {
                file["templates"][kind] = template;
            }
            // The sender is also the user name, but only if there is a password.
            if let Some(from) =
                settings.get("from").filter(|_| settings.contains_key("password_file")).cloned()
            {
                settings.insert("user".to_owned(), from);
            }
            file["channels"][name] = json!({ kind: settings });
        }
        alertfile::to_yaml(&file)
    }

    /// Reads a secret, and returns the name of the file that holds it in a cluster.
    fn secret(
        &mut self,
        reader: &mut Reader<'_>,
        section: &Entries<'_>,
        channel: &str,
        key: &str,
    ) -> Option<String> {
        let (file, line) = (format!("{channel}.{key}"), section.get(key)?.at.line);
        self.secrets.insert(file.clone(), text(reader, section, key)?);
        let text = format!(
            "`{key}` is a secret: put it in a file named {} next to the new alert file, readable only by you",
            quote(&file)
        );
        self.secret_notes.push(Note { needs: Some(format!("the file {file}")), ..Note::new(line, text) });
        Some(file)
    }

    fn telegram(&mut self, reader: &mut Reader<'_>, section: &Entries<'_>) -> Json {
        let chat = |chat: String| chat.parse::<i64>().map_or_else(|_| json!(chat), |id| json!(id));
        let chats: Vec<Json> = list(reader, section, "recipients").into_iter().map(chat).collect();
        let token = self.secret(reader, section, "telegram", "token");
        json!({"token_file": token, "chats": chats, "api_url": text(reader, section, "api_url")})
    }

    fn email(&mut self, reader: &mut Reader<'_>, section: &Entries<'_>) -> Json {
        let (smtp, password) =
            (text(reader, section, "smtp"), self.secret(reader, section, "email", "password"));
        // monexec sends a password without encryption only to this host.
        let is_local =
            |smtp: &&String| ["localhost:", "127.0.0.1:"].iter().any(|host| smtp.starts_with(host));
        let tls = smtp.as_ref().filter(is_local).map(|_| "optional");
        let (from, to) = (text(reader, section, "from"), list(reader, section, "to"));
        json!({"smtp": smtp, "tls": tls, "password_file": password, "from": from, "to": to})
    }
}

fn text(reader: &mut Reader<'_>, section: &Entries<'_>, key: &str) -> Option<String> {
    section.nonempty_text(reader, key).map(str::to_owned)
}

fn list(reader: &mut Reader<'_>, section: &Entries<'_>, key: &str) -> Vec<String> {
    let Some(node) = section.get(key) else { return Vec::new() };
    let Value::List(items) = &node.value else {
        return reader.expected(node, key, "a list", "").unwrap_or_default();
    };
    items.iter().filter_map(|item| reader.text(item, key)).map(str::to_owned).collect()
}

fn http(reader: &mut Reader<'_>, section: &Entries<'_>) -> Json {
    let method = text(reader, section, "method").map(|method| method.to_uppercase());
    let timeout = section.get("timeout").and_then(|node| {
        let time = duration::parse_monexec(reader.text(node, "timeout")?);
        time.or_else(|| reader.expected(node, "timeout", "a duration such as `20s`", ""))
    });
    let timeout = timeout.filter(|time| !time.is_zero()).map(show_duration);
    let headers = section.get("headers").map(|node| {
        let all = pairs(reader, node, "headers", "").into_iter();
        all.filter_map(|(key, value)| Some((key_text(key).to_owned(), json!(reader.text(value, "headers")?))))
            .collect::<Map<_, _>>()
    });
    json!({"url": text(reader, section, "url").map(go), "method": method, "timeout": timeout, "headers": headers})
}

/// Returns the contents of `templateFile` if it is readable, otherwise the inline `template`.
fn template(reader: &mut Reader<'_>, section: &Entries<'_>, notes: &mut Vec<Note>) -> Option<String> {
    let named = text(reader, section, "templateFile");
    let read = named.as_ref().and_then(|path| {
        let path = reader.inputs.base.map_or_else(|| Path::new(path).to_owned(), |base| base.join(path));
        String::from_utf8(reader.inputs.files?.read(&path, EMBEDDED_FILE_BYTES).ok()??).ok()
    });
    if let (Some(path), None) = (&named, &read) {
        let line = section.value_at("templateFile").line;
        notes.push(Note::new(line, format!("the template {} cannot be read and is ignored", quote(path))));
    }
    read.or_else(|| text(reader, section, "template")).filter(|text| !text.trim().is_empty())
}

fn go(source: String) -> String {
    NotificationTemplate::go(source).0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Notifications {
        Notifications::read("m.yaml", text, &Inputs::default()).expect("the file is valid")
    }

    fn parse(text: &str) -> alertfile::Alerting {
        assert!(!text.contains("SECRET"), "{text}");
        alertfile::read("alerts.yml", text).unwrap_or_else(|errors| panic!("{errors}\n{text}"))
    }

    #[test]
    fn notification_sections_become_channels_without_secrets() {
        let sections = read(
            "
services: [{label: web, command: /bin/web}]
telegram: {token: '1:SECRET', recipients: [5, -6], services: [web], template: '*{{.label}}* {{.action}}{{if .error}} {{.error}}{{end}}'}
email: {smtp: 'smtp.example.com:587', from: a@example.com, password: SECRET, to: [b@example.com], template: \"Subject: {{.label}}\\n\\nIt {{.action}}\"}
http: {url: 'http://localhost/{{.label}}', timeout: 5s, headers: {X-A: b}, services: [web, My API]}
",
        );
        let (text, notes) = sections.for_cluster("web");
        let file = parse(&text);
        assert_eq!(file.channels.keys().collect::<Vec<_>>(), ["email", "http", "telegram"]);
        let tasks: Vec<_> = file.rules.iter().map(|rule| rule.task.as_deref()).collect();
        assert_eq!((tasks, file.templates.len()), (vec![Some("my-api"), Some("web"), Some("web"), None], 2));
        let secrets: Vec<_> = notes.iter().filter_map(|note| note.needs.clone()).collect();
        assert_eq!(secrets, ["the file telegram.token", "the file email.password"]);
        assert!(file.secrets().iter().all(|secret| sections.secrets[&secret.name].contains("SECRET")));
        let (_, unused) =
            Notifications::for_supervisor(&[&read("http: {url: 'http://a'}")], str::to_owned).expect("valid");
        assert!(unused.channels.is_empty());
    }

    #[test]
    fn sections_of_several_files_are_merged() {
        let mut all =
            read(r#"telegram: {token: SECRET, recipients: [5], template: 'env "A" {{env "a"}} {{.label}}'}"#);
        let other = read("telegram: {recipients: [5, 6], services: [web]}");
        let (_, file) =
            Notifications::for_supervisor(&[&all, &other], str::to_uppercase).expect("no conflict");
        assert!(
            matches!(&file.channels["telegram"], alertfile::Channel::Telegram(it) if it.chats == ["5", "6"])
        );
        assert_eq!(file.templates["telegram"].0, r#"env "A" {{"A"}} {{.label}}"#);
        for (key, name) in [("token", "telegram.token"), ("template", "telegram.template")] {
            assert_eq!(all.merge(read(&format!("telegram: {{{key}: other}}"))), Err(name.to_owned()));
        }
    }
}
