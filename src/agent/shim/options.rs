//! The options of Pacemaker's tools, and how they are read.

/// An option by its short name, with its value.
pub(super) type ParsedOption = (char, Option<String>);

pub(super) fn has_option(options: &[ParsedOption], short: char) -> bool {
    options.iter().any(|(name, _)| *name == short)
}

/// The value of an option. If it is given several times, the last one counts.
pub(super) fn option_value(options: &[ParsedOption], short: char) -> Option<&str> {
    options.iter().rev().find(|(name, _)| *name == short).and_then(|(_, value)| value.as_deref())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionArity {
    NoValue,
    RequiredValue,
    /// The value is attached to the option, or is the next argument unless that is an option.
    OptionalValue,
}
use OptionArity::{NoValue, OptionalValue, RequiredValue};

/// Short name, long names, and whether a value follows.
pub(super) type OptionTable = &'static [(char, &'static [&'static str], OptionArity)];

const CRM_ATTRIBUTE_OPTIONS: OptionTable = &[
    ('n', &["name", "attr-name"], RequiredValue),
    ('P', &["pattern"], RequiredValue),
    ('p', &["promotion"], OptionalValue),
    ('N', &["node", "node-uname"], RequiredValue),
    ('v', &["update", "attr-value"], RequiredValue),
    ('D', &["delete"], NoValue),
    ('G', &["query", "get-value"], NoValue),
    ('l', &["lifetime"], RequiredValue),
    ('t', &["type"], RequiredValue),
    ('s', &["set-name"], RequiredValue),
    ('d', &["default"], RequiredValue),
    ('i', &["id", "attr-id"], RequiredValue),
    ('r', &["resource", "resource-id"], RequiredValue),
    ('z', &["utilization"], NoValue),
    ('q', &["quiet"], NoValue),
    ('V', &["verbose"], NoValue),
];
const ATTRD_UPDATER_OPTIONS: OptionTable = &[
    ('n', &["name"], RequiredValue),
    ('P', &["pattern"], RequiredValue),
    ('U', &["update"], RequiredValue),
    ('v', &["value"], RequiredValue),
    ('B', &["update-both"], RequiredValue),
    ('D', &["delete"], NoValue),
    ('G', &["query"], NoValue),
    ('A', &["all"], NoValue),
    ('N', &["node"], RequiredValue),
    ('S', &["section"], RequiredValue),
    ('s', &["set"], RequiredValue),
    ('d', &["delay"], RequiredValue),
    ('p', &["private"], NoValue),
    ('q', &["quiet"], NoValue),
    ('V', &["verbose"], NoValue),
];
const CRM_NODE_OPTIONS: OptionTable = &[
    ('n', &["name"], NoValue),
    ('i', &["cluster-id"], NoValue),
    ('l', &["list"], NoValue),
    ('p', &["partition"], NoValue),
    ('q', &["quorum"], NoValue),
    ('N', &["name-for-id"], RequiredValue),
    ('R', &["remove"], RequiredValue),
    ('f', &["force"], NoValue),
    ('Q', &["quiet"], NoValue),
    ('V', &["verbose"], NoValue),
];
const CRM_RESOURCE_OPTIONS: OptionTable = &[
    ('r', &["resource"], RequiredValue),
    ('N', &["node"], RequiredValue),
    ('B', &["ban"], NoValue),
    ('z', &["utilization"], NoValue),
    ('m', &["meta"], NoValue),
    ('g', &["get-parameter"], RequiredValue),
    ('p', &["set-parameter"], RequiredValue),
    ('d', &["delete-parameter"], RequiredValue),
    ('v', &["parameter-value"], RequiredValue),
    ('W', &["locate"], NoValue),
    ('C', &["cleanup"], NoValue),
    ('O', &["list-operations"], NoValue),
    ('Q', &["quiet"], NoValue),
    ('V', &["verbose"], NoValue),
];
const CRM_MON_OPTIONS: OptionTable = &[
    ('1', &["one-shot"], NoValue),
    ('r', &["inactive"], NoValue),
    ('X', &["as-xml"], NoValue),
    ('=', &["output-as"], RequiredValue),
];
const CIBADMIN_OPTIONS: OptionTable = &[('Q', &["query"], NoValue), ('A', &["xpath"], RequiredValue)];

pub(super) fn option_table_of(tool: &str) -> Option<OptionTable> {
    Some(match tool {
        "crm_attribute" | "crm_master" => CRM_ATTRIBUTE_OPTIONS,
        "attrd_updater" => ATTRD_UPDATER_OPTIONS,
        "crm_node" => CRM_NODE_OPTIONS,
        "crm_resource" => CRM_RESOURCE_OPTIONS,
        "crm_mon" => CRM_MON_OPTIONS,
        "cibadmin" => CIBADMIN_OPTIONS,
        _ => return None,
    })
}

/// Reads options as getopt_long(3) does. Skips arguments that are not options, as the tools do: some agents give a bare
/// delay to `attrd_updater`.
pub(super) fn parse_options(table: OptionTable, args: &[String]) -> Result<Vec<ParsedOption>, String> {
    let mut parsed = Vec::new();
    let mut args = args.iter().map(String::as_str).peekable();
    while let Some(arg) = args.next() {
        let mut next_value = |arity: OptionArity| match arity {
            NoValue => None,
            RequiredValue => args.next().map(str::to_owned),
            OptionalValue => args.next_if(|next| !next.starts_with('-')).map(str::to_owned),
        };
        if let Some(long) = arg.strip_prefix("--") {
            let (name, attached_value) = long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            let (short, _, arity) = table
                .iter()
                .find(|(_, names, _)| names.contains(&name))
                .ok_or_else(|| unsupported_option_error(arg))?;
            let value = attached_value.map(str::to_owned).or_else(|| next_value(*arity));
            parsed.push(require_value(*short, value, *arity, arg)?);
        } else if let Some(short_flags) = arg.strip_prefix('-').filter(|short_flags| !short_flags.is_empty()) {
            let mut rest = short_flags.chars();
            while let Some(short) = rest.next() {
                // Old short names: `-Q` is quiet for `crm_attribute` and `crm_master`, but query for `attrd_updater`.
                let short = match (short, table == CRM_ATTRIBUTE_OPTIONS, table == ATTRD_UPDATER_OPTIONS) {
                    ('Q', true, _) => 'q',
                    ('Q', _, true) => 'G',
                    ('U', true, _) => 'N',
                    _ => short,
                };
                let (_, _, arity) =
                    table.iter().find(|(name, ..)| *name == short).ok_or_else(|| unsupported_option_error(arg))?;
                if *arity == NoValue {
                    parsed.push((short, None));
                    continue;
                }
                let attached_value = Some(rest.as_str()).filter(|rest| !rest.is_empty()).map(str::to_owned);
                parsed.push(require_value(short, attached_value.or_else(|| next_value(*arity)), *arity, arg)?);
                break;
            }
        }
    }
    Ok(parsed)
}

fn require_value(short: char, value: Option<String>, arity: OptionArity, arg: &str) -> Result<ParsedOption, String> {
    if arity == RequiredValue && value.is_none() { Err(format!("`{arg}` needs a value")) } else { Ok((short, value)) }
}

fn unsupported_option_error(arg: &str) -> String {
    format!("`{arg}` is not supported")
}
