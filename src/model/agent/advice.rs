//! What is wrong on a node, and the command that mends it.
//!
//! A probe reports both as one text, which the cluster stores and older nodes show as it is. So the form of that text
//! never changes. This module alone writes it and reads it.

use std::fmt;

const BEFORE: &str = ": run `";
const AFTER: &str = "` on this node";

/// `Display` writes the text that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Advice<'a> {
    pub what: &'a str,
    /// To be run on the node that the text is from. None: no single command helps.
    pub command: Option<&'a str>,
}

impl<'a> Advice<'a> {
    /// Reads a stored text. Any text that was not written here, such as the words of an agent, has no command.
    pub fn read(text: &'a str) -> Self {
        let parts = text.strip_suffix(AFTER).and_then(|text| text.rsplit_once(BEFORE));
        match parts.filter(|(_, command)| !command.contains('`')) {
            Some((what, command)) => Self { what, command: Some(command) },
            None => Self { what: text, command: None },
        }
    }
}

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command {
            Some(command) => write!(f, "{}{BEFORE}{command}{AFTER}", self.what),
            None => f.write_str(self.what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let disable = Advice { what: "unit web is enabled at boot", command: Some("systemctl disable web") };
        assert_eq!(disable.to_string(), "unit web is enabled at boot: run `systemctl disable web` on this node");
        for advice in [disable, Advice { what: "unit web is masked on this node", command: None }] {
            assert_eq!(Advice::read(&advice.to_string()), advice);
        }
    }

    #[test]
    fn the_words_of_an_agent_are_no_command() {
        for text in
            ["bad config: run mode `x` is unknown", "pgsql: run initdb first", "", "a: run `b` or `c` on this node"]
        {
            assert_eq!(Advice::read(text), Advice { what: text, command: None });
        }
    }
}
