//! Who is told of alerts: receivers that tests can ask what they got. And what a message to Telegram may say, as strict as Telegram reads it.

pub mod alertmanager;
pub mod smtp;
pub mod telegram;
pub mod webhook;

use std::fmt::Debug;
use std::time::Duration;

use serde_json::Value;

use self::webhook::Fields;
use crate::wait::until;

/// Until a receiver must have been told.
const TOLD_WITHIN: Duration = Duration::from_secs(60);

/// Waits until there is such a thing among all that came, and returns the first.
fn wait_for<T: Clone + Debug>(what: &str, all: impl Fn() -> Vec<T>, found: impl Fn(&T) -> bool) -> T {
    until(TOLD_WITHIN, what, || {
        let all = all();
        all.iter().find(|one| found(one)).cloned().ok_or_else(|| format!("{all:#?}"))
    })
}

/// What a message to Telegram says.
#[derive(Clone, Default)]
struct Content {
    raw: String,
    shown: Shown,
    keyboard: Value,
    buttons: Vec<(String, String)>,
}

impl Content {
    /// Returns whether readers see no difference.
    fn looks_like(&self, other: &Self) -> bool {
        (&self.shown, &self.keyboard) == (&other.shown, &other.keyboard)
    }

    fn read(fields: &Fields) -> Result<Self, String> {
        let raw = fields.text("text");
        let mut shown = Shown::read(&raw, &fields.text("parse_mode"))?;
        shown.text = shown.text.trim().to_owned();
        match shown.text.encode_utf16().count() {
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
        Ok(Self { raw, shown, keyboard, buttons })
    }
}

fn button(button: &Value) -> Result<(String, String), String> {
    let text = |name: &str| button[name].as_str().unwrap_or_default().to_owned();
    let (label, address, data) = (text("text"), text("url"), text("callback_data"));
    // So it is: no address without a dot, such as that of `localhost`.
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

/// A text as readers see it, and how parts of it look.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Shown {
    text: String,
    /// Where each begins and ends, and what it is.
    looks: Vec<(usize, usize, String)>,
}

/// What has begun to look different and has not ended: what it is, where that begins in the text shown, and where it was written.
type Open = (String, usize, usize);

impl Shown {
    /// Reads a text in one of the modes of Telegram.
    fn read(raw: &str, mode: &str) -> Result<Self, String> {
        let read = match mode.to_ascii_lowercase().as_str() {
            "" | "none" => return Ok(Self { text: raw.to_owned(), looks: Vec::new() }),
            "html" => html(raw),
            "markdown" => old_markdown(raw),
            "markdownv2" => markdown(raw),
            _ => return Err("unsupported parse_mode".to_owned()),
        };
        read.map_err(|fault| format!("can't parse entities: {fault}"))
    }

