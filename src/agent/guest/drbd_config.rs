//! The text of the resource file of a replicated disk. This module does no I/O.

use std::net::SocketAddr;

const HMAC_ALGORITHM: &str = "sha256";

pub(super) struct DrbdConfig<'a> {
    pub name: &'a str,
    /// The TCP port, which is also the minor number.
    pub port: u16,
    /// `GROUP/NAME`.
    pub logical_volume: &'a str,
    pub fence_peer_command: &'a str,
    /// The files that DRBD's handlers create after these events.
    pub disk_error_file: &'a str,
    pub split_brain_file: &'a str,
    pub hosts: Vec<DrbdHost>,
    /// None until both nodes are able to use one.
    pub shared_secret: Option<&'a str>,
    pub is_drbd_9: bool,
}

pub(super) struct DrbdHost {
    pub address: SocketAddr,
    /// Without one, DRBD 9 derives it from the addresses, and refuses its metadata when those have changed.
    pub node_id: Option<u8>,
}

impl DrbdConfig<'_> {
    pub fn text(&self) -> String {
        let Self {
            name,
            port,
            logical_volume,
            fence_peer_command,
            disk_error_file,
            split_brain_file,
            hosts,
            shared_secret,
            is_drbd_9,
        } = self;
        // DRBD waits for this handler, so it syncs no more than it must.
        let (event_dir, _) = disk_error_file.rsplit_once('/').unwrap_or_default();
        let mut address_lines = String::new();
        for DrbdHost { address, node_id } in hosts {
            let address_family = address_family(*address);
            let ending = match node_id {
                Some(id) if *is_drbd_9 => format!(" {{ node-id {id}; }}"),
                Some(_) | None => ";".to_owned(),
            };
            address_lines.push_str(&format!("  floating {address_family} {address}{ending}\n"));
        }
        // DRBD 8 has this option in the section `disk`, and DRBD 9 in `net`.
        let fencing_option = "fencing resource-and-stonith;";
        let disk_options = if *is_drbd_9 { "" } else { fencing_option };
        let mut net_options = if *is_drbd_9 { fencing_option } else { "" }.to_owned();
        if let Some(secret) = shared_secret {
            net_options.push_str(&format!(" cram-hmac-alg {HMAC_ALGORITHM}; shared-secret \"{secret}\";"));
        }
        let options_section = if *is_drbd_9 { "  options { auto-promote no; }\n" } else { "" };
        // With the time-outs below, a lost peer blocks writes for 3 to 5 s. `c-min-rate` keeps the initial resync going
        // while the guest is busy.
        format!(
            "global {{ usage-count no; }}\nresource {name} {{\n  device minor {port};\n  disk /dev/{logical_volume};\n  \
             meta-disk internal;\n{options_section}  disk {{ on-io-error call-local-io-error; c-min-rate 10M;\n    \
             resync-rate 50M; {disk_options} }}\n  \
             net {{ protocol C; timeout 30; ping-int 4; ping-timeout 10; connect-int 4; verify-alg crc32c;\n    \
             after-sb-0pri discard-zero-changes; after-sb-1pri consensus; {net_options} }}\n  \
             handlers {{ fence-peer \"{fence_peer_command}\"; split-brain \"touch '{split_brain_file}'\";\n    \
             local-io-error \"touch '{disk_error_file}' && sync '{disk_error_file}' '{event_dir}'\"; }}\n{address_lines}}}\n"
        )
    }
}

pub(super) fn address_family(address: SocketAddr) -> &'static str {
    if address.is_ipv4() { "ipv4" } else { "ipv6" }
}

/// The addresses of this host and of its peer in the output of `drbdsetup show`. None without a connection.
pub(super) fn parse_addresses(shown_config: &str) -> Option<[SocketAddr; 2]> {
    let (mut own, mut peer) = (None, None);
    let mut is_about_peer = false;
    for word in shown_config.split_whitespace() {
        match (word, word.strip_suffix(';').and_then(|address| address.parse().ok())) {
            ("_this_host" | "_remote_host", _) => is_about_peer = word == "_remote_host",
            (_, Some(address)) if is_about_peer => peer = Some(address),
            (_, Some(address)) => own = Some(address),
            (_, None) => {}
        }
    }
    Some([own?, peer?])
}

