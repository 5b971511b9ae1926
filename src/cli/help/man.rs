//! `hafen man`: writes the manual pages.

use super::groups;
use crate::error::{CliError, Exit, Kind};
use clap_mangen::Man;
use std::io::Write;
use std::path::PathBuf;

/// Write the manual pages
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen man drain | man -l -
  hafen man --out /usr/local/share/man/man1")]
pub struct Args {
    /// The command whose page to print; default: the page of hafen itself
    command: Option<String>,
    /// Write all pages into this folder
    #[arg(long, value_name = "DIR", conflicts_with = "command")]
    out: Option<PathBuf>,
}

pub fn run(args: &Args, mut command: clap::Command) -> Result<Exit, CliError> {
    command.build();
    if let Some(folder) = &args.out {
        std::fs::create_dir_all(folder)
            .and_then(|()| clap_mangen::generate_to(command.clone(), folder))
            .and_then(|()| std::fs::write(folder.join("hafen.1"), overview(&command)?))
            .map_err(|e| CliError::new(Kind::CouldNotTell, format!("failed to write `{}`: {e}", folder.display())))?;
        return Ok(Exit::Ok);
    }
    let text = match &args.command {
        None => overview(&command)?,
        Some(name) => {
            let page = command
                .find_subcommand(name)
                .ok_or_else(|| CliError::usage(format!("no command `{name}`")).hint("`hafen --help` lists them"))?;
            let mut text = Vec::new();
            Man::new(page.clone()).render(&mut text)?;
            text
        }
    };
    // Write directly to stdout: the colour filter is for terminal output and would change roff.
    std::io::stdout().write_all(&text)?;
    Ok(Exit::Ok)
}

/// The page of hafen itself, with the commands in their groups.
fn overview(command: &clap::Command) -> std::io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let page = Man::new(command.clone());
    page.render_title(&mut text)?;
    page.render_name_section(&mut text)?;
    page.render_synopsis_section(&mut text)?;
    page.render_description_section(&mut text)?;
    page.render_options_section(&mut text)?;
    for (heading, commands) in groups::grouped(command) {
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
        let mut command = crate::command();
        command.build();
        let page = String::from_utf8(overview(&command).unwrap()).unwrap().replace('\\', "");
        let (everyday, burning) = (page.find("EVERY DAY").unwrap(), page.find("WHEN IT BURNS").unwrap());
        let drain = page.find("hafen-drain(1)").unwrap();
        assert!(everyday < drain && drain < burning, "{page}");
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            assert_eq!(page.matches(&format!("hafen-{}(1)", sub.get_name())).count(), 1, "{}", sub.get_name());
        }
    }
}
