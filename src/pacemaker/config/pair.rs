//! Turns a Pacemaker cluster of two nodes into a pair. What keeps its nodes from fencing each other at the same time
//! becomes the `pair` of the Cluster: fencing delays, `fence_heuristics_ping`, and a disk for watchdogs.

use crate::omissions::OmissionCollector;
use crate::values::parse_duration_ms;
use crate::xml::XmlElement;
use hafen_model::{FencingDevice, NodeRole, Pair, Spec};
use std::time::Duration;

const PING_AGENT: &str = "fence_heuristics_ping";
/// The settings with which Pacemaker itself gives a node a head start.
const FENCER_DELAYS: [&str; 3] = ["pcmk_delay_base", "pcmk_delay_max", "priority-fencing-delay"];

pub(crate) fn can_become_pair(spec: &Spec) -> bool {
    let voter_count = spec.nodes.values().filter(|node| node.role == NodeRole::Voter).count();
    voter_count == 2 && spec.cluster.fencing.enabled
}

/// Whether [`convert_to_pair`] replaces the fence devices of this agent, which hafen cannot run.
pub(crate) fn is_replaced_in_pair(agent: &str) -> bool {
    agent == PING_AGENT
}

/// Sets `pair`, unless a node is then left without fencing.
pub(crate) fn convert_to_pair(spec: &mut Spec, configuration: XmlElement<'_>, omissions: &mut OmissionCollector) {
    let mut pair = Pair::default();
    let mut longest_delay = longest_fencer_delay(configuration);
    for (name, device) in &mut spec.devices {
        longest_delay = longest_delay.max(device.delay.saturating_add(agent_delay(device)));
        if device.is_watchdog() {
            // The device of sbd is not blank, and Pacemaker needs it until the cluster is switched.
            pair.disk = Some(Pair::DISK_PLACEHOLDER.to_owned());
        }
        if device.agent != PING_AGENT {
            continue;
        }
        let targets = device.params.get("ping_targets").map_or("", String::as_str);
        for target in targets.split(',').map(str::trim).filter(|target| !target.is_empty()) {
            let address = target.trim_start_matches("inet6:").trim_start_matches("inet:");
            match address.parse() {
                Ok(address) if pair.ping.contains(&address) => {}
                Ok(address) => pair.ping.push(address),
                Err(_) => {
                    let message = format!("`{name}` pings `{target}`: add its address to `pair.ping` in the Cluster");
                    omissions.add_harmless_omission(configuration, message);
                }
            }
        }
    }
    remove_ping_devices(spec);
    if spec.nodes.len() != 2 || spec.nodes.values().any(|node| node.fencing.is_empty()) {
        return;
    }
    if pair.disk.is_some() {
        pair.delay = Pair::DEFAULT_DELAY_WITH_DISK;
        let message = "watchdogs need a shared disk to break a tie: name a blank one in `pair.disk` of the Cluster, \
            or replace `pair` by a witness, such as the machine of a qdevice";
        omissions.add_plan_changing_omission(configuration, message);
    } else {
        pair.delay = longest_delay.max(Pair::DEFAULT_DELAY);
    }
    for device in spec.devices.values_mut() {
        *device = device.without_delays();
    }
    spec.cluster.pair = Some(pair);
}

fn longest_fencer_delay(configuration: XmlElement<'_>) -> Duration {
    let mut longest_ms = 0;
    let mut elements = vec![configuration];
    while let Some(element) = elements.pop() {
        elements.extend(element.children());
        if !element.attr("name").is_some_and(|name| FENCER_DELAYS.contains(&name)) {
            continue;
        }
        // The value is one duration, or one for each node, as in `n1:5s;n2:0s`.
        for entry in element.attr("value").unwrap_or_default().split([';', ' ', '\t']) {
            let duration = entry.rsplit_once([':', '=']).map_or(entry, |(_node, duration)| duration);
            longest_ms = longest_ms.max(parse_duration_ms(duration).unwrap_or(0));
        }
    }
    Duration::from_millis(longest_ms)
}

fn agent_delay(device: &FencingDevice) -> Duration {
    let delay_ms = device.params.get(FencingDevice::AGENT_DELAY_PARAM).and_then(|text| parse_duration_ms(text));
    Duration::from_millis(delay_ms.unwrap_or(0))
}

fn remove_ping_devices(spec: &mut Spec) {
    spec.devices.retain(|_, device| device.agent != PING_AGENT);
    for node in spec.nodes.values_mut() {
        for level in &mut node.fencing {
            level.retain(|name| spec.devices.contains_key(name));
        }
        node.fencing.retain(|level| !level.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use crate::scope::ImportScope;
    use expect_test::expect;
    use hafen_manifest::Purpose;

    fn device_xml(name: &str, agent: &str, key: &str, value: &str) -> String {
        format!(
            r#"<primitive id="{name}" class="stonith" type="{agent}"><instance_attributes id="{name}-i">
            <nvpair id="{name}-p" name="{key}" value="{value}"/></instance_attributes></primitive>"#
        )
    }

    fn describe_import(devices: &str, topology: &str) -> String {
        let text = format!(
            r#"<cib><configuration><crm_config/><nodes><node id="1" uname="n1"/><node id="2" uname="n2"/></nodes>
            <resources>{devices}</resources><constraints/>{topology}</configuration><status/></cib>"#
        );
        let scope = ImportScope { is_pair: true, ..ImportScope::new(Purpose::Run) };
        let spec = crate::import_with_scope(&text, None, &scope).unwrap().spec;
        let agents: Vec<&str> = spec.devices.values().map(|device| device.agent.as_str()).collect();
        format!("{:?}, agents {agents:?}, levels {:?}", spec.cluster.pair, spec.nodes["n1"].fencing)
    }

    #[test]
    fn the_longest_delay_and_the_ping_targets_become_the_turns() {
        let devices = device_xml("pdu", "fence_apc", "pcmk_delay_base", "15s")
            + &device_xml("ping", "fence_heuristics_ping", "ping_targets", "192.0.2.254,inet6:2001:db8::1");
        let topology = r#"<fencing-topology><fencing-level id="l" index="1" target-pattern="n.*" devices="ping,pdu"/>
            </fencing-topology>"#;
        expect![[r#"Some(Pair { delay: 15s, ping: [192.0.2.254, 2001:db8::1], disk: None }), agents ["fence_apc"], levels [[DeviceId("pdu")]]"#]].assert_eq(&describe_import(&devices, topology));
    }

    #[test]
    fn every_kind_of_head_start_becomes_the_delay_but_never_shortens_it() {
        for (name, value, seconds) in [
            ("delay", "15", 15),
            ("delay", "5", 10),
            ("pcmk_delay_base", "2s", 10),
            ("pcmk_delay_base", "n1:0s;n2:20s", 20),
            ("pcmk_delay_max", "30", 30),
        ] {
            let description = describe_import(&device_xml("pdu", "fence_apc", name, value), "");
            assert!(description.contains(&format!("delay: {seconds}s")), "{name}={value}: {description}");
        }
    }

    #[test]
    fn sbd_becomes_watchdogs_with_another_disk() {
        expect![[r#"Some(Pair { delay: 1s, ping: [], disk: Some("/dev/disk/by-id/FILL-IN") }), agents ["watchdog"], levels [[DeviceId("sbd")]]"#]].assert_eq(&describe_import(&device_xml("sbd", "fence_sbd", "devices", "/dev/sdb"), ""));
    }

    #[test]
    fn two_nodes_without_fence_devices_are_no_pair() {
        expect!["None, agents [], levels []"].assert_eq(&describe_import("", ""));
    }
}
