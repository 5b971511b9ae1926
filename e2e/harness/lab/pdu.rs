//! Two PDUs (power switches). Each is a Unix socket in the shared folder, so it does not depend on the cluster's
//! networks.
//!
//! Each connection carries one request, the line `ACTION PLUG`, and one line as the answer: `ok`, `on`, `off`, the
//! names for `list`, or the error. A test can make each PDU work, fail, hang, lie, stick or answer late. The lab's log
//! contains all requests and answers.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::LabState;

/// How often listeners and hanging requests check whether the lab is closing.
const CLOSING_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The delay of a late PDU: longer than even a patient fence agent waits.
const LATE_RESPONSE_DELAY: Duration = Duration::from_secs(7);

/// How a PDU behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PduMode {
    Works,
    /// Does nothing, and answers every request with an error.
    Fails,
    /// Does nothing and does not answer. When the mode changes, it closes the connection.
    Hangs,
    /// Does nothing, but confirms the request and reports the requested state.
    Lies,
    /// Does nothing, but confirms the request. Reports the true state.
    Sticks,
    /// Executes each request, but only [`LATE_RESPONSE_DELAY`] after it arrives.
    Late,
    /// Executes an `off` only when the test has changed the mode, and other requests at once.
    DelaysOff,
}

/// How the two PDUs supply a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerWiring {
    /// Each PDU can switch the machine off alone, like two BMCs.
    EitherPduCutsPower,
    /// The machine has two power supplies, one at each PDU. It runs while any outlet is on.
    BothPdusCutPower,
}

pub struct Pdu {
    pub name: &'static str,
    state: Mutex<PduState>,
}

struct PduState {
    mode: PduMode,
    /// For each outlet, whether it is on.
    outlets: BTreeMap<String, bool>,
    /// For each outlet, the state that a lying PDU reports.
    reported_states: BTreeMap<String, bool>,
    /// The outlets that do not behave like the rest of the PDU.
    outlet_modes: BTreeMap<String, PduMode>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    On,
    Off,
    Reboot,
    Status,
}

impl Pdu {
    pub fn new(name: &'static str, nodes: &[String]) -> Pdu {
        let outlets = nodes.iter().map(|node| (node.clone(), false)).collect();
        let state =
            PduState { mode: PduMode::Works, outlets, reported_states: BTreeMap::new(), outlet_modes: BTreeMap::new() };
        Pdu { name, state: Mutex::new(state) }
    }

    pub fn set_mode(&self, mode: PduMode) {
        let mut state = self.state();
        state.mode = mode;
        state.reported_states.clear();
    }

    pub fn set_outlet(&self, node: &str, on: bool) {
        self.state().outlets.insert(node.to_owned(), on);
    }

    pub fn set_outlet_mode(&self, node: &str, mode: Option<PduMode>) {
        match mode {
            Some(mode) => self.state().outlet_modes.insert(node.to_owned(), mode),
            None => self.state().outlet_modes.remove(node),
        };
    }

    pub fn is_outlet_on(&self, node: &str) -> bool {
        self.state().outlets.get(node).copied().unwrap_or(false)
    }

    fn mode_for(&self, request: &str) -> PduMode {
        let state = self.state();
        let outlet_mode = request.split_whitespace().nth(1).and_then(|plug| state.outlet_modes.get(plug));
        outlet_mode.copied().unwrap_or(state.mode)
    }

