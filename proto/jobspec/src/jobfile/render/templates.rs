//! Templates, in full or as briefly as they can be said.

use std::time::Duration;

use proto::model::{OnChange, TaskFile, Template};
use proto::units::show_duration;

use super::super::emit::Lines;
use super::super::{signal, variables};
use super::task::open_list;

/// Writes `templates` of a task.
pub(super) fn explain(lines: &mut Lines, templates: &[Template]) {
    open_list(lines, "templates", templates.is_empty());
    for template in templates {
        lines.first_text(10, "to", &template.to);
        if lines.wants(template.mode != TaskFile::DEFAULT_MODE) {
            lines.yaml(12, "mode", &format!("0{:03o}", template.mode));
        }
        lines.text(12, "content", &variables::escaped(&template.source));
        on_change(lines, &template.on_change);
        if lines.wants(template.quiet != Template::DEFAULT_QUIET) {
            lines.yaml(12, "quiet", &show_duration(template.quiet));
        }
        if lines.wants(template.splay != Duration::ZERO) {
            lines.yaml(12, "splay", &show_duration(template.splay));
        }
    }
}

fn on_change(lines: &mut Lines, on_change: &OnChange) {
    match on_change {
        OnChange::Restart if !lines.wants(false) => {}
        OnChange::Restart => lines.yaml(12, "on_change", "restart"),
        OnChange::Nothing => lines.yaml(12, "on_change", "none"),
        OnChange::Signal(number) => {
            lines.yaml(12, "on_change", &format!("{{signal: {}}}", signal::show(*number)));
        }
        OnChange::Reload(words) => {
            lines.open(12, "on_change");
            super::task::list(lines, 14, "reload", words);
        }
    }
}
