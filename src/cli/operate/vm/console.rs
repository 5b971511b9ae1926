//! `hafen vm console`: connects standard input and output to the serial line or the screen of a guest.

use crate::Context;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::client::escape;
use hafen_api::report::guests::CONSOLE_HEADER;
use nix::sys::termios::{self, SetArg, Termios};
use std::io::{Read, Write};
use tokio::sync::mpsc;

/// Ctrl-], as in telnet and virsh.
const LEAVE: u8 = 0x1d;

/// Open the serial line of a guest, on whichever node it runs
///
/// Ctrl-] ends it. It also ends when the guest moves or stops. `hafen events` names who opened it. The screen is in the
/// browser: `hafen login`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm console shop
  socat UNIX-LISTEN:shop.vnc,umask=077 EXEC:'hafen vm console shop --screen'")]
pub struct Args {
    /// The guest
    resource: String,
    /// Speak VNC on standard input and output instead, for a viewer of your own
    #[arg(long)]
    screen: bool,
}

/// Passes every key on, until it is dropped.
struct RawTerminal(Termios);

impl RawTerminal {
    /// None: the input is no terminal.
    fn begin() -> Option<Self> {
        let before = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut raw = before.clone();
        termios::cfmakeraw(&mut raw);
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw).ok().map(|()| Self(before))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0).ok();
    }
}

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    let (client, name) = (context.client()?, &args.resource);
    if args.screen && std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        return Err(CliError::usage("a terminal cannot show a screen").hint("`hafen login` opens the pages that can"));
    }
    let mut answer = client.open(&format!("/v1/guests/{}/console?screen={}", escape(name), args.screen)).await?;
    let id = answer.headers().get(CONSOLE_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    term::say(&format!("connected to {name} on {}; Ctrl-] ends it", id.split_once('.').unwrap_or_default().1));
    let raw = (!args.screen).then(RawTerminal::begin).flatten();
    let (typed, mut keys) = mpsc::channel::<Vec<u8>>(16);
    std::thread::spawn(move || {
        let mut piece = [0; 4096];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut piece)
            && typed.blocking_send(piece[..count].to_vec()).is_ok()
        {}
    });
    let input = async {
        while let Some(keys) = keys.recv().await {
            let end = keys.iter().position(|key| *key == LEAVE && !args.screen);
            client.send_bytes(&format!("/v1/consoles/{id}"), keys[..end.unwrap_or(keys.len())].to_vec()).await?;
            if end.is_some() {
                return Ok::<_, CliError>("");
            }
        }
        // A script that has nothing more to say still reads. A viewer that has gone does not.
        if args.screen { Ok("") } else { std::future::pending().await }
    };
    let output = async {
        while let Ok(Some(piece)) = answer.chunk().await {
            let mut out = std::io::stdout();
            out.write_all(&piece).and_then(|()| out.flush())?;
        }
        Ok::<_, CliError>("the connection has ended; `hafen vm list` shows where the guest is")
    };
    let last = tokio::select! { ended = input => ended, ended = output => ended };
    drop(raw);
    term::say(last?);
    Ok(Exit::Ok)
}
