//! Go templates, with the common functions of Sprig, the library that monexec offers.
//!
//! The engine has no hook for its output, and a function such as `upper` or `trunc` would damage an escaped value.
//! The characters to escape are therefore masked, by shifting them into a private use area, until the rendering ends.

use std::cell::RefCell;
use std::collections::HashMap;

use base64::Engine as _;
use gtmpl::error::ParseError;
use gtmpl::{Context, Func, FuncError, Template, Value};
use jiff::tz::TimeZone;

use super::{Escapes, NotificationContext, escape};

const MASK_START: u32 = 0xF_0000;

thread_local! {
    /// The escapes of the current rendering. The engine's functions cannot capture them.
    static ESCAPES: RefCell<Escapes> = RefCell::default();
}

type Output = Result<Value, FuncError>;

const FUNCTIONS: &[(&str, Func)] = &[
    ("upper", |args| string(args, |[text]| text.to_uppercase())),
    ("lower", |args| string(args, |[text]| text.to_lowercase())),
    ("title", |args| string(args, |[text]| title(text))),
    ("trim", |args| string(args, |[text]| text.trim().to_owned())),
    ("trimAll", |args| string(args, |[set, text]| text.trim_matches(|c| set.contains(c)).to_owned())),
    ("trimPrefix", |args| string(args, |[part, text]| text.strip_prefix(part).unwrap_or(text).to_owned())),
    ("trimSuffix", |args| string(args, |[part, text]| text.strip_suffix(part).unwrap_or(text).to_owned())),
    ("replace", |args| string(args, |[old, new, text]| text.replace(old, new))),
    ("trunc", |args| string(args, |[length, text]| trunc(length, text))),
    ("toString", |args| string(args, |[text]| text.to_owned())),
    ("b64enc", |args| string(args, |[text]| base64::engine::general_purpose::STANDARD.encode(text))),
    ("contains", |args| call(args, |[part, text]| Ok(text.contains(part).into()))),
    ("hasPrefix", |args| call(args, |[part, text]| Ok(text.starts_with(part).into()))),
    ("hasSuffix", |args| call(args, |[part, text]| Ok(text.ends_with(part).into()))),
    ("default", |args| {
        Ok(args.iter().rfind(|it| !is_empty(it)).or(args.first()).cloned().unwrap_or(Value::Nil))
    }),
    ("coalesce", |args| Ok(args.iter().find(|it| !is_empty(it)).cloned().unwrap_or_else(|| "".into()))),
    ("empty", |args| Ok(args.iter().all(is_empty).into())),
    ("ternary", |args| exactly(args).map(|[yes, no, test]| if is_empty(test) { no } else { yes }.clone())),
    // These keep their input masked, so that a webhook's body is escaped only once.
    ("quote", |args| exactly(args).map(|[value]| json(&value.to_string().into()).to_string().into())),
    ("squote", |args| exactly(args).map(|[value]| format!("'{value}'").into())),
    ("toJson", |args| exactly(args).map(|[value]| json(value).to_string().into())),
    ("toPrettyJson", |args| exactly(args).map(|[value]| format!("{:#}", json(value)).into())),
    ("dict", |args| {
        let (pairs, _) = args.as_chunks();
        let entries = pairs.iter().map(|[key, value]| (key.to_string(), value.clone()));
        Ok(Value::Map(entries.collect()))
    }),
    ("now", |_| Ok(mask(&proto::time::now().to_string()).into())),
    ("date", |args| call(args, |[layout, time]| date(layout, time, "UTC"))),
    ("dateInZone", |args| call(args, |[layout, time, zone]| date(layout, time, zone))),
    ("unixEpoch", |args| string(args, |[time]| timestamp(time).as_second().to_string())),
    // The engine's own versions of these two would encode the masked characters.
    ("urlquery", |args| call(args, |[text]| Ok(text.bytes().map(query_byte).collect::<String>().into()))),
    ("printf", |args| {
        let format = args.iter().take(1).map(|format| format.to_string().replace("%q", "\"%s\"").into());
        gtmpl::funcs::printf(&format.chain(args.iter().skip(1).cloned()).collect::<Vec<Value>>())
    }),
];

/// The elements of Go's reference time, each with its `strftime` equivalent. The first match applies.
#[rustfmt::skip]
const LAYOUT: &[(&str, &str)] = &[
    ("January", "%B"), ("Jan", "%b"), ("Monday", "%A"), ("Mon", "%a"), ("MST", "%Z"), ("2006", "%Y"),
    ("Z07:00", "%:z"), ("-07:00", "%:z"), ("Z0700", "%z"), ("-0700", "%z"), (".000", ".%3f"), ("01", "%m"),
    ("02", "%d"), ("_2", "%e"), ("03", "%I"), ("04", "%M"), ("05", "%S"), ("06", "%y"), ("15", "%H"), ("1", "%-m"),
    ("2", "%-d"), ("3", "%-I"), ("4", "%-M"), ("5", "%-S"), ("PM", "%p"), ("pm", "%P"), ("%", "%%"),
];

