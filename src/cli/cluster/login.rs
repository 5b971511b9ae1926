//! `hafen login` and `hafen sessions`: manage who may use the web console.

use crate::error::{CliError, Exit};
use crate::input::git_remote::commit_author;
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{LoginRequest, LoginView, SessionView, SessionsView};
use qrcode::render::unicode::Dense1x2;
use std::time::Duration;

/// Print a sign-in link for the web console
///
/// The link works once, within 5 minutes. Only the link is printed on stdout.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen login
  hafen login --author 'Ada Lovelace <ada@example.org>'
  hafen login --viewer --ttl 30d --qr")]
pub struct LoginArgs {
    /// The author of your commits, as `NAME <MAIL>`; default: git's author, or on a node your user name
    #[arg(long, env = "HAFEN_AUTHOR")]
    author: Option<String>,
    /// Make the session read-only
    #[arg(long)]
    viewer: bool,
    /// How long the session lasts, at most 30d
    #[arg(long, default_value = "8h", value_parser = term::parse_duration, value_name = "TIME")]
    ttl: Duration,
    /// Put this host name into the link instead of the node's address, to use the certificate of the Cluster's `tls`
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Also show the link as a QR code
    #[arg(long)]
    qr: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

/// List the sessions of the web console, or end one
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen sessions
  hafen sessions --end 3f2a91c0")]
pub struct SessionsArgs {
    /// End the session, or revoke the unused login link, with this id
    #[arg(long, value_name = "ID")]
    end: Option<String>,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn login(args: &LoginArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let author = commit_author(args.author.as_deref(), &client);
    let request = LoginRequest { author, may_act: !args.viewer, ttl_ms: args.ttl.as_millis() as u64 };
    let mut response: LoginView = client.call_with(endpoints::LOGIN, &request).await?;
    if let Some(host) = &args.host
        && let Some((_, port_and_path)) = response.link.rsplit_once(':')
    {
        response.link = format!("https://{host}:{port_and_path}");
    }
    if args.format.output == OutputFormat::Json {
        term::print_json(&response)?;
        return Ok(Exit::Ok);
    }
    if args.qr {
        let qr_code = qrcode::QrCode::new(&response.link).map_err(|error| CliError::usage(error.to_string()))?;
        term::print_stderr(
            &qr_code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build(),
        );
    }
    term::print(&format!("{}\n", response.link))?;
    let session = &response.session;
    term::print_stderr(&format!(
        "the link works once, within 5 minutes; {} then has {} access until {}",
        session.author,
        session_permission_label(session),
        term::format_time(session.ends_ms)
    ));
    if args.host.is_none() {
        term::print_stderr(&format!(
            "the browser will warn about an unknown certificate; its SHA-256 fingerprint is {}",
            response.fingerprint
        ));
    }
    if session.local {
        term::print_warning(
            "this session is read-only and valid only on this node (no quorum, or an upgrade is in progress)",
        );
    }
    Ok(Exit::Ok)
}

pub async fn sessions(args: &SessionsArgs, context: &CliContext) -> Result<Exit, CliError> {
    let view: SessionsView = match &args.end {
        Some(id) => context.client()?.call(endpoints::END_SESSION.argument(id)).await?,
        None => context.client()?.call(endpoints::SESSIONS).await?,
    };

    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text if view.sessions.is_empty() => term::print_stderr("nobody is signed in"),
        OutputFormat::Text => term::print(&format_sessions(&view.sessions))?,
    }
    Ok(Exit::Ok)
}

fn format_sessions(sessions: &[SessionView]) -> String {
    let mut rows = vec![["ID", "AUTHOR", "CREATED BY", "ACCESS", "EXPIRES"].map(term::dim).to_vec()];
    for session in sessions {
        let expiry_text = match session.link_ends_ms {
            Some(link_ends_ms) => format!("{} (unused link)", term::format_time(link_ends_ms)),
            None => term::format_time(session.ends_ms),
        };
        rows.push(vec![
            session.id.clone(),
            session.author.clone(),
            format!("{} on {}", session.user, session.node),
            session_permission_label(session).to_owned(),
            expiry_text,
        ]);
    }
    term::format_table(&rows)
}

fn session_permission_label(session: &SessionView) -> &'static str {
    if session.may_act { "read-write" } else { "read-only" }
}
