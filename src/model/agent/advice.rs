//! What is wrong on a node, and the command that mends it.
//!
//! A probe reports both as one text, which the cluster stores and older nodes show as it is. So the form of that text
//! never changes. This module alone writes it and reads it.

use std::fmt;

const COMMAND_PREFIX: &str = ": run `";
const COMMAND_SUFFIX: &str = "` on this node";

/// `Display` writes the text that is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Advice<'a> {
    pub problem: &'a str,
    /// To be run on the node that the text is from. None: no single command helps.
    pub command: Option<&'a str>,
}

impl<'a> Advice<'a> {
    /// Reads a stored text. Any text that was not written here, such as the words of an agent, has no command.
    pub fn parse(text: &'a str) -> Self {
        let parts = text.strip_suffix(COMMAND_SUFFIX).and_then(|text| text.rsplit_once(COMMAND_PREFIX));
        match parts.filter(|(_, command)| !command.contains('`')) {
            Some((problem, command)) => Self { problem, command: Some(command) },
            None => Self { problem: text, command: None },
        }
    }
}

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command {
            Some(command) => write!(f, "{}{COMMAND_PREFIX}{command}{COMMAND_SUFFIX}", self.problem),
            None => f.write_str(self.problem),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_round_trips_through_its_text() {
        let disable = Advice { problem: "unit web is enabled at boot", command: Some("systemctl disable web") };
        assert_eq!(disable.to_string(), "unit web is enabled at boot: run `systemctl disable web` on this node");
        for advice in [disable, Advice { problem: "unit web is masked on this node", command: None }] {
            assert_eq!(Advice::parse(&advice.to_string()), advice);
        }
    }

    #[test]
    fn agent_output_is_not_parsed_as_a_command() {
        for text in
            ["bad config: run mode `x` is unknown", "pgsql: run initdb first", "", "a: run `b` or `c` on this node"]
        {
            assert_eq!(Advice::parse(text), Advice { problem: text, command: None });
        }
    }
}
