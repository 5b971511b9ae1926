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
    Flag,
    Required,
    /// The value is attached to the option, or is the next argument unless that is an option.
    Optional,
}
use OptionArity::{Flag, Optional, Required};

/// Short name, long names, and whether a value follows.
pub(super) type OptionTable = &'static [(char, &'static [&'static str], OptionArity)];

const CRM_ATTRIBUTE_OPTIONS: OptionTable = &[
    ('n', &["name", "attr-name"], Required),
    ('P', &["pattern"], Required),
    ('p', &["promotion"], Optional),
    ('N', &["node", "node-uname"], Required),
    ('v', &["update", "attr-value"], Required),
    ('D', &["delete"], Flag),
    ('G', &["query", "get-value"], Flag),
    ('l', &["lifetime"], Required),
    ('t', &["type"], Required),
    ('s', &["set-name"], Required),
    ('d', &["default"], Required),
    ('i', &["id", "attr-id"], Required),
    ('r', &["resource", "resource-id"], Required),
    ('z', &["utilization"], Flag),
    ('q', &["quiet"], Flag),
    ('V', &["verbose"], Flag),
];
const ATTRD_UPDATER_OPTIONS: OptionTable = &[
    ('n', &["name"], Required),
    ('P', &["pattern"], Required),
    ('U', &["update"], Required),
    ('v', &["value"], Required),
    ('B', &["update-both"], Required),
    ('D', &["delete"], Flag),
    ('G', &["query"], Flag),
    ('A', &["all"], Flag),
    ('N', &["node"], Required),
    ('S', &["section"], Required),
    ('s', &["set"], Required),
    ('d', &["delay"], Required),
    ('p', &["private"], Flag),
    ('q', &["quiet"], Flag),
    ('V', &["verbose"], Flag),
];
const CRM_NODE_OPTIONS: OptionTable = &[
    ('n', &["name"], Flag),
    ('i', &["cluster-id"], Flag),
    ('l', &["list"], Flag),
    ('p', &["partition"], Flag),
    ('q', &["quorum"], Flag),
    ('N', &["name-for-id"], Required),
    ('R', &["remove"], Required),
    ('f', &["force"], Flag),
    ('Q', &["quiet"], Flag),
    ('V', &["verbose"], Flag),
];
const CRM_RESOURCE_OPTIONS: OptionTable = &[
    ('r', &["resource"], Required),
    ('N', &["node"], Required),
    ('B', &["ban"], Flag),
    ('z', &["utilization"], Flag),
    ('m', &["meta"], Flag),
    ('g', &["get-parameter"], Required),
    ('p', &["set-parameter"], Required),
    ('d', &["delete-parameter"], Required),
    ('v', &["parameter-value"], Required),
    ('W', &["locate"], Flag),
    ('C', &["cleanup"], Flag),
    ('O', &["list-operations"], Flag),
    ('Q', &["quiet"], Flag),
    ('V', &["verbose"], Flag),
];
const CRM_MON_OPTIONS: OptionTable = &[
    ('1', &["one-shot"], Flag),
    ('r', &["inactive"], Flag),
    ('X', &["as-xml"], Flag),
    ('=', &["output-as"], Required),
];
const CIBADMIN_OPTIONS: OptionTable = &[('Q', &["query"], Flag), ('A', &["xpath"], Required)];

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
            Flag => None,
            Required => args.next().map(str::to_owned),
            Optional => args.next_if(|next| !next.starts_with('-')).map(str::to_owned),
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
                if *arity == Flag {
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
    if arity == Required && value.is_none() { Err(format!("`{arg}` needs a value")) } else { Ok((short, value)) }
}

fn unsupported_option_error(arg: &str) -> String {
    format!("`{arg}` is not supported")
}
