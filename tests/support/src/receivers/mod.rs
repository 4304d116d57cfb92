//! Alert receivers that record notifications for tests to inspect. This module also validates Telegram
//! messages as strictly as Telegram does.

pub mod alertmanager;
pub mod smtp;
pub mod telegram;
pub mod webhook;

use std::fmt::Debug;
use std::time::Duration;

use serde_json::Value;

use self::webhook::Fields;
use crate::wait::until;

/// How long to wait for a notification.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until a received item matches the predicate, and returns the first match.
fn wait_for<T: Clone + Debug>(
    description: &str,
    all: impl Fn() -> Vec<T>,
    predicate: impl Fn(&T) -> bool,
) -> T {
    until(NOTIFICATION_TIMEOUT, description, || {
        let all = all();
        all.iter().find(|one| predicate(one)).cloned().ok_or_else(|| format!("{all:#?}"))
    })
}

/// The content of a Telegram message.
#[derive(Clone, Default)]
struct Content {
    raw: String,
    rendered: RenderedText,
    keyboard: Value,
    buttons: Vec<(String, String)>,
}

impl Content {
    /// Returns whether both messages look the same to a reader.
    fn looks_like(&self, other: &Self) -> bool {
        (&self.rendered, &self.keyboard) == (&other.rendered, &other.keyboard)
    }

    fn parse(fields: &Fields) -> Result<Self, String> {
        let raw = fields.text("text");
        let mut rendered = RenderedText::parse(&raw, &fields.text("parse_mode"))?;
        rendered.text = rendered.text.trim().to_owned();
        match rendered.text.encode_utf16().count() {
            0 => return Err("message text is empty".to_owned()),
            1..=4096 => {}
            _ => return Err("message is too long".to_owned()),
        }
        let keyboard = fields.value("reply_markup");
        let rows = keyboard["inline_keyboard"].as_array().into_iter().flatten();
        let buttons = rows
            .flat_map(|row| row.as_array().into_iter().flatten())
            .map(button)
            .collect::<Result<_, _>>()?;
        Ok(Self { raw, rendered, keyboard, buttons })
    }
}

fn button(button: &Value) -> Result<(String, String), String> {
    let text = |name: &str| button[name].as_str().unwrap_or_default().to_owned();
    let (label, address, data) = (text("text"), text("url"), text("callback_data"));
    // Telegram rejects URLs whose host has no dot, such as `localhost`.
    let host =
        address.split("://").last().and_then(|rest| rest.split(['/', '?', '#']).next()).unwrap_or_default();
    match (address.is_empty(), data.len()) {
        _ if label.is_empty() => {
            Err("can't parse inline keyboard button: Can't find field \"text\"".to_owned())
        }
        (false, _) if host.contains('.') || address.starts_with("tg://") => Ok((label, address)),
        (false, _) => Err(format!("inline keyboard button URL '{address}' is invalid: Wrong HTTP URL")),
        (true, 0) => {
            Err("can't parse inline keyboard button: Text buttons are unallowed in the inline keyboard"
                .to_owned())
        }
        (true, 1..=64) => Ok((label, data)),
        (true, _) => Err("BUTTON_DATA_INVALID".to_owned()),
    }
}

/// The visible text of a message and its formatting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RenderedText {
    text: String,
    /// The start offset, end offset and kind of each formatted span.
    entities: Vec<(usize, usize, String)>,
}

/// A formatted span that is not closed yet: its kind, its start in the rendered text, and its offset in the
/// source.
type OpenEntity = (String, usize, usize);

impl RenderedText {
    /// Parses text in one of Telegram's parse modes.
    fn parse(raw: &str, mode: &str) -> Result<Self, String> {
        let read = match mode.to_ascii_lowercase().as_str() {
            "" | "none" => return Ok(Self { text: raw.to_owned(), entities: Vec::new() }),
            "html" => html(raw),
            "markdown" => legacy_markdown(raw),
            "markdownv2" => markdown_v2(raw),
            _ => return Err("unsupported parse_mode".to_owned()),
        };
        read.map_err(|error| format!("can't parse entities: {error}"))
    }

    fn close_entity(&mut self, (kind, from, _): OpenEntity) {
        if from < self.text.len() {
            self.entities.push((from, self.text.len(), kind));
        }
    }
}

