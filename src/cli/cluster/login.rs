//! `hafen login` and `hafen sessions`: who may use the console.

use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{Context, Format, OutputFormat};
use hafen_api::client::escape;
use hafen_api::types::{LoginRequest, LoginView, SessionView, SessionsView};
use qrcode::render::unicode::Dense1x2;
use std::time::Duration;

/// Print a link that signs a browser in to the console
///
/// The link works once, within 5 minutes. Only the link is printed on stdout.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen login
  hafen login --author 'Ada Lovelace <ada@example.org>'
  hafen login --viewer --ttl 30d --qr")]
pub struct LoginArgs {
    /// The author of your commits, as `NAME <MAIL>`; by default your user at this node
    #[arg(long, env = "HAFEN_AUTHOR")]
    author: Option<String>,
    /// The session only reads
    #[arg(long)]
    viewer: bool,
    /// How long the session lasts, at most 30d
    #[arg(long, default_value = "8h", value_parser = term::parse_duration, value_name = "TIME")]
    ttl: Duration,
    /// Also show the link as a code for a phone
    #[arg(long)]
    qr: bool,
    #[command(flatten)]
    format: Format,
}

/// List the sessions of the console, or end one
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen sessions
  hafen sessions --end 3f2a91c0")]
pub struct SessionsArgs {
    /// End this session or link
    #[arg(long, value_name = "ID")]
    end: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub async fn login(args: &LoginArgs, context: &Context) -> Result<Exit, CliError> {
    let request =
        LoginRequest { author: args.author.clone(), may_act: !args.viewer, ttl_ms: args.ttl.as_millis() as u64 };
    let answer: LoginView = context.client()?.post("/v1/login", &request).await?;
    if args.format.output == OutputFormat::Json {
        return term::print_json(&answer).map(|()| Exit::Ok);
    }
    if args.qr {
        let code = qrcode::QrCode::new(&answer.link).map_err(|error| CliError::usage(error.to_string()))?;
        term::say(&code.render::<Dense1x2>().dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build());
    }
    term::print(&format!("{}\n", answer.link))?;
    let session = &answer.session;
    term::say(&format!(
        "good once, for 5 minutes; {} may then {} until {}",
        session.author,
        may(session),
        term::time(session.ends_ms)
    ));
    term::say(&format!("the browser will not know the certificate; its SHA-256 is {}", answer.fingerprint));
    if session.local {
        term::say(&format!(
            "{}: without a quorum, or during an upgrade, a session only reads, and only on this node",
            term::warn("warning")
        ));
    }
    Ok(Exit::Ok)
}

pub async fn sessions(args: &SessionsArgs, context: &Context) -> Result<Exit, CliError> {
    let view: SessionsView = match &args.end {
        Some(id) => context.client()?.post(&format!("/v1/sessions/{}/end", escape(id)), &()).await?,
        None => context.client()?.get("/v1/sessions", &[]).await?,
    };
    let row = |one: &SessionView| {
        let until = one
            .link_ends_ms
            .map_or_else(|| term::time(one.ends_ms), |end| format!("{} (unused link)", term::time(end)));
        vec![one.id.clone(), one.author.clone(), format!("{} on {}", one.user, one.node), may(one).to_owned(), until]
    };
    let head = ["ID", "WHO", "MADE BY", "MAY", "UNTIL"].map(term::faint).to_vec();
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text if view.sessions.is_empty() => term::say("nobody is signed in"),
        OutputFormat::Text => {
            term::print(&term::table(&[head].into_iter().chain(view.sessions.iter().map(row)).collect::<Vec<_>>()))?
        }
    }
    Ok(Exit::Ok)
}

fn may(session: &SessionView) -> &'static str {
    if session.may_act { "act" } else { "read" }
}
