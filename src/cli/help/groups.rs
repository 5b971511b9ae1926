//! The groups of commands in `hafen --help` and `man hafen`.
//!
//! clap has headings only for options, so the grouped list of commands is written into the template of the help.

use clap::Command;
use std::fmt::Write;

/// The heading of each group, and its commands with the most frequently used first.
const COMMAND_GROUPS: [(&str, &[&str]); 5] = [
    (
        "Common commands",
        &[
            "status", "why", "logs", "events", "history", "login", "new", "secret", "validate", "plan", "wait",
            "rollback", "restart", "move", "drain", "undrain", "cleanup", "fence", "init", "join",
        ],
    ),
    ("Before a push", &["fmt", "diff", "simulate", "explain", "render", "comment"]),
    ("Daily operation", &["overview", "output", "run", "stop", "start", "maintenance", "vm", "disk", "confirm"]),
    ("Troubleshooting and recovery", &["ack", "revert", "suspend", "resume", "recover", "promote", "rejoin"]),
    (
        "Setup and administration",
        &[
            "playground",
            "import",
            "token",
            "sessions",
            "metrics",
            "notify",
            "leave",
            "renumber",
            "keygen",
            "keys",
            "upgrade",
            "agent",
            "schema",
            "completion",
            "man",
            "help",
        ],
    ),
];

/// Puts the commands in order, and lists them by group in the help.
pub fn with_grouped_help(command: Command) -> Command {
    let command = command.mut_subcommands(|subcommand| {
        let position = position_in_help(subcommand.get_name());
        subcommand.display_order(position)
    });
    let template = help_template(&command);
    command.help_template(template)
}

/// The subcommands as `hafen --help` groups them, each group with its heading.
pub fn commands_by_group(command: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut groups = Vec::new();
    for (heading, names) in COMMAND_GROUPS {
        groups.push((heading, names.iter().filter_map(|name| command.find_subcommand(name)).collect()));
    }
    groups
}

/// The commands of all groups, in the order in which they are shown.
fn commands_in_help_order() -> impl Iterator<Item = &'static str> {
    COMMAND_GROUPS.into_iter().flat_map(|(_, names)| names).copied()
}

/// The position of a command in the help. Hidden commands are in no group, and come last.
fn position_in_help(name: &str) -> usize {
    commands_in_help_order().take_while(|listed| *listed != name).count()
}

fn help_template(command: &Command) -> String {
    let header_style = command.get_styles().get_header();
    let literal_style = command.get_styles().get_literal();
    let name_column_width = commands_in_help_order().map(str::len).max().unwrap_or(0);
    let mut command_list = String::new();
    for (heading, commands) in commands_by_group(command) {
        let _ = writeln!(command_list, "{header_style}{heading}:{header_style:#}");
        for subcommand in commands {
            let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(
                command_list,
                "  {literal_style}{:name_column_width$}{literal_style:#}  {about}",
                subcommand.get_name()
            );
        }
        command_list.push('\n');
    }
    format!(
        "{{before-help}}{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{command_list}\
         {header_style}Options:{header_style:#}\n{{options}}{{after-help}}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;
    use expect_test::expect;
    use std::collections::BTreeSet;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = crate::Cli::command();
        let visible_commands: BTreeSet<&str> =
            command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).map(Command::get_name).collect();
        let listed_commands: Vec<&str> = commands_in_help_order().collect();
        assert_eq!(
            listed_commands.iter().copied().collect::<BTreeSet<_>>(),
            visible_commands,
            "add it to a group in src/cli/help/groups.rs"
        );
        assert_eq!(listed_commands.len(), visible_commands.len(), "a command is listed twice: {listed_commands:?}");
    }

    #[test]
    fn the_help_has_usage_groups_options_and_exit_codes_in_this_order() {
        let mut command = with_grouped_help(crate::Cli::command());
        let help = command.render_long_help().to_string();
        let mut expected_parts = vec!["Usage: hafen".to_owned()];
        for (heading, names) in COMMAND_GROUPS {
            let about = command.find_subcommand(names[0]).unwrap().get_about().unwrap();
            expected_parts.push(format!("{heading}:\n  {:11}  {about}", names[0]));
        }
        expected_parts.extend(["--data-dir", crate::error::EXIT_CODES_HELP].map(str::to_owned));
        let positions: Vec<Option<usize>> = expected_parts.iter().map(|part| help.find(part)).collect();
        assert!(positions.iter().all(Option::is_some) && positions.is_sorted(), "{positions:?}\n{help}");
        // clap's own heading `Commands:` must not be among these.
        let headings: Vec<&str> = help.lines().filter(|line| !line.starts_with(' ') && line.ends_with(':')).collect();
        expect![[r#"
            Common commands:
            Before a push:
            Daily operation:
            Troubleshooting and recovery:
            Setup and administration:
            Options:
            Exit codes:"#]]
        .assert_eq(&headings.join("\n"));
    }
}
