//! `hafen token`: creates a token for a new node or for a user of the API.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{TokenRequest, TokenRoleName, TokenView};
use std::time::Duration;

/// Create a token for joining a node or for API access
///
/// Only the token is printed on stdout. Keep it secret until it is used or has expired.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen token
  hafen token --role viewer --ttl 30d > viewer.token")]
pub struct TokenArgs {
    /// What the token allows
    #[arg(long, value_enum, default_value = "node")]
    role: TokenRoleName,
    /// How long the token is valid
    #[arg(long, default_value = "1h", value_parser = term::parse_duration, value_name = "TIME")]
    ttl: Duration,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &TokenArgs, context: &CliContext) -> Result<Exit, CliError> {
    let request = TokenRequest { role: args.role, ttl_ms: args.ttl.as_millis() as u64 };
    let response: TokenView = context.client()?.post("/v1/token", &request).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&response)?,
        OutputFormat::Text => {
            term::print(&format!("{}\n", response.token))?;
            term::print_stderr(&format!("valid until {}", term::format_time(response.expires_ms)));
        }
    }
    Ok(Exit::Ok)
}