/// For `drbdadm`. That of DRBD 8 does not take the options of `net-options` from the resource file.
pub(super) fn change_secret_args(secret: &str) -> [String; 3] {
    ["net-options".to_owned(), format!("--cram-hmac-alg={HMAC_ALGORITHM}"), format!("--shared-secret={secret}")]
}

/// This host's id in the output of DRBD 9's `drbdsetup show`. The peer's is named `_peer_node_id`.
pub(super) fn parse_own_node_id(shown_config: &str) -> Option<u8> {
    let mut words = shown_config.split_whitespace().skip_while(|word| *word != "node-id");
    words.nth(1)?.strip_suffix(';')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use std::process::Command;

    /// What Debian's `drbdadm` would run on the first host.
    fn commands_of_drbdadm(driver_version: &str, args: &[String], node_ids: [Option<u8>; 2]) -> String {
        let addresses = ["127.0.0.1", "198.51.100.2"].map(|address| format!("{address}:7800").parse().unwrap());
        let config = DrbdConfig {
            name: "hafen-data",
            port: 7800,
            logical_volume: "vg0/hafen-data",
            fence_peer_command: "true",
            disk_error_file: "/var/lib/hafen/drbd/data.disk-error",
            split_brain_file: "/var/lib/hafen/drbd/data.split-brain",
            hosts: addresses
                .into_iter()
                .zip(node_ids)
                .map(|(address, node_id)| DrbdHost { address, node_id })
                .collect(),
            shared_secret: Some("0123abcd"),
            is_drbd_9: driver_version.starts_with('9'),
        };
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("data.res");
        std::fs::write(&file, config.text()).unwrap();
        let program = if config.is_drbd_9 { "sbin/drbdadm" } else { "lib/drbd/drbdadm-84" };
        // `make distro-test` has the package installed, and `make deps` unpacks it.
        let is_installed = Path::new("/usr").join(program).exists();
        let root = if is_installed { "/usr".into() } else { hafen_model::testing::repository_path("target/agent-lab") };
        let output = Command::new(root.join(program))
            .env("DRBD_DRIVER_VERSION_OVERRIDE", driver_version)
            .args(["--dry-run", "--config-file"])
            .arg(file)
            .args(args)
            .arg(config.name)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn drbdadm_takes_the_secret_and_keeps_the_stored_node_id() {
        let up = ["up".to_owned()];
        for version in ["8.4.11", "9.2.12"] {
            for args in [&up[..], &change_secret_args("0123abcd")] {
                let commands = commands_of_drbdadm(version, args, [Some(0), Some(1)]);
                assert!(commands.contains("--cram-hmac-alg=sha256"), "{commands}");
                assert!(commands.contains("--shared-secret=0123abcd"), "{commands}");
            }
        }
        for (own_id, peer_id) in [(0, 1), (1, 0)] {
            let commands = commands_of_drbdadm("9.2.12", &up, [Some(own_id), Some(peer_id)]);
            assert!(commands.contains(&format!("new-resource hafen-data {own_id} ")), "{commands}");
        }
    }

    #[test]
    fn the_addresses_are_read_from_both_versions() {
        let version_8 =
            "_remote_host {\n address\t\tipv4 10.0.0.2:7900;\n }\n _this_host {\n address\t\tipv4 10.0.0.1:7900;";
        let version_9 = "_this_host {\n node-id 0;\n }\n path {\n _this_host ipv6 [fd00::1]:7900;\n _remote_host ipv6 [fd00::2]:7900;";
        for (shown, addresses) in
            [(version_8, ["10.0.0.1:7900", "10.0.0.2:7900"]), (version_9, ["[fd00::1]:7900", "[fd00::2]:7900"])]
        {
            assert_eq!(parse_addresses(shown), Some(addresses.map(|address| address.parse().unwrap())));
        }
        assert_eq!(parse_addresses("_this_host {\n volume 0 {"), None);
    }

    #[test]
    fn the_own_node_id_is_not_that_of_the_peer() {
        let shown = "resource \"r\" {\n    _this_host {\n        node-id\t\t\t1;\n    }\n    connection {\n        _peer_node_id 0;\n";
        assert_eq!(parse_own_node_id(shown), Some(1));
        assert_eq!(parse_own_node_id("resource r {\n    _this_host {\n"), None);
    }
}
