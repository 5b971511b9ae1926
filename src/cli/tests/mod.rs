//! Tests of the command line as a whole.

mod export;

use super::*;

#[test]
fn the_arguments_of_all_commands_fit_together() {
    build_command().debug_assert();
}

#[test]
fn every_command_for_people_has_examples_in_its_help() {
    for command in Cli::command().get_subcommands_mut().filter(|command| !command.is_hide_set()) {
        let help = command.render_long_help().to_string();
        assert!(help.contains("Examples:"), "{} has none", command.get_name());
    }
}

#[test]
fn the_version_names_the_commit_where_it_is_known() {
    let version_output = |commit| parse(["hafen".into(), "--version".into()], commit).unwrap_err().to_string();
    let version_number = env!("CARGO_PKG_VERSION");
    assert_eq!(version_output(Some("344c330 2026-12-25")), format!("hafen {version_number} (344c330 2026-12-25)\n"));
    assert_eq!(version_output(None), format!("hafen {version_number}\n"));
}

#[test]
fn wrong_usage_is_64_and_help_is_0() {
    let exit_code_for = |argv: &[&str]| report_clap_error(&parse(argv.iter().map(Into::into), None).unwrap_err()) as u8;
    assert_eq!(exit_code_for(&["hafen", "nonsense"]), 64);
    assert_eq!(exit_code_for(&["hafen", "drain"]), 64);
    assert_eq!(exit_code_for(&["hafen", "--version"]), 0);
}

#[test]
fn no_tip_proposes_a_hidden_command() {
    let error_for = |word: &str| parse(["hafen".into(), word.into()], None).unwrap_err().to_string();
    assert!(error_for("staus").contains("'status'"));
    for command in Cli::command().get_subcommands().filter(|command| command.is_hide_set()) {
        let error = error_for(&format!("{}x", command.get_name()));
        assert!(!error.contains(&format!("'{}'", command.get_name())), "{error}");
    }
}

#[test]
fn every_dry_run_can_print_json() {
    let mut commands = vec![build_command()];
    while let Some(command) = commands.pop() {
        let has_option = |name| command.get_arguments().any(|argument| argument.get_long() == Some(name));
        assert!(!has_option("dry-run") || has_option("output"), "{}", command.get_name());
        commands.extend(command.get_subcommands().cloned());
    }
}
