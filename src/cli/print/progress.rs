//! Shows on a terminal what a command is waiting for, and for how long it has waited.
//!
//! The progress is one line on stderr, which is redrawn in place and erased at the end. If stderr is a pipe or a file,
//! nothing is written, unless the wait may be long: then a line says now and then what is missing.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// How often the line is redrawn during one long request.
const REDRAW_INTERVAL: Duration = Duration::from_millis(500);
/// A log gets a changed message after the first of these times, and an unchanged one after the second.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(2);
const MAX_LOG_INTERVAL: Duration = Duration::from_secs(30);
const ERASE_LINE: &str = "\r\x1b[K";
/// While wrapping is off, the terminal cuts a long line. A wrapped line could not be erased.
const WRAPPING_OFF: &str = "\x1b[?7l";
const WRAPPING_ON: &str = "\x1b[?7h";

/// The line that shows the progress of a command. It disappears when this value is dropped.
pub struct ProgressLine {
    style: Style,
    started_at: Instant,
    shown_line: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Hidden,
    /// There is no terminal. The last line was written this long after the start.
    Logged(Duration),
    /// The terminal cannot erase, so each new message gets a line of its own.
    Appended,
    Redrawn,
}

impl ProgressLine {
    pub fn new() -> Self {
        Self::since(Instant::now())
    }

    /// Without a terminal, writes a line now and then.
    pub fn with_log(mut self) -> Self {
        if self.style == Style::Hidden {
            self.style = Style::Logged(self.started_at.elapsed());
        }
        self
    }

    /// A line for a later phase of a wait that began at `started_at`.
    pub fn since(started_at: Instant) -> Self {
        let style = if !std::io::stderr().is_terminal() {
            Style::Hidden
        } else if std::env::var_os("TERM").is_some_and(|term| term == "dumb") {
            Style::Appended
        } else {
            Style::Redrawn
        };
        Self { style, started_at, shown_line: None }
    }

    /// Shows what is still missing. Call it at each poll, so that the time advances.
    pub fn show(&mut self, message: &str) {
        if let Some(output) = self.update(message, self.started_at.elapsed()) {
            write_to_stderr(&output);
        }
    }

    /// Shows `message` until `work` is done.
    pub async fn show_during<T>(mut self, message: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(REDRAW_INTERVAL, &mut work).await {
                Ok(result) => return result,
                Err(_) => self.show(message),
            }
        }
    }

    /// What to write so that the terminal shows `message`. None if nothing changes.
    fn update(&mut self, message: &str, elapsed: Duration) -> Option<String> {
        // The message may quote the output of an agent, which must not move the cursor.
        let message = message.replace(char::is_control, " ");
        let seconds = elapsed.as_secs();
        let line = match self.style {
            Style::Hidden => return None,
            Style::Logged(logged_at) => {
                let is_new = self.shown_line.as_ref() != Some(&message);
                if elapsed < logged_at + if is_new { MIN_LOG_INTERVAL } else { MAX_LOG_INTERVAL } {
                    return None;
                }
                let line = format!("[{}:{:02}] waiting: {message}\n", seconds / 60, seconds % 60);
                self.style = Style::Logged(elapsed);
                self.shown_line = Some(message);
                return Some(line);
            }
            Style::Appended => format!("{message}\n"),
            Style::Redrawn => {
                format!("{ERASE_LINE}{WRAPPING_OFF}[{}:{:02}] {message}{WRAPPING_ON}", seconds / 60, seconds % 60)
            }
        };
        if self.shown_line.as_ref() == Some(&line) {
            return None;
        }
        self.shown_line = Some(line.clone());
        Some(line)
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.style == Style::Redrawn && self.shown_line.is_some() {
            write_to_stderr(ERASE_LINE);
        }
    }
}

/// Writes past `anstream`, which would strip the cursor movements together with the colours.
fn write_to_stderr(text: &str) {
    // Ignore a failed write: the wait does not depend on its display.
    let _ = std::io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn output_in(style: Style) -> String {
        let mut line = ProgressLine { style, started_at: Instant::now(), shown_line: None };
        let mut output = String::new();
        for (message, elapsed_ms) in [("db", 0), ("db", 200), ("db", 1_000), ("ip\nweb", 61_000)] {
            output.extend(line.update(message, Duration::from_millis(elapsed_ms)));
        }
        line.shown_line = None;
        output.replace(ERASE_LINE, "<erase>").replace(WRAPPING_OFF, "").replace(WRAPPING_ON, "")
    }

    #[test]
    fn a_log_gets_each_change_and_a_sign_of_life() {
        let mut line =
            ProgressLine { style: Style::Logged(Duration::ZERO), started_at: Instant::now(), shown_line: None };
        let mut output = String::new();
        for second in 0..45 {
            output.extend(line.update(if second < 10 { "db" } else { "web" }, Duration::from_secs(second)));
        }
        assert_eq!(output, "[0:02] waiting: db\n[0:10] waiting: web\n[0:40] waiting: web\n");
    }

    #[test]
    fn a_terminal_gets_one_line_with_the_time_and_a_pipe_gets_nothing() {
        expect!["<erase>[0:00] db<erase>[0:01] db<erase>[1:01] ip web"].assert_eq(&output_in(Style::Redrawn));
        assert_eq!(output_in(Style::Appended), "db\nip web\n");
        assert_eq!(output_in(Style::Hidden), "");
    }
}
