//! `hafen vm console`: connects standard input and output to the serial line or the screen of a guest.

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::transport::guest_console::CONSOLE_ID_HEADER;
use hafen_api::types::compat::ConsoleId;
use hafen_api::{Client, endpoints};
use nix::sys::termios::{self, SetArg, Termios};
use std::io::{IsTerminal, Read, Write};
use tokio::sync::mpsc;

/// The key that closes the console: Ctrl-], as in telnet and virsh.
const ESCAPE_KEY: u8 = 0x1d;
const DISCONNECTED_MESSAGE: &str = "console disconnected; `hafen vm list` shows the guest's state and node";

/// Open the serial console of a virtual machine, on any node
///
/// Ctrl-] closes the console. It also closes when the guest moves or stops. `hafen events` shows who opened it. For the
/// VNC console, use the web console (`hafen login`).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm console shop
  socat UNIX-LISTEN:shop.vnc,umask=077 EXEC:'hafen vm console shop --screen'")]
pub struct VmConsoleArgs {
    /// The virtual machine
    resource: String,
    /// Connect standard input and output to the VNC console instead, for use with your own VNC viewer
    #[arg(long)]
    screen: bool,
}

/// Keeps the terminal in raw mode, in which every key reaches the guest, and restores the original mode when dropped.
struct RawTerminal(Termios);

impl RawTerminal {
    /// Switches the terminal to raw mode. Returns `None` if standard input is not a terminal.
    fn enable() -> Option<Self> {
        let original_mode = termios::tcgetattr(std::io::stdin()).ok()?;
        let mut raw_mode = original_mode.clone();
        termios::cfmakeraw(&mut raw_mode);
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &raw_mode).ok()?;
        Some(Self(original_mode))
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        termios::tcsetattr(std::io::stdin(), SetArg::TCSANOW, &self.0).ok();
    }
}

pub async fn run(args: &VmConsoleArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let name = &args.resource;
    if args.screen && std::io::stdout().is_terminal() {
        return Err(CliError::usage("`--screen` writes VNC data, which a terminal cannot show")
            .hint("open the VNC console in the web console: `hafen login`"));
    }
    let endpoint = endpoints::OPEN_CONSOLE.argument(name).query(&[("screen", args.screen.to_string())]);
    let mut response = client.open(endpoint.path()).await?;
    let id = response.headers().get(CONSOLE_ID_HEADER).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    let node = ConsoleId::parse(&id).map_or("", |id| id.node);
    term::print_stderr(&format!("connected to {name} on {node}; press Ctrl-] to disconnect"));
    let raw_terminal = if args.screen { None } else { RawTerminal::enable() };
    let forward_output = async {
        while let Ok(Some(chunk)) = response.chunk().await {
            let mut stdout = std::io::stdout();
            stdout.write_all(&chunk)?;
            stdout.flush()?;
        }
        Ok::<(), CliError>(())
    };
    let closing_message = tokio::select! {
        // The user closed the console. Printing an empty message just moves the cursor to a new line.
        result = forward_input(args, &client, &id) => result.map(|()| ""),
        result = forward_output => result.map(|()| DISCONNECTED_MESSAGE),
    };
    drop(raw_terminal);
    term::print_stderr(closing_message?);
    Ok(Exit::Ok)
}

/// Sends standard input to an open console. Returns when the user closes the console.
async fn forward_input(args: &VmConsoleArgs, client: &Client, console_id: &str) -> Result<(), CliError> {
    let path = endpoints::SEND_KEYS.argument(console_id).path().to_owned();
    let mut input = read_stdin_in_background();
    while let Some(mut bytes) = input.recv().await {
        // VNC is a binary protocol, in which the escape key has no special meaning.
        if !args.screen
            && let Some(position) = bytes.iter().position(|byte| *byte == ESCAPE_KEY)
        {
            bytes.truncate(position);
            client.send_bytes(&path, bytes).await?;
            return Ok(());
        }
        client.send_bytes(&path, bytes).await?;
    }
    // Standard input has ended. With `--screen`, the VNC viewer has exited, so close the console. On the serial line,
    // keep it open, because a script may still read the guest's output.
    if args.screen { Ok(()) } else { std::future::pending().await }
}

/// Reads standard input on a thread of its own, because a blocking read cannot be cancelled.
fn read_stdin_in_background() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut buffer) {
            if sender.blocking_send(buffer[..count].to_vec()).is_err() {
                break;
            }
        }
    });
    receiver
}
