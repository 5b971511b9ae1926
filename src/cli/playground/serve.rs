//! `hafen playground serve`: a web server, so that the playground needs no other program.

use crate::error::{CliError, CliErrorKind};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use tokio::net::TcpListener;

/// Answer every HTTP request on 127.0.0.1 with one text file, as a service to play with
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  hafen playground serve 8700 srv/hello.txt")]
pub(super) struct ServeArgs {
    /// The port to listen on
    port: u16,
    /// The file, which is read once
    file: PathBuf,
}

pub(super) async fn run(ServeArgs { port, file }: &ServeArgs) -> Result<(), CliError> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| CliError::new(CliErrorKind::Failed, format!("cannot read {}: {error}", file.display())))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *port))
        .await
        .map_err(|error| CliError::new(CliErrorKind::Failed, format!("cannot listen on port {port}: {error}")))?;
    Ok(axum::serve(listener, axum::Router::new().fallback(text)).await?)
}
