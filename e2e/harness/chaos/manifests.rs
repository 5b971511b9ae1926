//! The manifests of an episode. They set no timeout. All services but PostgreSQL run `e2e/harness/lab/Holder`.

use super::case::{Extra, Setup, Shape};
use super::event::{Service, node_name};
use super::model::{BACKEND_COUNT, Definition, Definitions};
use crate::manifests::document;

/// The git server of a cluster with [`Extra::Source`].
pub const SOURCE_URL: &str = "/srv/shared/source.git";
const BALANCER_PORT: u16 = 80;

pub fn address(service: Service, definition: Definition) -> String {
    let first = if definition.has_second_address { 111 } else { 101 };
    format!("10.77.0.{}", first + service as u8)
}

/// Both addresses that a service can have.
pub fn addresses(service: Service) -> [String; 2] {
    [false, true].map(|has_second_address| address(service, Definition { has_second_address, ..Definition::default() }))
}

fn port(service: Service) -> u16 {
    8001 + service as u16
}

/// Where clients send their requests.
pub fn endpoint(service: Service, definition: Definition) -> String {
    format!("{}:{}", address(service, definition), if service == Service::Shop { BALANCER_PORT } else { port(service) })
}

/// The name by which commands stop and start a service.
pub fn resource_name(service: Service, definition: Definition) -> String {
    match definition.rename_count {
        _ if service.is_clone() => format!("{service}-replicas"),
        0 => service.to_string(),
        count => format!("{service}{count}"),
    }
}

/// Everything but PostgreSQL, whose files `hafen new service` writes. `number` makes each commit differ.
pub fn text(setup: &Setup, definitions: &Definitions, number: u64) -> String {
    let mut text = cluster_documents(setup, number);
    for (service, definition) in definitions {
        text += &service_documents(setup, *service, *definition);
        if let Some(first) = service.dependency() {
            let (first, then) = (resource_name(first, definitions[&first]), resource_name(*service, *definition));
            let spec = format!("first: {{ resource: {first} }}, then: {{ resource: {then} }}");
            text += &document("Order", &format!("{service}-order"), &spec);
        }
    }
    text
}

/// Each level has one device.
pub fn fencing_levels(shape: Shape) -> &'static [&'static str] {
    match shape {
        Shape::Watchdogs => &["watchdog"],
        Shape::DevicesAndWatchdogs => &["pdu-a", "watchdog"],
        Shape::ThreeNodes | Shape::FiveNodes | Shape::Witness | Shape::Pair => &["pdu-a", "pdu-b"],
    }
}

fn cluster_documents(setup: &Setup, number: u64) -> String {
    let action = if setup.has(Extra::PowerOff) { "Off" } else { "Reboot" };
    let mut spec = format!("fencing: {{ action: \"{action}\", maxFences: 1000 }}");
    if setup.shape == Shape::Pair {
        spec += ", pair: {}";
    }
    if setup.has(Extra::Confirmation) {
        // As `hafen new cluster` writes it.
        spec += ", confirmation: { deadline: 3m }";
    }
    if setup.has(Extra::Source) {
        spec += &format!(", source: {{ url: {SOURCE_URL}, interval: 5s }}");
    }
    let metadata = format!("lab, annotations: {{ commit: \"{number}\" }}");
    let mut text = document("Cluster", &metadata, &spec);
    let devices = fencing_levels(setup.shape);
    for device in devices {
        let spec = match *device {
            "watchdog" => "agent: watchdog".to_owned(),
            pdu => format!("agent: fence_lab, params: {{ pdu: {pdu} }}"),
        };
        text += &document("FencingDevice", device, &spec);
    }
    for number in 1..=setup.shape.node_count() {
        let role = if setup.shape == Shape::Witness && number == 3 { "Witness" } else { "Voter" };
        let (addresses, levels) = (format!("10.77.0.1{number}, 10.78.0.1{number}"), devices.join("], ["));
        let spec = format!("role: {role}, addresses: [{addresses}], fencing: [[{levels}]]");
        text += &document("Node", &node_name(number - 1), &spec);
    }
    text
}

fn service_documents(setup: &Setup, service: Service, definition: Definition) -> String {
    let name = resource_name(service, definition);
    let address = format!("address: {}/24", address(service, definition));
    let copies = match service {
        Service::Shop => BACKEND_COUNT,
        Service::Front | Service::Dir | Service::Orders => setup.shape.node_count(),
        Service::Web | Service::Mail | Service::Wiki => 1,
    };
    let params = [
        ("name", service.to_string()),
        ("port", port(service).to_string()),
        ("copies", copies.to_string()),
        ("promotable", if service == Service::Dir { "yes" } else { "no" }.to_owned()),
        ("tag", definition.version.to_string()),
    ];
    match service {
        Service::Web => document("Resource", &name, &format!("{}, {address}", ocf_agent(&params))),
        Service::Front => document("Resource", &name, &format!("{}, {address}, stateless: true", ocf_agent(&params))),
        Service::Mail | Service::Wiki => document("Resource", &name, &format!("{}, {address}", unit(service, &params))),
        Service::Dir => {
            document("Resource", "dir", &format!("{}, {address}", ocf_agent(&params)))
                + &document("Clone", &name, "resource: dir, promotable: {}")
        }
        Service::Shop => {
            let update = "update: { atLeast: 1, minHealthy: 1s }";
            let backends = format!("backends: {{ resource: {name}, port: {} }}", port(service));
            document("Resource", "shop-backend", &unit(service, &params))
                + &document("Clone", &name, &format!("resource: shop-backend, max: {copies}, {update}"))
                + &document(
                    "Balancer",
                    "shop",
                    &format!("{address}, port: {BALANCER_PORT}, {backends}, check: {{ path: / }}"),
                )
        }
        Service::Orders => String::new(),
    }
}

fn ocf_agent(params: &[(&str, String)]) -> String {
    let params = Vec::from_iter(params.iter().map(|(name, value)| format!("{name}: \"{value}\"")));
    format!("agent: \"ocf:chaos:Holder\", params: {{ {} }}", params.join(", "))
}

fn unit(service: Service, params: &[(&str, String)]) -> String {
    let mut text = "[Service]\\nExecStart=/opt/lab/Holder run\\n".to_owned();
    for (name, value) in params {
        text += &format!("Environment=OCF_RESKEY_{name}={value}\\n");
    }
    let path = format!("/etc/systemd/system/chaos-{service}.service");
    format!("agent: \"systemd:chaos-{service}\", files: {{ {path}: {{ text: \"{text}\" }} }}")
}
