//! The options of Pacemaker's tools, and how they are read.

use super::error::UsageError;

/// An option from the command line: its short name, and its value if it has one.
pub(super) type ParsedOption = (char, Option<String>);

pub(super) fn has_option(options: &[ParsedOption], short_name: char) -> bool {
    options.iter().any(|(name, _)| *name == short_name)
}

/// The value of an option. If it is given several times, the last one counts.
pub(super) fn option_value(options: &[ParsedOption], short_name: char) -> Option<&str> {
    options.iter().rev().find(|(name, _)| *name == short_name).and_then(|(_, value)| value.as_deref())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OptionArity {
    Flag,
    Required,
    /// The option may have a value. The value is attached to it, or is the next argument unless that begins with `-`.
    Optional,
}
use OptionArity::{Flag, Optional, Required};

/// The options of one tool. Each entry has the short name, the long names, and whether the option takes a value.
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
    ('l', &["lifetime"], Required),
    ('R', &["refresh"], Flag),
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
const CIBADMIN_OPTIONS: OptionTable = &[('Q', &["query"], Flag), ('A', &["xpath"], Required), ('l', &["local"], Flag)];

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
pub(super) fn parse_options(table: OptionTable, args: &[String]) -> Result<Vec<ParsedOption>, UsageError> {
    let mut parser = OptionParser { table, args: args.iter().peekable(), parsed_options: Vec::new() };
    while let Some(arg) = parser.args.next() {
        if let Some(long_option) = arg.strip_prefix("--") {
            parser.parse_long_option(arg, long_option)?;
        } else if let Some(short_options) = arg.strip_prefix('-') {
            parser.parse_short_options(arg, short_options)?;
        }
    }
    Ok(parser.parsed_options)
}

struct OptionParser<'a> {
    table: OptionTable,
    /// The arguments that are not parsed yet.
    args: std::iter::Peekable<std::slice::Iter<'a, String>>,
    parsed_options: Vec<ParsedOption>,
}

impl OptionParser<'_> {
    /// Parses `--name` or `--name=value`. `long_option` is `arg` without its dashes.
    fn parse_long_option(&mut self, arg: &str, long_option: &str) -> Result<(), UsageError> {
        let (name, attached_value) = match long_option.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (long_option, None),
        };
        let Some(&(short_name, _, arity)) = self.table.iter().find(|(_, names, _)| names.contains(&name)) else {
            return Err(UsageError::UnknownOption(arg.to_owned()));
        };
        self.push_option(arg, short_name, arity, attached_value)
    }

    /// Parses a group of short options, of which the last may have a value. `short_options` is `arg` without its dash.
    fn parse_short_options(&mut self, arg: &str, short_options: &str) -> Result<(), UsageError> {
        let mut remaining_letters = short_options.chars();
        while let Some(given_letter) = remaining_letters.next() {
            let short_name = self.resolve_alias(given_letter);
            let Some(&(_, _, arity)) = self.table.iter().find(|(name, ..)| *name == short_name) else {
                return Err(UsageError::UnknownOption(arg.to_owned()));
            };
            if arity != Flag {
                let attached_value = Some(remaining_letters.as_str()).filter(|value| !value.is_empty());
                return self.push_option(arg, short_name, arity, attached_value);
            }
            self.parsed_options.push((short_name, None));
        }
        Ok(())
    }

    /// Translates old short names: `-Q` is quiet for `crm_attribute` and `crm_master`, but query for `attrd_updater`.
    fn resolve_alias(&self, short_name: char) -> char {
        match short_name {
            'Q' if self.table == CRM_ATTRIBUTE_OPTIONS => 'q',
            'Q' if self.table == ATTRD_UPDATER_OPTIONS => 'G',
            'U' if self.table == CRM_ATTRIBUTE_OPTIONS => 'N',
            _ => short_name,
        }
    }

    /// Records an option. Without an attached value, the next argument may be its value.
    fn push_option(
        &mut self,
        arg: &str,
        short_name: char,
        arity: OptionArity,
        attached_value: Option<&str>,
    ) -> Result<(), UsageError> {
        let value = match (attached_value, arity) {
            (Some(value), _) => Some(value.to_owned()),
            (None, Flag) => None,
            (None, Required) => Some(self.args.next().ok_or_else(|| UsageError::MissingValue(arg.to_owned()))?.clone()),
            (None, Optional) => self.args.next_if(|next| !next.starts_with('-')).cloned(),
        };
        self.parsed_options.push((short_name, value));
        Ok(())
    }
}
