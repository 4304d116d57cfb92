//! The `build` key of a container task.

use proto::model::Build;

use super::emit::YamlWriter;
use super::keys::{Level, keys};
use super::paths;
use super::syntax::{strings, text, text_map};
use crate::yaml::{Node, Reader};

keys!(BUILD_KEYS: Level::Build => Build {
    context: text(), "The directory to build, or the URL of a Git repository (default: the job file's directory)";
    dockerfile: text().optional(), "The Dockerfile, relative to the context (default: `Dockerfile`)";
    dockerfile_inline: text().optional(), "The text of the Dockerfile";
    target: text().optional(), "The stage to build (default: the last one)";
    args: text_map("write `args: {VERSION: 3}`").omit_default(), "Values for `ARG` instructions";
    options: strings("write `options: [--ssh=default]`").omit_default(), "Further flags for `docker build`";
});

pub(super) fn build(reader: &mut Reader<'_>, node: &Node) -> Box<Build> {
    let in_dir = |context: &str| Build { context: context.to_owned(), ..Build::default() };
    let mut build = match node.as_text() {
        Some(context) => in_dir(context),
        None => BUILD_KEYS.decode_node(reader, node, "build", in_dir(".")),
    };

    if build.dockerfile.is_some() && build.dockerfile_inline.is_some() {
        reader.error(node.at, "`build` has both `dockerfile` and `dockerfile_inline`", "remove one of them");
    }
    if !Build::is_remote(&build.context) {
        build.context = paths::resolve(reader, node, "build", &build.context);
    }
    Box::new(build)
}

pub(super) fn render_build(out: &mut YamlWriter, build: &Build) {
    if *build == (Build { context: build.context.clone(), ..Build::default() }) {
        out.text("build", &build.context);
    } else {
        out.nested("build", |out| BUILD_KEYS.print(out, build, &Build::default()));
    }
}
