//! Finds the architecture of an image's programs.
//!
//! The configuration does not prove it: Docker writes the requested platform there, whatever the build has copied.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use proto::images::Digest;

use crate::saved::SavedImage;

/// The bytes of an ELF header up to the end of `e_machine`.
const HEADER_BYTES: usize = 20;
const EXECUTABLE: u32 = 0o111;
/// Each link costs another pass over the layers.
const MAX_LINKS: usize = 3;

/// An executable file or a link.
struct Program {
    path: PathBuf,
    /// `None` unless it is a known kind of binary.
    architecture: Option<&'static str>,
    /// The absolute target of a symbolic link.
    target: Option<PathBuf>,
}

impl SavedImage {
    /// Returns the architecture that the image needs instead of `expected`. The program that it starts decides.
    /// If that is a script, the lowest layer with binaries decides.
    ///
    /// # Errors
    /// If a layer cannot be read.
    pub fn foreign_architecture(&self, expected: &str) -> io::Result<Option<&'static str>> {
        if let Some(found) = self.architecture_of_command()? {
            return Ok((found != expected).then_some(found));
        }

        for layer in self.config.layers() {
            let mut foreign = None;
            let native = self.find_program(layer, |program| {
                foreign = foreign.or(program.architecture);
                program.architecture == Some(expected)
            })?;

            if native.is_some() {
                return Ok(None);
            }
            if foreign.is_some() {
                return Ok(foreign);
            }
        }
        Ok(None)
    }

    fn architecture_of_command(&self) -> io::Result<Option<&'static str>> {
        let mut paths = self.config.command_paths();
        for _ in 0..=MAX_LINKS {
            match self.topmost_program(&paths)? {
                Some(Program { target: Some(target), .. }) => paths = vec![target],
                found => return Ok(found.and_then(|program| program.architecture)),
            }
        }
        Ok(None)
    }

    fn topmost_program(&self, paths: &[PathBuf]) -> io::Result<Option<Program>> {
        if paths.is_empty() {
            return Ok(None);
        }

        for layer in self.config.layers().iter().rev() {
            if let Some(found) = self.find_program(layer, |program| paths.contains(&program.path))? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn find_program(
        &self,
        layer: &Digest,
        mut is_wanted: impl FnMut(&Program) -> bool,
    ) -> io::Result<Option<Program>> {
        for entry in tar::Archive::new(self.uncompressed(layer)?).entries()? {
            let entry = entry?;
            if entry.header().mode()? & EXECUTABLE == 0 {
                continue;
            }

            let path = Path::new("/").join(entry.path()?);
            let target = entry.link_name()?.filter(|_| entry.header().entry_type().is_symlink());
            let target = target.map(|target| resolve_link(&path, &target));

            let program = Program { path, target, architecture: architecture_of(entry) };
            if is_wanted(&program) {
                return Ok(Some(program));
            }
        }
        Ok(None)
    }
}

fn resolve_link(link: &Path, target: &Path) -> PathBuf {
    let mut resolved = link.parent().unwrap_or(link).to_owned();
    for component in target.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    resolved
}

/// Knows only the systems for which minijob is released. The numbers are from `elf.h` and `mach-o/loader.h`.
fn architecture_of(mut file: impl Read) -> Option<&'static str> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header).ok()?;

    match header {
        [0x7f, b'E', b'L', b'F', .., 62, 0] => Some("amd64"),
        [0x7f, b'E', b'L', b'F', .., 183, 0] => Some("arm64"),
        [0xcf, 0xfa, 0xed, 0xfe, ..] => Some("macOS"),
        _ => None,
    }
}