pub(super) fn render(
    source: &str,
    context: &NotificationContext,
    escapes: &Escapes,
) -> Result<String, String> {
    ESCAPES.set(escapes.clone());
    let mut template = Template::default();
    template.add_funcs(FUNCTIONS);
    template.parse(source).map_err(parse_error)?;
    let values: HashMap<String, Value> =
        context.iter().map(|(name, text)| ((*name).to_owned(), mask(text).into())).collect();
    let text = template.render(&Context::from(values)).map_err(|error| error.to_string())?;
    let finish = |c: char| unmasked(c).map_or_else(|| c.to_string(), |c| escape(escapes, &c.to_string()));
    Ok(text.chars().map(finish).collect())
}

/// Omits the engine's line number, which is often too high.
fn parse_error(error: ParseError) -> String {
    let ParseError::WithContext(_, message) = error else { return error.to_string() };
    match message.strip_prefix("function ").and_then(|rest| rest.strip_suffix(" not defined")) {
        Some("env") => {
            "`env` works only under `minijob supervise`, as `env \"NAME\"`; replace it with its value".into()
        }
        Some(name) => {
            let names: Vec<&str> = FUNCTIONS.iter().map(|(name, _)| *name).collect();
            format!("the function `{name}` is not supported; available: {}", names.join(", "))
        }
        None => message,
    }
}

fn mask(text: &str) -> String {
    ESCAPES.with_borrow(|escapes| {
        let is_escaped = |c: char| escapes.get(c as usize).is_some_and(|escaped| !escaped.chars().eq([c]));
        let masked = |c: char| char::from_u32(MASK_START + u32::from(c)).filter(|_| is_escaped(c));
        text.chars().map(|c| masked(c).unwrap_or(c)).collect()
    })
}

fn unmasked(c: char) -> Option<char> {
    u32::from(c).checked_sub(MASK_START).and_then(char::from_u32).filter(char::is_ascii)
}

fn exactly<const N: usize>(args: &[Value]) -> Result<&[Value; N], FuncError> {
    args.try_into()
        .map_err(|_| FuncError::Generic(format!("a function needs {N} arguments, but got {}", args.len())))
}

/// Calls `function` with the unmasked text of the arguments.
fn call<const N: usize>(args: &[Value], function: impl Fn([&str; N]) -> Output) -> Output {
    let unmask =
        |value: &Value| value.to_string().chars().map(|c| unmasked(c).unwrap_or(c)).collect::<String>();
    function(exactly::<N>(args)?.each_ref().map(unmask).each_ref().map(String::as_str))
}

/// Like [`call`], and masks the result.
fn string<const N: usize>(args: &[Value], function: impl Fn([&str; N]) -> String) -> Output {
    call(args, |texts| Ok(mask(&function(texts)).into()))
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::String(text) => text.is_empty(),
        Value::Number(number) => number.to_string() == "0",
        other => matches!(other, Value::Nil | Value::NoValue | Value::Bool(false)),
    }
}

fn title(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_');
    words
        .flat_map(|word| word.chars().take(1).flat_map(char::to_uppercase).chain(word.chars().skip(1)))
        .collect()
}

/// Keeps the first `length` characters, or the last ones if it is negative.
fn trunc(length: &str, text: &str) -> String {
    let length: isize = length.parse().unwrap_or(isize::MAX);
    let skipped = if length < 0 { text.chars().count().saturating_add_signed(length) } else { 0 };
    text.chars().skip(skipped).take(length.unsigned_abs()).collect()
}

fn query_byte(byte: u8) -> String {
    match byte {
        b' ' => "+".to_owned(),
        _ if byte.is_ascii_alphanumeric() || b"-.~".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    }
}

fn json(value: &Value) -> serde_json::Value {
    match value {
        Value::String(text) => text.as_str().into(),
        Value::Map(map) | Value::Object(map) => {
            let sorted: std::collections::BTreeMap<_, _> = map.iter().collect();
            sorted.into_iter().map(|(key, value)| (key.as_str(), json(value))).collect()
        }
        other => other.to_string().parse().unwrap_or_default(),
    }
}

/// As in Sprig, a value that is not a time means now.
fn timestamp(text: &str) -> jiff::Timestamp {
    text.parse().or_else(|_| proto::time::now().to_string().parse()).unwrap_or_default()
}

fn date(mut layout: &str, time: &str, zone: &str) -> Output {
    let mut format = String::new();
    while let Some(first) = layout.chars().next() {
        let (plain, _) = layout.split_at(first.len_utf8());
        let (from, to) =
            LAYOUT.iter().copied().find(|(from, _)| layout.starts_with(from)).unwrap_or((plain, plain));
        format.push_str(to);
        layout = &layout[from.len()..];
    }
    let zoned = TimeZone::get(zone).map(|zone| timestamp(time).to_zoned_datetime(zone));
    let text = zoned.and_then(|time| jiff::fmt::strtime::format(&format, &time));
    text.map(|text| mask(&text).into()).map_err(|error| FuncError::Generic(error.to_string()))
}
