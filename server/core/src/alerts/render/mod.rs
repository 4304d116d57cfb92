//! Renders notifications for each kind of receiver. Rendering is deterministic, so a retry sends the same
//! text.

mod alertmanager;
mod plain;
mod slack;
mod telegram;

pub use alertmanager::alertmanager;
pub use plain::{headline, plain, title};
pub use slack::{escape as escape_slack, slack};
pub use telegram::{buttons, mask_markdown, telegram};

use std::collections::BTreeMap;

/// The output of the user's templates for one message. The caller renders them, because that takes a child process.
#[derive(Clone, Debug, Default)]
pub struct Templated {
    /// The `link` of each alert, by alert ID.
    pub links: BTreeMap<u64, String>,
    /// The text of each alert. Empty if the channel has no template or if rendering failed.
    pub texts: Vec<String>,
}

impl Templated {
    /// Returns the text of the whole message, or `None` if it is blank and the default format applies.
    fn text(&self) -> Option<String> {
        Some(self.texts.join("\n\n")).filter(|text| !text.trim().is_empty())
    }

    fn link(&self, alert: &proto::model::Alert) -> Option<String> {
        self.links.get(&alert.id).filter(|link| !link.is_empty()).cloned()
    }
}

#[cfg(test)]
mod tests;