const TAGS: &[&str] = &[
    "a",
    "b",
    "strong",
    "i",
    "em",
    "u",
    "ins",
    "s",
    "strike",
    "del",
    "code",
    "pre",
    "blockquote",
    "span",
    "tg-spoiler",
    "tg-emoji",
];

fn html(raw: &str) -> Result<RenderedText, String> {
    let (mut rendered, mut open) = (RenderedText::default(), Vec::<OpenEntity>::new());
    let mut rest = raw;
    while let Some(at) = rest.find(['<', '&']) {
        rendered.text.push_str(&rest[..at]);
        rest = &rest[at..];
        let offset = raw.len() - rest.len();
        if rest.starts_with('&') {
            // Telegram displays a bare `&`, but its documentation forbids it. Reject it, because it indicates
            // missing escaping.
            let (name, after) = rest[1..].split_once(';').unwrap_or_default();
            let character = entity(name).ok_or_else(|| format!("Unescaped \"&\" at byte offset {offset}"))?;
            rendered.text.push(character);
            rest = after;
            continue;
        }
        let mut quoted = false;
        let end = rest.find(|character| {
            quoted ^= character == '"';
            character == '>' && !quoted
        });
        let end = end.ok_or_else(|| format!("Unclosed start tag at byte offset {offset}"))?;
        let tag = rest[1..end].trim_end();
        rest = &rest[end + 1..];
        if let Some(name) = tag.strip_prefix('/') {
            let last = open.pop().ok_or_else(|| format!("Unexpected end tag at byte offset {offset}"))?;
            let expected = last.0.split(' ').next().unwrap_or_default();
            if !name.eq_ignore_ascii_case(expected) {
                return Err(format!(
                    "Unmatched end tag at byte offset {offset}, expected \"</{expected}>\", found \"</{name}>\""
                ));
            }
            rendered.close_entity(last);
        } else {
            let (name, attributes) = tag.split_once(char::is_whitespace).unwrap_or((tag, ""));
            let name = name.to_ascii_lowercase();
            if !TAGS.contains(&name.as_str()) {
                return Err(format!("Unsupported start tag \"{name}\" at byte offset {offset}"));
            }
            check_attributes(&name, attributes)
                .map_err(|error| format!("{error} at byte offset {offset}"))?;
            open.push((format!("{name} {attributes}"), rendered.text.len(), offset));
        }
    }
    rendered.text.push_str(rest);
    match open.pop() {
        Some((tag, ..)) => {
            let name = tag.split(' ').next().unwrap_or_default();
            Err(format!("Can't find end tag corresponding to start tag \"{name}\""))
        }
        None => Ok(rendered),
    }
}

/// Validates a tag's attributes. This catches unescaped quotes, because the text after one is not a valid
/// attribute.
fn check_attributes(tag: &str, mut rest: &str) -> Result<(), String> {
    if tag == "span" && rest != "class=\"tg-spoiler\"" {
        return Err("Tag \"span\" must have class \"tg-spoiler\"".to_owned());
    }
    while !rest.is_empty() && (tag, rest) != ("blockquote", "expandable") {
        let value = rest.split_once("=\"").filter(|(name, _)| !name.contains(['"', ' ']));
        let value = value.and_then(|(_, value)| value.split_once('"'));
        let (_, after) = value.ok_or_else(|| {
            format!("Expected equal sign in declaration of an attribute of the tag \"{tag}\"")
        })?;
        rest = after.trim_start();
    }
    Ok(())
}

/// Decodes `&name;`. Telegram supports four named entities and numeric references.
fn entity(name: &str) -> Option<char> {
    let number = match name {
        "lt" => return Some('<'),
        "gt" => return Some('>'),
        "amp" => return Some('&'),
        "quot" => return Some('"'),
        _ => name.strip_prefix('#')?,
    };
    let code = number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
    char::from_u32(code.ok()?)
}

