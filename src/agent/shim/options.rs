//! The options of Pacemaker's tools, and how they are read.

/// An option by its short name, with its value.
pub(super) type Parsed = (char, Option<String>);

pub(super) fn has(options: &[Parsed], short: char) -> bool {
    options.iter().any(|(found, _)| *found == short)
}

/// The value of an option. If it is given several times, the last one counts.
pub(super) fn value(options: &[Parsed], short: char) -> Option<&str> {
    options.iter().rev().find(|(found, _)| *found == short).and_then(|(_, value)| value.as_deref())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Takes {
    Nothing,
    Value,
    /// The value is attached to the option, or is the next argument unless that is an option.
    MaybeValue,
}
use Takes::{MaybeValue, Nothing, Value};

/// Short name, long names, and whether a value follows.
pub(super) type Known = &'static [(char, &'static [&'static str], Takes)];

const ATTRIBUTE: Known = &[
    ('n', &["name", "attr-name"], Value),
    ('P', &["pattern"], Value),
    ('p', &["promotion"], MaybeValue),
    ('N', &["node", "node-uname"], Value),
    ('v', &["update", "attr-value"], Value),
    ('D', &["delete"], Nothing),
    ('G', &["query", "get-value"], Nothing),
    ('l', &["lifetime"], Value),
    ('t', &["type"], Value),
    ('s', &["set-name"], Value),
    ('d', &["default"], Value),
    ('i', &["id", "attr-id"], Value),
    ('r', &["resource", "resource-id"], Value),
    ('z', &["utilization"], Nothing),
    ('q', &["quiet"], Nothing),
    ('V', &["verbose"], Nothing),
];
const ATTRD: Known = &[
    ('n', &["name"], Value),
    ('P', &["pattern"], Value),
    ('U', &["update"], Value),
    ('v', &["value"], Value),
    ('B', &["update-both"], Value),
    ('D', &["delete"], Nothing),
    ('G', &["query"], Nothing),
    ('A', &["all"], Nothing),
    ('N', &["node"], Value),
    ('S', &["section"], Value),
    ('s', &["set"], Value),
    ('d', &["delay"], Value),
    ('p', &["private"], Nothing),
    ('q', &["quiet"], Nothing),
    ('V', &["verbose"], Nothing),
];
const NODE: Known = &[
    ('n', &["name"], Nothing),
    ('i', &["cluster-id"], Nothing),
    ('l', &["list"], Nothing),
    ('p', &["partition"], Nothing),
    ('q', &["quorum"], Nothing),
    ('N', &["name-for-id"], Value),
    ('R', &["remove"], Value),
    ('f', &["force"], Nothing),
    ('Q', &["quiet"], Nothing),
    ('V', &["verbose"], Nothing),
];
const RESOURCE: Known = &[
    ('r', &["resource"], Value),
    ('N', &["node"], Value),
    ('B', &["ban"], Nothing),
    ('z', &["utilization"], Nothing),
    ('m', &["meta"], Nothing),
    ('g', &["get-parameter"], Value),
    ('p', &["set-parameter"], Value),
    ('d', &["delete-parameter"], Value),
    ('v', &["parameter-value"], Value),
    ('W', &["locate"], Nothing),
    ('C', &["cleanup"], Nothing),
    ('O', &["list-operations"], Nothing),
    ('Q', &["quiet"], Nothing),
    ('V', &["verbose"], Nothing),
];
const MON: Known = &[
    ('1', &["one-shot"], Nothing),
    ('r', &["inactive"], Nothing),
    ('X', &["as-xml"], Nothing),
    ('=', &["output-as"], Value),
];
const CIBADMIN: Known = &[('Q', &["query"], Nothing), ('A', &["xpath"], Value)];

pub(super) fn options_of(tool: &str) -> Option<Known> {
    Some(match tool {
        "crm_attribute" | "crm_master" => ATTRIBUTE,
        "attrd_updater" => ATTRD,
        "crm_node" => NODE,
        "crm_resource" => RESOURCE,
        "crm_mon" => MON,
        "cibadmin" => CIBADMIN,
        _ => return None,
    })
}

/// Reads options as getopt_long(3) does. Skips arguments that are not options, as the tools do: some agents give a bare
/// delay to `attrd_updater`.
pub(super) fn options(known: Known, args: &[String]) -> Result<Vec<Parsed>, String> {
    let mut parsed = Vec::new();
    let mut args = args.iter().map(String::as_str).peekable();
    while let Some(arg) = args.next() {
        let mut next = |takes: Takes| match takes {
            Nothing => None,
            Value => args.next().map(str::to_owned),
            MaybeValue => args.next_if(|next| !next.starts_with('-')).map(str::to_owned),
        };
        if let Some(long) = arg.strip_prefix("--") {
            let (name, attached) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            let (short, _, takes) =
                known.iter().find(|(_, names, _)| names.contains(&name)).ok_or_else(|| unknown(arg))?;
            let value = attached.map(str::to_owned).or_else(|| next(*takes));
            parsed.push(complete(*short, value, *takes, arg)?);
        } else if let Some(cluster) = arg.strip_prefix('-').filter(|cluster| !cluster.is_empty()) {
            let mut rest = cluster.chars();
            while let Some(short) = rest.next() {
                // Old short names: `-Q` is quiet for `crm_attribute` and `crm_master`, but query for `attrd_updater`.
                let short = match (short, known == ATTRIBUTE, known == ATTRD) {
                    ('Q', true, _) => 'q',
                    ('Q', _, true) => 'G',
                    ('U', true, _) => 'N',
                    _ => short,
                };
                let (_, _, takes) = known.iter().find(|(known, ..)| *known == short).ok_or_else(|| unknown(arg))?;
                if *takes == Nothing {
                    parsed.push((short, None));
                    continue;
                }
                let attached = Some(rest.as_str()).filter(|rest| !rest.is_empty()).map(str::to_owned);
                parsed.push(complete(short, attached.or_else(|| next(*takes)), *takes, arg)?);
                break;
            }
        }
    }
    Ok(parsed)
}

fn complete(short: char, value: Option<String>, takes: Takes, arg: &str) -> Result<Parsed, String> {
    if takes == Value && value.is_none() { Err(format!("`{arg}` needs a value")) } else { Ok((short, value)) }
}

fn unknown(arg: &str) -> String {
    format!("`{arg}` is not supported")
}
