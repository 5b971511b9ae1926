//! The groups of commands in `hafen --help` and `man hafen`.
//!
//! Input → output: the command line → the same, with its commands in order and a help that lists them under headings.
//! clap has such headings for options only, so the list is a part of the help's template.

use clap::Command;
use std::fmt::Write;

/// What people do, and their commands for it, the most frequent first.
const COMMAND_GROUPS: [(&str, &[&str]); 4] = [
    ("Before a push", &["validate", "fmt", "diff", "plan", "simulate", "explain", "render", "comment"]),
    (
        "Every day",
        &[
            "status",
            "overview",
            "login",
            "why",
            "events",
            "history",
            "output",
            "wait",
            "restart",
            "stop",
            "start",
            "drain",
            "undrain",
            "move",
            "maintenance",
            "vm",
            "confirm",
        ],
    ),
    ("When it burns", &["cleanup", "ack", "fence", "rollback", "suspend", "resume", "recover", "promote", "rejoin"]),
    (
        "Rarely",
        &[
            "import",
            "init",
            "token",
            "sessions",
            "join",
            "leave",
            "renumber",
            "keygen",
            "agent",
            "schema",
            "completion",
            "man",
        ],
    ),
];

/// Puts the commands in order, and lists them by group in the help.
pub fn with_grouped_help(command: Command) -> Command {
    let order: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    let last_position = order.len();
    let position_of = |name: &str| order.iter().position(|listed| *listed == name).unwrap_or(last_position);
    let command = command.mut_subcommands(|subcommand| {
        let position = position_of(subcommand.get_name());
        subcommand.display_order(position)
    });
    let template = help_template(&command);
    command.help_template(template)
}

/// The commands of each group.
pub fn commands_by_group(command: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let find_subcommands = |names: &[&str]| names.iter().filter_map(|name| command.find_subcommand(name)).collect();
    COMMAND_GROUPS.iter().map(|(heading, names)| (*heading, find_subcommands(names))).collect()
}

fn help_template(command: &Command) -> String {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut list = String::new();
    for (heading, commands) in commands_by_group(command) {
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for subcommand in commands {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {literal}{:width$}{literal:#}  {about}", subcommand.get_name());
        }
        list.push('\n');
    }
    format!(
        "{{before-help}}{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;
    use std::collections::BTreeSet;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = crate::Cli::command();
        let visible: BTreeSet<&str> =
            command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).map(Command::get_name).collect();
        let listed: Vec<&str> = COMMAND_GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        assert_eq!(
            listed.iter().copied().collect::<BTreeSet<_>>(),
            visible,
            "add it to a group in src/cli/help/groups.rs"
        );
        assert_eq!(listed.len(), visible.len(), "a command is listed twice: {listed:?}");
    }

    #[test]
    fn the_help_has_the_groups_and_all_that_it_had_before() {
        let help = with_grouped_help(crate::Cli::command()).render_long_help().to_string();
        let positions: Vec<Option<usize>> =
            ["Usage: hafen", "Before a push:\n  validate     Check", "Every day:\n  status", "Options:", "Exit codes:"]
                .map(|text| help.find(text))
                .to_vec();
        assert!(positions.iter().all(Option::is_some) && positions.is_sorted(), "{positions:?}\n{help}");
        assert!(!help.contains("Commands:") && help.contains("--data-dir"), "{help}");
    }
}
