//! `hafen token`: creates, lists and revokes the tokens of new nodes and of users of the API.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{ListedToken, TokenRequest, TokenRoleName, TokenView, TokensView};
use hafen_api::{Client, endpoints};
use std::time::Duration;

/// Create, list or revoke tokens for joining a node or for API access
///
/// Only the new token is printed on stdout. Keep it secret until it is used or has expired.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen token
  hafen token --role viewer --name prometheus --ttl never > viewer.token
  hafen token --list
  hafen token --revoke prometheus")]
pub struct TokenArgs {
    /// What the token allows
    #[arg(long, value_enum, default_value = "node")]
    role: TokenRoleName,
    /// How long the token is valid: at most 30d, or for a viewer any time or `never`
    #[arg(long, default_value = "1h", value_parser = parse_ttl, value_name = "TIME")]
    ttl: Duration,
    /// The name of the token in events and lists
    #[arg(long)]
    name: Option<String>,
    /// List the valid tokens
    #[arg(long, conflicts_with_all = ["role", "ttl", "name", "revoke"])]
    list: bool,
    /// Revoke the token with this name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["role", "ttl", "name"])]
    revoke: Option<String>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

fn parse_ttl(text: &str) -> Result<Duration, hafen_model::ParseError> {
    if text == "never" { Ok(Duration::from_millis(TokenView::NEVER_MS)) } else { term::parse_duration(text) }
}

pub async fn run(args: &TokenArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let view: TokensView = match &args.revoke {
        Some(name) => client.call(endpoints::REVOKE_TOKEN.argument(name)).await?,
        None if args.list => client.call(endpoints::TOKENS).await?,
        None => return create(args, &client).await,
    };
    match (args.format.output, &args.revoke) {
        (OutputFormat::Json, _) => term::print_json(&view)?,
        (OutputFormat::Text, Some(name)) => term::print_stderr(&format!("the token {name} is revoked")),
        (OutputFormat::Text, None) if view.tokens.is_empty() => term::print_stderr("there are no valid tokens"),
        (OutputFormat::Text, None) => term::print(&format_tokens(&view.tokens))?,
    }
    Ok(Exit::Ok)
}

async fn create(args: &TokenArgs, client: &Client) -> Result<Exit, CliError> {
    let request = TokenRequest { role: args.role, ttl_ms: args.ttl.as_millis() as u64, name: args.name.clone() };
    let response: TokenView = client.call_with(endpoints::TOKEN, &request).await?;
    // Released versions accept any lifetime, so one that is too long is no error.
    if request.granted_ttl_ms() < request.ttl_ms {
        term::print_warning("this token lasts only 30 days; only a viewer's token may last longer");
    }
    match args.format.output {
        OutputFormat::Json => term::print_json(&response)?,
        OutputFormat::Text => {
            term::print(&format!("{}\n", response.token))?;
            match response.expires_ms {
                TokenView::NEVER_MS => term::print_stderr("valid until it is revoked"),
                expires_ms => term::print_stderr(&format!("valid until {}", term::format_time(expires_ms))),
            }
            if args.role == TokenRoleName::Node && args.name.is_some() {
                term::print_warning(
                    "this token lets a node join, which equals root; for monitoring, use `--role viewer`",
                );
            }
        }
    }
    Ok(Exit::Ok)
}

fn format_tokens(tokens: &[ListedToken]) -> String {
    let mut rows = vec![["NAME", "ROLE", "CREATED BY", "EXPIRES"].map(term::dim).to_vec()];
    for token in tokens {
        let role = match &token.used_by {
            Some(node) => format!("node (used by {node})"),
            None => term::json_variant_name(token.role).to_lowercase(),
        };
        let creator = match &token.node {
            Some(node) => format!("{} on {node}", token.by),
            None => token.by.clone(),
        };
        rows.push(vec![token.name.clone(), role, creator, token.expires_ms.map_or("never".into(), term::format_time)]);
    }
    term::format_table(&rows)
}
