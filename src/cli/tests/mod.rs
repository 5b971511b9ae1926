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
