//! Terminal size and raw mode.

use std::io;
use std::os::fd::AsFd;

use nix::sys::termios::{SetArg, SpecialCharacterIndices, Termios, cfmakeraw, tcgetattr, tcsetattr};
use rustix::termios::tcgetwinsize;

/// Raw mode: every key goes to the other side, Ctrl-C too. Dropping it restores what was before, on every way out of a function; a
/// panic unwinds through it, and signals must be waited for by who holds it.
#[derive(Debug)]
pub struct Raw {
    before: Termios,
}

impl Raw {
    /// Makes the terminal of standard input raw.
    ///
    /// # Errors
    /// When it is none.
    pub fn enter() -> io::Result<Self> {
        let stdin = io::stdin();
        let before = tcgetattr(stdin.as_fd())?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        // A read gives what there is, and at least one byte.
        raw.control_chars[SpecialCharacterIndices::VMIN as usize] = 1;
        raw.control_chars[SpecialCharacterIndices::VTIME as usize] = 0;
        tcsetattr(stdin.as_fd(), SetArg::TCSADRAIN, &raw)?;
        Ok(Self { before })
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // A terminal that has gone needs nothing restored.
        let _ = tcsetattr(io::stdin().as_fd(), SetArg::TCSADRAIN, &self.before);
    }
}

/// Returns rows and columns of the terminal of standard output, else of input; none where there is none or it does not say.
#[must_use]
pub fn size() -> Option<(u32, u32)> {
    let (stdout, stdin) = (io::stdout(), io::stdin());
    let of = |fd| tcgetwinsize(fd).ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
    let size = of(stdout.as_fd()).or_else(|| of(stdin.as_fd()))?;
    Some((size.ws_row.into(), size.ws_col.into()))
}