/// Parses Telegram's legacy Markdown, which supports neither nested entities nor escapes inside an entity.
fn legacy_markdown(raw: &str) -> Result<RenderedText, String> {
    let mut rendered = RenderedText::default();
    let mut rest = raw;
    while let Some(first) = rest.chars().next() {
        if let Some(escaped) = after_backslash(rest).filter(|next| "_*`[".contains(*next)) {
            rendered.text.push(escaped);
            rest = &rest[2..];
            continue;
        }
        if !"_*`[".contains(first) {
            rendered.text.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        let offset = raw.len() - rest.len();
        let mark = if rest.starts_with("```") { "```" } else { &rest[..1] };
        rest = &rest[mark.len()..];
        if mark == "```" {
            rest = &rest[language_len(rest)..];
        }
        let inside = rest.split_once(if mark == "[" { "]" } else { mark });
        let (inside, after) =
            inside.ok_or_else(|| format!("Can't find end of the entity starting at byte offset {offset}"))?;
        let from = rendered.text.len();
        rendered.text.push_str(inside);
        rest = after;
        let mut kind = mark.to_owned();
        if let (Some(link), "[") = (rest.strip_prefix('('), mark) {
            let (address, after) = link.split_once(')').unwrap_or((link, ""));
            kind.push_str(address);
            rest = after;
        }
        rendered.close_entity((kind, from, offset));
    }
    Ok(rendered)
}

fn after_backslash(rest: &str) -> Option<char> {
    rest.strip_prefix('\\')?.chars().next()
}

/// Returns the length of the language name and the newline that may follow the opening of a code block.
fn language_len(rest: &str) -> usize {
    let word = rest.find(|next: char| next.is_whitespace() || next == '`').unwrap_or(0);
    let word = if rest[word..].starts_with('`') { 0 } else { word };
    word + usize::from(rest[word..].starts_with('\n'))
}

/// Parses MarkdownV2. Longer markers are matched before their prefixes.
fn markdown_v2(raw: &str) -> Result<RenderedText, String> {
    let (mut rendered, mut open) = (RenderedText::default(), Vec::<OpenEntity>::new());
    let mut at = 0;
    while let Some(first) = raw[at..].chars().next() {
        let rest = &raw[at..];
        let innermost = open.last().map_or("", |(kind, ..)| kind.as_str());
        if let Some(escaped @ '\u{1}'..='~') = after_backslash(rest) {
            rendered.text.push(escaped);
            at += 2;
        } else if closes_entity(innermost, rest) {
            let mut last = open.pop().unwrap_or_default();
            at += if last.0.ends_with('[') { 1 } else { last.0.len() };
            if last.0.ends_with('[') && raw[at..].starts_with('(') {
                let length = link_url_len(&raw[at..])
                    .ok_or_else(|| format!("Can't find end of a URL at byte offset {}", at + 1))?;
                last.0.push_str(&raw[at..at + length]);
                at += length;
            }
            rendered.close_entity(last);
        } else if innermost.starts_with('`') && first != '`' {
            rendered.text.push(first);
            at += first.len_utf8();
        } else if first == '>' && (at == 0 || raw[..at].ends_with('\n')) {
            at += 1;
        } else if let Some(mark) =
            ["```", "`", "__", "_", "*", "~", "||", "![", "["].iter().find(|mark| rest.starts_with(**mark))
        {
            open.push(((*mark).to_owned(), rendered.text.len(), at));
            at += mark.len();
            at += if *mark == "```" { language_len(&raw[at..]) } else { 0 };
        } else if "_*[]()~`>#+-=|{}.!".contains(first) {
            return Err(format!(
                "Character '{first}' is reserved and must be escaped with the preceding '\\'"
            ));
        } else {
            rendered.text.push(first);
            at += first.len_utf8();
        }
    }
    let left =
        open.pop().map(|(kind, _, offset)| format!("Can't find end of {kind} at byte offset {offset}"));
    left.map_or(Ok(rendered), Err)
}

/// Returns whether the innermost open entity ends at the start of `rest`. `__` never closes `_`.
fn closes_entity(innermost: &str, rest: &str) -> bool {
    match innermost {
        "" => false,
        "[" | "![" => rest.starts_with(']'),
        "_" => rest.starts_with('_') && !rest.starts_with("__"),
        _ => rest.starts_with(innermost),
    }
}

/// Returns the length of a link's URL, including the parentheses.
fn link_url_len(rest: &str) -> Option<usize> {
    let mut is_escaped = false;
    let end = rest.find(|character| {
        let is_end = character == ')' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_end
    });
    end.map(|end| end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(mode: &str, raw: &str) -> Result<String, String> {
        RenderedText::parse(raw, mode).map(|rendered| rendered.text)
    }

    fn assert_renders(mode: &str, all: &[(&str, &str)]) {
        for (raw, expected) in all {
            assert_eq!(text(mode, raw).as_deref(), Ok(*expected), "{mode}: {raw}");
        }
    }

    fn assert_rejects(mode: &str, all: &[(&str, &str)]) {
        for (raw, expected) in all {
            let error = text(mode, raw).expect_err(raw);
            assert!(
                error.starts_with("can't parse entities: ") && error.contains(expected),
                "{raw}: {error}"
            );
        }
    }

    #[test]
    fn html_is_parsed_like_telegram() {
        assert_renders(
            "HTML",
            &[
                ("a &lt;b&gt; &amp;amp; &quot;c&#34; &#x1F600; d > e", "a <b> &amp; \"c\" 😀 d > e"),
                (
                    "<b>x <i>y</i></b> <a href=\"https://a.b/?c=>&d\">z</a>\n<pre><code class=\"language-sh\">w</code></pre>",
                    "x y z\nw",
                ),
                ("<blockquote expandable>q</blockquote><span class=\"tg-spoiler\">s</span>", "qs"),
            ],
        );
        assert_rejects(
            "html",
            &[
                ("a < b", "Unclosed start tag at byte offset 2"),
                ("é <node> is gone", "Unsupported start tag \"node\" at byte offset 3"),
                ("a & b", "Unescaped \"&\" at byte offset 2"),
                ("a &nbsp; b", "Unescaped"),
                ("<b>a", "Can't find end tag corresponding to start tag \"b\""),
                ("<b>a</i>", "expected \"</b>\", found \"</i>\""),
                ("a</b>", "Unexpected end tag"),
                ("a<br>b", "Unsupported start tag \"br\""),
                ("<a href=\"x\"y\">z</a>", "Unclosed start tag"),
                ("<a href=x>z</a>", "attribute"),
                ("<span class=\"x\">z</span>", "tg-spoiler"),
            ],
        );
    }

    #[test]
    fn markdown_v2_has_reserved_characters() {
        assert_renders(
            "MarkdownV2",
            &[
                ("*bold _italic_ ~gone~* __under__ ||hidden||", "bold italic gone under hidden"),
                (r"web\-1 is down\. \\o/", r"web-1 is down. \o/"),
                ("`a-b.c!` ```sh\nx = (1)\n```", "a-b.c! x = (1)\n"),
                (r"[job](https://a.b/c-d?e=(f\))g", "jobg"),
                (">quoted\n>more\nnot", "quoted\nmore\nnot"),
                ("_a __b___", "a b"),
            ],
        );
        let reserved = "Character '";
        assert_rejects(
            "MarkdownV2",
            &[
                ("web-1", "Character '-' is reserved and must be escaped with the preceding '\\'"),
                ("down.", reserved),
                ("a|b", reserved),
                ("wow!", reserved),
                ("a > b", reserved),
                ("(a)", reserved),
                ("a]", reserved),
                ("my_job", "Can't find end of _ at byte offset 2"),
                ("[a](b", "Can't find end of a URL"),
                ("`a", "Can't find end"),
            ],
        );
    }

    #[test]
    fn legacy_markdown_requires_closing_markers_and_strips_brackets() {
        assert_renders(
            "Markdown",
            &[
                (r"*web-1* is down. a\_b \* (c) [d](https://e_f) `g_h`", "web-1 is down. a_b * (c) d g_h"),
                ("[firing] x", "firing x"),
                (r"*a\_b*", r"a\_b"),
                ("```\na\n```", "a\n"),
                ("é\\", "é\\"),
            ],
        );
        assert_rejects(
            "Markdown",
            &[
                ("é my_job", "Can't find end of the entity starting at byte offset 5"),
                ("[a", "end"),
                ("2 * 3", "end"),
            ],
        );
    }

    #[test]
    fn formatting_affects_equality() {
        let render = |mode, raw| RenderedText::parse(raw, mode).expect("valid markup");
        assert_eq!(render("MarkdownV2", r"a\-b"), render("", "a-b"));
        assert_ne!(render("html", "<b>a</b>"), render("", "a"));
        assert!(text("bbcode", "a").is_err());
    }
}
