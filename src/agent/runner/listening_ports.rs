//! Tells a service that listens on another port than its health check uses from one that is still starting.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};

const LISTENING_STATE: &str = "0A";

/// Empty if the kernel's tables cannot be read.
pub(super) fn read() -> BTreeSet<u16> {
    let mut ports = BTreeSet::new();
    for file in ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok()) {
        // The listeners come first, so the connections, which may be very many, are not read.
        let lines = BufReader::new(file).lines().skip(1).map_while(Result::ok);
        ports.extend(lines.map_while(|line| parse_listener(&line)));
    }
    ports
}

fn parse_listener(line: &str) -> Option<u16> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [_, local_address, _, LISTENING_STATE, ..] = fields[..] else { return None };
    let (_, port) = local_address.rsplit_once(':')?;
    u16::from_str_radix(port, 16).ok()
}

/// `before` has the ports from before the action. None if something listens on the port of the check.
pub(super) fn describe_missing(port: u16, before: &BTreeSet<u16>, now: &BTreeSet<u16>) -> Option<String> {
    if now.contains(&port) {
        return None;
    }
    let new_ports = Vec::from_iter(now.difference(before).map(u16::to_string));
    if new_ports.is_empty() {
        return Some("the service still runs, but has not opened a port yet".to_owned());
    }
    Some(format!("the service runs, and this node has begun to listen on {}, not on {port}", new_ports.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_port_is_told_from_a_slow_start() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(read().contains(&listener.local_addr().unwrap().port()));

        let describe = |now: &[u16]| describe_missing(80, &[22].into(), &now.iter().copied().collect());
        assert_eq!(describe(&[22, 80]), None);
        assert!(describe(&[22]).unwrap().ends_with("has not opened a port yet"));
        assert!(describe(&[22, 8090]).unwrap().ends_with("listen on 8090, not on 80"));
    }
}
