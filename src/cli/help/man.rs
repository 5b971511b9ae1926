//! `hafen man`: writes the manual pages.

use super::groups;
use crate::error::{CliError, Exit};
use clap_mangen::Man;
use std::io::Write;
use std::path::{Path, PathBuf};

/// Generate the manual pages
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen man drain | man -l -
  hafen man --out /usr/local/share/man/man1")]
pub struct ManArgs {
    /// The command whose page to print; default: the page of hafen itself
    command: Option<String>,
    /// Write all pages into this directory
    #[arg(long, value_name = "DIR", conflicts_with = "command")]
    out: Option<PathBuf>,
}

pub fn run(args: &ManArgs, mut command: clap::Command) -> Result<Exit, CliError> {
    command.build();
    if let Some(dir) = args.out.as_ref().filter(|dir| !crate::print::term::is_stdout(dir)) {
        write_all_pages(&command, dir).map_err(|error| CliError::write_failed(dir, error))?;
        return Ok(Exit::Ok);
    }
    let text = match &args.command {
        None => main_page(&command)?,
        Some(name) => subcommand_page(&command, name)?,
    };
    // Write directly to stdout: `term::print` filters escape sequences, which could alter the roff source.
    std::io::stdout().write_all(&text)?;
    Ok(Exit::Ok)
}

fn write_all_pages(command: &clap::Command, dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    clap_mangen::generate_to(command.clone(), dir)?;
    // Replace the generated main page, which does not group the commands.
    std::fs::write(dir.join("hafen.1"), main_page(command)?)
}

fn subcommand_page(command: &clap::Command, name: &str) -> Result<Vec<u8>, CliError> {
    let Some(subcommand) = command.find_subcommand(name) else {
        return Err(CliError::usage(format!("unknown command `{name}`")).hint("`hafen --help` lists the commands"));
    };
    let mut text = Vec::new();
    Man::new(subcommand.clone()).render(&mut text)?;
    Ok(text)
}

/// The page of hafen itself, with the commands in their groups.
fn main_page(command: &clap::Command) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let page = Man::new(command.clone());
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    page.render_synopsis_section(&mut text)?;
    page.render_description_section(&mut text)?;
    page.render_options_section(&mut text)?;
    for (heading, commands) in groups::commands_by_group(command) {
        let group = clap::Command::new("hafen")
            .disable_help_subcommand(true)
            .subcommand_help_heading(heading.to_uppercase())
            .subcommands(commands.into_iter().cloned());
        Man::new(group).render_subcommands_section(&mut text)?;
    }
    page.render_extra_section(&mut text)?;
    page.render_version_section(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_page_lists_every_command_once_under_its_group() {
        let mut command = crate::build_command();
        command.build();
        let page = String::from_utf8(main_page(&command).unwrap()).unwrap().replace('\\', "");
        let mut positions = Vec::new();
        for (heading, commands) in groups::commands_by_group(&command) {
            positions.push(page.find(&heading.to_uppercase()));
            positions
                .extend(commands.iter().map(|subcommand| page.find(&format!("hafen-{}(1)", subcommand.get_name()))));
        }
        assert!(positions.iter().all(Option::is_some) && positions.is_sorted(), "{positions:?}\n{page}");
        for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            assert_eq!(
                page.matches(&format!("hafen-{}(1)", subcommand.get_name())).count(),
                1,
                "{}",
                subcommand.get_name()
            );
        }
    }
}
