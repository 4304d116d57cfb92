//! Rules for the HTML templates of the web UI.

use crate::workspace::{assert_none, files};

/// The first three turn off escaping. The Content Security Policy blocks the others, so they would have no effect.
const FORBIDDEN: [&str; 7] =
    ["|safe", "filtersafe", "escape(\"none\")", "style=", "<style", "<script>", "onclick="];

#[test]
fn templates_escape_all_text_and_have_no_inline_code() {
    let templates = files("server/ui/templates".as_ref(), "html");
    assert!(!templates.is_empty());
    let mut violations = Vec::new();
    for file in templates {
        for (index, line) in file.text.replace(' ', "").lines().enumerate() {
            let found = FORBIDDEN.iter().filter(|it| line.contains(**it));
            violations.extend(found.map(|it| format!("{}:{}: {it}", file.path.display(), index + 1)));
        }
    }
    assert_none(&violations, "a template must escape all text, and styles and scripts belong in `assets`");
}
