//! Writes what agents have done on a node, as Pacemaker's status tells it.

use std::fmt::Write;

/// The digest that Pacemaker writes for an operation without parameters.
const NO_PARAMS: &str = "f2317cad3d54cec5d7d7aa7d0bf35cf8";
const UUID: &str = "2668bbeb-06d5-40f9-936d-24cb7f87006a";

/// One operation and its exit status.
#[derive(Debug, Clone)]
pub struct Operation {
    pub what: &'static str,
    /// How often it is repeated, in milliseconds; 0: it ran once.
    pub interval: u32,
    pub status: u8,
    /// The operation failed if this differs from `status`.
    pub expected: u8,
    /// When it ended, in seconds since 1970.
    pub at: u64,
    /// Further attributes, each with a space before it.
    pub more: String,
}

impl Operation {
    pub fn new(what: &'static str, interval: u32, status: u8) -> Self {
        Self { what, interval, status, expected: status, at: 1_790_000_000, more: String::new() }
    }

    pub fn write(&self, out: &mut String, resource: &str, call: usize) {
        let Self { what, interval, status, expected, at, more } = self;
        let key = format!("{call}:1:{expected}:{UUID}");
        let digest = if *interval == 0 { format!(" op-digest=\"{NO_PARAMS}\"") } else { String::new() };
        _ = writeln!(
            out,
            "<lrm_rsc_op id=\"{resource}_{what}_{interval}\" operation_key=\"{resource}_{what}_{interval}\" \
             operation=\"{what}\" crm_feature_set=\"3.16.1\" transition-key=\"{key}\" \
             transition-magic=\"0:{status};{key}\" call-id=\"{call}\" rc-code=\"{status}\" op-status=\"0\" \
             interval=\"{interval}\" last-rc-change=\"{at}\" exec-time=\"10\" queue-time=\"0\"{digest}{more}/>"
        );
    }
}

/// What was done to a resource that runs, and is well.
pub fn running(promoted: bool) -> Vec<Operation> {
    match promoted {
        true => vec![Operation::new("promote", 0, 0), Operation::new("monitor", 11_000, 8)],
        false => vec![Operation::new("start", 0, 0), Operation::new("monitor", 10_000, 0)],
    }
}

/// The operations of a resource that does not run: one probe, which found it stopped.
pub fn stopped() -> Vec<Operation> {
    vec![Operation::new("monitor", 0, 7)]
}

/// The whole history of a resource on one node. The first operation has the number `call`.
pub fn write(out: &mut String, name: &str, agent: &str, operations: &[Operation], call: usize) {
    _ = writeln!(out, "<lrm_resource id=\"{name}\" class=\"ocf\" provider=\"pacemaker\" type=\"{agent}\">");
    operations.iter().enumerate().for_each(|(place, operation)| operation.write(out, name, call + place));
    out.push_str("</lrm_resource>\n");
}
