//! The groups of commands in `hafen --help` and `man hafen`.
//!
//! Input → output: the command line → the same, with its commands in order and a help that lists them under headings.
//! clap has such headings for options only, so the list is a part of the help's template.

use clap::Command;
use std::fmt::Write;

/// What people do, and their commands for it, the most frequent first.
const GROUPS: [(&str, &[&str]); 4] = [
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
pub fn arrange(command: Command) -> Command {
    let order: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
    let last = order.len();
    let place = |name: &str| order.iter().position(|known| *known == name).unwrap_or(last);
    let command = command.mut_subcommands(|sub| {
        let place = place(sub.get_name());
        sub.display_order(place)
    });
    let template = template(&command);
    command.help_template(template)
}

/// The commands of each group.
pub fn grouped(command: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let found = |names: &[&str]| names.iter().filter_map(|name| command.find_subcommand(name)).collect();
    GROUPS.iter().map(|(heading, names)| (*heading, found(names))).collect()
}

fn template(command: &Command) -> String {
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut list = String::new();
    for (heading, commands) in grouped(command) {
        let _ = writeln!(list, "{header}{heading}:{header:#}");
        for sub in commands {
            let about = sub.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(list, "  {literal}{:width$}{literal:#}  {about}", sub.get_name());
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
            command.get_subcommands().filter(|sub| !sub.is_hide_set()).map(Command::get_name).collect();
        let listed: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        assert_eq!(
            listed.iter().copied().collect::<BTreeSet<_>>(),
            visible,
            "add it to a group in src/cli/help/groups.rs"
        );
        assert_eq!(listed.len(), visible.len(), "a command is listed twice: {listed:?}");
    }

    #[test]
    fn the_help_has_the_groups_and_all_that_it_had_before() {
        let help = arrange(crate::Cli::command()).render_long_help().to_string();
        let places: Vec<Option<usize>> =
            ["Usage: hafen", "Before a push:\n  validate     Check", "Every day:\n  status", "Options:", "Exit codes:"]
                .map(|text| help.find(text))
                .to_vec();
        assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{places:?}\n{help}");
        assert!(!help.contains("Commands:") && help.contains("--data-dir"), "{help}");
    }
}
