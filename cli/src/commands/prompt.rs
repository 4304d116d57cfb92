//! Questions to the user at a terminal.

use std::io::{self, IsTerminal as _, Read as _};

use proto::error::Error;
use proto::view::SECRET_BYTES;
use rustix::termios::{QueueSelector, tcflush};

use crate::output::terminal::{self, RawMode};
use crate::output::{Stderr, printable};

/// Prints a question, and returns the answer. Returns `None` without a terminal.
pub fn ask(question: &str) -> Option<String> {
    if !io::stdin().is_terminal() {
        return None;
    }
    terminal::ask(&format!("{} ", printable(question)))
}

/// Prints a statement, and asks whether to continue. Returns false without a terminal.
pub fn ask_to_continue(statement: &str) -> bool {
    ask(&format!("{statement}; continue? [y/N]")).is_some_and(|answer| answer == "y" || answer == "yes")
}

/// Reads one line from the terminal without echo.
pub fn read_hidden(subject: &str, stderr: Stderr) -> io::Result<Vec<u8>> {
    stderr.notice(&format!("type {subject} and press Enter; the input is not shown"));
    let (_raw, mut value, mut keys) = (RawMode::enter()?, Vec::new(), vec![0; SECRET_BYTES]);
    loop {
        let length = io::stdin().read(&mut keys)?;
        for (at, key) in keys[..length].iter().enumerate() {
            match key {
                b'\r' | b'\n' if keys[at..length].trim_ascii().is_empty() => return Ok(value),
                // Backspace removes a whole UTF-8 character.
                0x08 | 0x7f => while value.pop().is_some_and(|byte: u8| byte & 0xc0 == 0x80) {},
                b'\t' | 0x20.. => value.push(*key),
                _ => {
                    // The shell would run the remaining lines of a paste.
                    tcflush(io::stdin(), QueueSelector::IFlush)?;
                    let message = "the input was canceled or has several lines";
                    return Err(io::Error::other(message));
                }
            }
        }
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Reads a password from the terminal, or else from standard input, without its final newline.
pub fn read_password(subject: &str, stderr: Stderr) -> Result<String, Error> {
    let read = if io::stdin().is_terminal() {
        read_hidden(subject, stderr).and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other))
    } else {
        io::read_to_string(io::stdin().take(SECRET_BYTES as u64))
    };

    let text = read.map_err(|cause| Error::invalid(format!("cannot read {subject}: {cause}")))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(Error::invalid(format!("{subject} is empty")).hint("type it at the prompt, or pipe it in")),
        password => Ok(password.to_owned()),
    }
}

/// Lists what a command will do, and fails unless the user agrees.
pub fn confirm_plan(heading: &str, steps: Vec<String>) -> Result<(), Error> {
    let list: String = steps.iter().map(|step| format!("  {}\n", printable(step))).collect();
    let question = format!("{}:\n{list}continue? [y/N] ", printable(heading));
    if !io::stdin().is_terminal() {
        return Err(Error::refused(heading).details(steps).hint("pass `--yes` to confirm"));
    }
    match terminal::ask(&question).as_deref() {
        Some("y" | "yes") => Ok(()),
        _ => Err(Error::refused("nothing was changed")),
    }
}