    fn state(&self) -> std::sync::MutexGuard<'_, PduState> {
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Opens the sockets of both PDUs and serves them until the lab closes.
pub fn serve(lab_state: &Arc<LabState>) {
    for index in 0..lab_state.pdus.len() {
        let path = lab_state.dir.join("shared").join(format!("{}.sock", lab_state.pdus[index].name));
        listen(lab_state, &path, move |lab_state, stream| serve_connection(lab_state, &lab_state.pdus[index], stream));
    }
}

/// Accepts connections on `path` until the lab closes. Each connection has its own thread.
pub fn listen(
    lab_state: &Arc<LabState>,
    path: &std::path::Path,
    handle: impl Fn(&LabState, UnixStream) + Clone + Send + 'static,
) {
    let listener =
        UnixListener::bind(path).unwrap_or_else(|error| panic!("failed to bind {}: {error}", path.display()));
    listener.set_nonblocking(true).expect("a socket can be non-blocking");
    let lab_state = Arc::clone(lab_state);
    thread::spawn(move || {
        while !lab_state.is_closing() {
            match listener.accept() {
                Ok((stream, _)) => {
                    let lab_state = Arc::clone(&lab_state);
                    let handle = handle.clone();
                    thread::spawn(move || handle(&lab_state, stream));
                }
                Err(_) => thread::sleep(CLOSING_POLL_INTERVAL),
            }
        }
    });
}

fn serve_connection(lab_state: &LabState, pdu: &Pdu, mut stream: UnixStream) {
    let mut line = String::new();
    if stream.set_nonblocking(false).is_err() || BufReader::new(&stream).read_line(&mut line).is_err() {
        return;
    }
    lab_state.note(&format!("{} asked: {}", pdu.name, line.trim()));
    if pdu.mode_for(&line) == PduMode::Hangs {
        while pdu.mode_for(&line) == PduMode::Hangs && !lab_state.is_closing() {
            thread::sleep(CLOSING_POLL_INTERVAL);
        }
        return;
    }
    let received_at = Instant::now();
    while pdu.mode_for(&line) == PduMode::Late && received_at.elapsed() < LATE_RESPONSE_DELAY && !lab_state.is_closing()
    {
        thread::sleep(CLOSING_POLL_INTERVAL);
    }
    while pdu.mode_for(&line) == PduMode::DelaysOff && line.starts_with("off ") && !lab_state.is_closing() {
        thread::sleep(CLOSING_POLL_INTERVAL);
    }
    let text = execute_request(lab_state, pdu, line.trim()).unwrap_or_else(|error| format!("error: {error}"));
    lab_state.note(&format!("{} answered: {text}", pdu.name));
    // Ignore a failed write: the client may have given up, but the power was switched.
    let _ = writeln!(stream, "{text}");
}

fn execute_request(lab_state: &LabState, pdu: &Pdu, line: &str) -> Result<String, String> {
    let mode = pdu.mode_for(line);
    if mode == PduMode::Fails {
        return Err("outlet controller does not respond".into());
    }
    let (action, plug) = line.split_once(' ').ok_or("expected `ACTION PLUG`")?;
    if action == "list" {
        return Ok(lab_state.machines.keys().cloned().collect::<Vec<_>>().join(" "));
    }
    if !lab_state.machines.contains_key(plug) {
        return Err(format!("no outlet `{plug}`"));
    }
    let request = match action {
        "on" => Request::On,
        "off" => Request::Off,
        "reboot" => Request::Reboot,
        "status" => Request::Status,
        other => return Err(format!("unknown action `{other}`")),
    };
    let power_state_text = |on: bool| Ok(if on { "on" } else { "off" }.to_owned());
    match (mode, request) {
        (PduMode::Lies, Request::Status) => {
            let reported_state = pdu.state().reported_states.get(plug).copied();
            power_state_text(reported_state.unwrap_or_else(|| is_actually_on(lab_state, pdu, plug)))
        }
        (_, Request::Status) => power_state_text(is_actually_on(lab_state, pdu, plug)),
        (PduMode::Lies, Request::On | Request::Off | Request::Reboot) => {
            pdu.state().reported_states.insert(plug.to_owned(), request != Request::Off);
            Ok("ok".into())
        }
        (PduMode::Sticks, Request::On | Request::Off | Request::Reboot) => Ok("ok".into()),
        (PduMode::Works | PduMode::Fails | PduMode::Hangs | PduMode::Late | PduMode::DelaysOff, Request::On) => {
            switch_outlet(lab_state, pdu, plug, &[true])
        }
        (PduMode::Works | PduMode::Fails | PduMode::Hangs | PduMode::Late | PduMode::DelaysOff, Request::Off) => {
            switch_outlet(lab_state, pdu, plug, &[false])
        }
        (PduMode::Works | PduMode::Fails | PduMode::Hangs | PduMode::Late | PduMode::DelaysOff, Request::Reboot) => {
            switch_outlet(lab_state, pdu, plug, &[false, true])
        }
    }
}

fn is_actually_on(lab_state: &LabState, pdu: &Pdu, plug: &str) -> bool {
    match *lab_state.power_wiring.lock().expect("no holder panics") {
        PowerWiring::EitherPduCutsPower => lab_state.node(plug).is_on(),
        PowerWiring::BothPdusCutPower => pdu.is_outlet_on(plug),
    }
}

fn switch_outlet(lab_state: &LabState, pdu: &Pdu, plug: &str, states: &[bool]) -> Result<String, String> {
    let node = lab_state.node(plug);
    for on in states.iter().copied() {
        if lab_state.is_closing() {
            return Err("the lab is closing".into());
        }
        let power_wiring = *lab_state.power_wiring.lock().expect("no holder panics");
        let is_powered = match power_wiring {
            PowerWiring::EitherPduCutsPower => {
                lab_state.pdus.iter().for_each(|pdu| pdu.set_outlet(plug, on));
                on
            }
            PowerWiring::BothPdusCutPower => {
                pdu.set_outlet(plug, on);
                lab_state.pdus.iter().any(|pdu| pdu.is_outlet_on(plug))
            }
        };
        if is_powered {
            node.power_on();
        } else {
            node.power_off();
        }
    }
    Ok("ok".into())
}
