//! The login page. `assets/login.js` sends a pasted token, or the code in the URL's fragment.

use askama::Template;

use crate::layout::Page;

#[derive(Template)]
#[template(path = "pages/login.html")]
struct Content;

#[must_use]
pub fn page() -> Page {
    Page::new(None, "Log in", &Content).with_script("login.js")
}