    fn end(&mut self, (what, from, _): Open) {
        if from < self.text.len() {
            self.looks.push((from, self.text.len(), what));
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

fn html(raw: &str) -> Result<Shown, String> {
    let (mut shown, mut open) = (Shown::default(), Vec::<Open>::new());
    let mut rest = raw;
    while let Some(at) = rest.find(['<', '&']) {
        shown.text.push_str(&rest[..at]);
        rest = &rest[at..];
        let offset = raw.len() - rest.len();
        if rest.starts_with('&') {
            // Telegram itself shows an `&` that begins nothing. Its documentation forbids it, and so it is a text that nobody escaped.
            let (name, after) = rest[1..].split_once(';').unwrap_or_default();
            let character = entity(name).ok_or_else(|| format!("Unescaped \"&\" at byte offset {offset}"))?;
            shown.text.push(character);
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
            shown.end(last);
        } else {
            let (name, attributes) = tag.split_once(char::is_whitespace).unwrap_or((tag, ""));
            let name = name.to_ascii_lowercase();
            if !TAGS.contains(&name.as_str()) {
                return Err(format!("Unsupported start tag \"{name}\" at byte offset {offset}"));
            }
            check_attributes(&name, attributes)
                .map_err(|fault| format!("{fault} at byte offset {offset}"))?;
            open.push((format!("{name} {attributes}"), shown.text.len(), offset));
        }
    }
    shown.text.push_str(rest);
    match open.pop() {
        Some((tag, ..)) => {
            let name = tag.split(' ').next().unwrap_or_default();
            Err(format!("Can't find end tag corresponding to start tag \"{name}\""))
        }
        None => Ok(shown),
    }
}

/// A quote that nobody escaped shows itself here: what follows it is no attribute.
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

/// Returns the character of `&name;`: there are four names, and numbers.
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

/// The first Markdown of Telegram: nothing lies in anything else, and inside of what looks different nothing is escaped.
fn old_markdown(raw: &str) -> Result<Shown, String> {
    let mut shown = Shown::default();
    let mut rest = raw;
    while let Some(first) = rest.chars().next() {
        if let Some(escaped) = after_backslash(rest).filter(|next| "_*`[".contains(*next)) {
            shown.text.push(escaped);
            rest = &rest[2..];
            continue;
        }
        if !"_*`[".contains(first) {
            shown.text.push(first);
            rest = &rest[first.len_utf8()..];
            continue;
        }
        let offset = raw.len() - rest.len();
        let mark = if rest.starts_with("```") { "```" } else { &rest[..1] };
        rest = &rest[mark.len()..];
        if mark == "```" {
            rest = &rest[language(rest)..];
        }
        let inside = rest.split_once(if mark == "[" { "]" } else { mark });
        let (inside, after) =
            inside.ok_or_else(|| format!("Can't find end of the entity starting at byte offset {offset}"))?;
        let from = shown.text.len();
        shown.text.push_str(inside);
        rest = after;
        let mut what = mark.to_owned();
        if let (Some(link), "[") = (rest.strip_prefix('('), mark) {
            let (address, after) = link.split_once(')').unwrap_or((link, ""));
            what.push_str(address);
            rest = after;
        }
        shown.end((what, from, offset));
    }
    Ok(shown)
}

fn after_backslash(rest: &str) -> Option<char> {
    rest.strip_prefix('\\')?.chars().next()
}

/// Returns how much stands between three backticks and the text: the name of a language, and a new line.
fn language(rest: &str) -> usize {
    let word = rest.find(|next: char| next.is_whitespace() || next == '`').unwrap_or(0);
    let word = if rest[word..].starts_with('`') { 0 } else { word };
    word + usize::from(rest[word..].starts_with('\n'))
}

/// MarkdownV2. The longest marks stand first.
fn markdown(raw: &str) -> Result<Shown, String> {
    let (mut shown, mut open) = (Shown::default(), Vec::<Open>::new());
    let mut at = 0;
    while let Some(first) = raw[at..].chars().next() {
        let rest = &raw[at..];
        let inmost = open.last().map_or("", |(what, ..)| what.as_str());
        if let Some(escaped @ '\u{1}'..='~') = after_backslash(rest) {
            shown.text.push(escaped);
            at += 2;
        } else if ends(inmost, rest) {
            let mut last = open.pop().unwrap_or_default();
            at += if last.0.ends_with('[') { 1 } else { last.0.len() };
            if last.0.ends_with('[') && raw[at..].starts_with('(') {
                let length = address(&raw[at..])
                    .ok_or_else(|| format!("Can't find end of a URL at byte offset {}", at + 1))?;
                last.0.push_str(&raw[at..at + length]);
                at += length;
            }
            shown.end(last);
        } else if inmost.starts_with('`') && first != '`' {
            shown.text.push(first);
            at += first.len_utf8();
        } else if first == '>' && (at == 0 || raw[..at].ends_with('\n')) {
            at += 1;
        } else if let Some(mark) =
            ["```", "`", "__", "_", "*", "~", "||", "![", "["].iter().find(|mark| rest.starts_with(**mark))
        {
            open.push(((*mark).to_owned(), shown.text.len(), at));
            at += mark.len();
            at += if *mark == "```" { language(&raw[at..]) } else { 0 };
        } else if "_*[]()~`>#+-=|{}.!".contains(first) {
            return Err(format!(
                "Character '{first}' is reserved and must be escaped with the preceding '\\'"
            ));
        } else {
            shown.text.push(first);
            at += first.len_utf8();
        }
    }
    let left =
        open.pop().map(|(what, _, offset)| format!("Can't find end of {what} at byte offset {offset}"));
    left.map_or(Ok(shown), Err)
}

/// Returns whether what is open ends here. Two underscores are never the end of one.
fn ends(inmost: &str, rest: &str) -> bool {
    match inmost {
        "" => false,
        "[" | "![" => rest.starts_with(']'),
        "_" => rest.starts_with('_') && !rest.starts_with("__"),
        _ => rest.starts_with(inmost),
    }
}

/// Returns how long the address of a link is, with its parentheses.
fn address(rest: &str) -> Option<usize> {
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
        Shown::read(raw, mode).map(|shown| shown.text)
    }

    fn shows(mode: &str, all: &[(&str, &str)]) {
        for (raw, expected) in all {
            assert_eq!(text(mode, raw).as_deref(), Ok(*expected), "{mode}: {raw}");
        }
    }

    fn refuses(mode: &str, all: &[(&str, &str)]) {
        for (raw, expected) in all {
            let fault = text(mode, raw).expect_err(raw);
            assert!(
                fault.starts_with("can't parse entities: ") && fault.contains(expected),
                "{raw}: {fault}"
            );
        }
    }

    #[test]
    fn html_is_read_as_telegram_does() {
        shows(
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
        refuses(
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
        shows(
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
        refuses(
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
    fn old_markdown_wants_an_end_and_takes_brackets_away() {
        shows(
            "Markdown",
            &[
                (r"*web-1* is down. a\_b \* (c) [d](https://e_f) `g_h`", "web-1 is down. a_b * (c) d g_h"),
                ("[firing] x", "firing x"),
                (r"*a\_b*", r"a\_b"),
                ("```\na\n```", "a\n"),
                ("é\\", "é\\"),
            ],
        );
        refuses(
            "Markdown",
            &[
                ("é my_job", "Can't find end of the entity starting at byte offset 5"),
                ("[a", "end"),
                ("2 * 3", "end"),
            ],
        );
    }

    #[test]
    fn equal_texts_may_look_different() {
        let look = |mode, raw| Shown::read(raw, mode).expect("it is right");
        assert_eq!(look("MarkdownV2", r"a\-b"), look("", "a-b"));
        assert_ne!(look("html", "<b>a</b>"), look("", "a"));
        assert!(text("bbcode", "a").is_err());
    }
}
