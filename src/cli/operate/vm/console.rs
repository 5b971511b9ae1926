//! `hafen vm console`: connects standard input and output to the serial line or the screen of a guest.

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::client::escape;
use hafen_api::report::guests::CONSOLE_HEADER;
use nix::sys::termios::{self, SetArg, Termios};
use std::io::{Read, Write};
use tokio::sync::mpsc;

/// Ctrl-], as in telnet and virsh.
const ESCAPE_KEY: u8 = 0x1d;

/// Open the serial line of a guest, on whichever node it runs
///
/// Ctrl-] ends it. It also ends when the guest moves or stops. `hafen events` names who opened it. The screen is in the
/// browser: `hafen login`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm console shop
  socat UNIX-LISTEN:shop.vnc,umask=077 EXEC:'hafen vm console shop --screen'")]
pub struct VmConsoleArgs {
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
    fn enable() -> Option<Self> {
        let original_mode = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut raw_mode = original_mode.clone();
        termios::cfmakeraw(&mut raw_mode);
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw_mode).ok().map(|()| Self(original_mode))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0).ok();
    }
}

pub async fn run(args: &VmConsoleArgs, context: &CliContext) -> Result<Exit, CliError> {
    let (client, name) = (context.client()?, &args.resource);
    if args.screen && std::io::IsTerminal::is_terminal(&std::io::stdout()) {
        return Err(CliError::usage("a terminal cannot show a screen").hint("`hafen login` opens the pages that can"));
    }
    let mut response = client.open(&format!("/v1/guests/{}/console?screen={}", escape(name), args.screen)).await?;
    let id = response.headers().get(CONSOLE_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    term::print_stderr(&format!("connected to {name} on {}; Ctrl-] ends it", id.split_once('.').unwrap_or_default().1));
    let raw_terminal = (!args.screen).then(RawTerminal::enable).flatten();
    let (key_sender, mut key_receiver) = mpsc::channel::<Vec<u8>>(16);
    std::thread::spawn(move || {
        let mut chunk = [0; 4096];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut chunk)
            && key_sender.blocking_send(chunk[..count].to_vec()).is_ok()
        {}
    });
    let forward_input = async {
        while let Some(keys) = key_receiver.recv().await {
            let escape_position = keys.iter().position(|key| *key == ESCAPE_KEY && !args.screen);
            client
                .send_bytes(&format!("/v1/consoles/{id}"), keys[..escape_position.unwrap_or(keys.len())].to_vec())
                .await?;
            if escape_position.is_some() {
                return Ok::<_, CliError>("");
            }
        }
        // A script that has nothing more to say still reads. A viewer that has gone does not.
        if args.screen { Ok("") } else { std::future::pending().await }
    };
    let forward_output = async {
        while let Ok(Some(chunk)) = response.chunk().await {
            let mut out = std::io::stdout();
            out.write_all(&chunk).and_then(|()| out.flush())?;
        }
        Ok::<_, CliError>("the connection has ended; `hafen vm list` shows where the guest is")
    };
    let closing_message = tokio::select! { result = forward_input => result, result = forward_output => result };
    drop(raw_terminal);
    term::print_stderr(closing_message?);
    Ok(Exit::Ok)
}
