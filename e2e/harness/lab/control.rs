//! The control socket `LAB/control.sock`. Through it, a shell can control a lab that another process runs (the example
//! `lab`, or the demo).
//!
//! Each connection carries one line: `on N`, `off N`, `link N eth0|eth1|both up|down`, `cut A B`, `isolate N`, `heal`,
//! `pdu pdu-a|pdu-b works|fails|hangs|lies|sticks|late`, `pid N`, `events`. The answer follows, and then the connection
//! closes. Errors begin with `error: `.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use super::pdu::{PduMode, listen};
use super::switch::{Cable, Link};
use super::{LabState, Node};

pub fn serve(lab_state: &Arc<LabState>) {
    listen(lab_state, &lab_state.dir.join("control.sock"), |lab_state, mut stream| {
        let mut line = String::new();
        if stream.set_nonblocking(false).is_err() || BufReader::new(&stream).read_line(&mut line).is_err() {
            return;
        }
        let answer = execute_command(lab_state, line.trim()).unwrap_or_else(|error| format!("error: {error}"));
        let _ = writeln!(stream, "{answer}");
    });
}

/// Sends one line to a lab's control socket and returns its answer.
pub fn ask(lab: &std::path::Path, line: &str) -> std::io::Result<String> {
    let mut stream = UnixStream::connect(lab.join("control.sock"))?;
    writeln!(stream, "{line}")?;
    let mut answer = String::new();
    std::io::Read::read_to_string(&mut stream, &mut answer)?;
    Ok(answer.trim_end().to_owned())
}

fn execute_command(lab_state: &LabState, line: &str) -> Result<String, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words.as_slice() {
        ["on", node] => find_node(lab_state, node)?.on(),
        ["off", node] => find_node(lab_state, node)?.off(),
        ["pid", node] => {
            return find_node(lab_state, node)?.pid().map(|pid| pid.to_string()).ok_or(format!("{node} is off"));
        }
        ["link", node, link_name, state] => {
            let cable = match *state {
                "up" => Cable::Plugged,
                "down" => Cable::Pulled,
                _ => return Err("a link goes up or down".into()),
            };
            let links: &[Link] = match *link_name {
                "eth0" => &[Link::Eth0],
                "eth1" => &[Link::Eth1],
                "both" => &Link::BOTH,
                _ => return Err("the links are eth0, eth1 or both".into()),
            };
            let node = find_node(lab_state, node)?;
            links.iter().for_each(|link| node.set_cable(*link, cable));
        }
        ["cut", a, b] => {
            for host in [a, b].into_iter().filter(|host| **host != "client") {
                find_node(lab_state, host)?;
            }
            lab_state.cut(a, b, &Link::BOTH);
        }
        ["isolate", node] => {
            find_node(lab_state, node)?;
            lab_state
                .machines
                .keys()
                .filter(|other| other != node)
                .for_each(|other| lab_state.cut(node, other, &Link::BOTH));
        }
        ["heal"] => lab_state.heal(),
        ["pdu", name, mode] => {
            let mode = match *mode {
                "works" => PduMode::Works,
                "fails" => PduMode::Fails,
                "hangs" => PduMode::Hangs,
                "lies" => PduMode::Lies,
                "sticks" => PduMode::Sticks,
                "late" => PduMode::Late,
                _ => return Err("a PDU works, fails, hangs, lies, sticks or is late".into()),
            };
            lab_state.pdus.iter().find(|pdu| pdu.name == *name).ok_or("the PDUs are pdu-a and pdu-b")?.set_mode(mode);
            lab_state.note(&format!("{name} mode {mode:?}"));
        }
        ["events"] => return std::fs::read_to_string(lab_state.dir.join("lab.log")).map_err(|error| error.to_string()),
        _ => return Err(format!("unknown command `{line}`")),
    }
    Ok("ok".into())
}

fn find_node<'lab>(lab_state: &'lab LabState, name: &str) -> Result<Node<'lab>, String> {
    if lab_state.machines.contains_key(name) { Ok(lab_state.node(name)) } else { Err(format!("no node `{name}`")) }
}
