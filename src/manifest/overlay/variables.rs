//! Replaces `${name}` by the value of a variable.
//!
//! First the values of all variables are collected from the cluster's overlays ([`OverlayVariables`]). Then the
//! variables in each document are replaced. A finding is reported for a variable that is declared twice, is not
//! declared, has no value, has a value of the wrong type, or is never used.
//!
//! Rules: if `${n}` is the whole value of a field, in quotes or not, the result has the type of the variable. Otherwise
//! the value is inserted into the text. `$${` gives the text `${`. Keys cannot contain variables. A value in an overlay
//! takes precedence over values in its bases, and any value takes precedence over the variable's default.

use super::layers::OverlayLayer;
use super::raw::{VariableType, is_variable_name};
use super::{MAX_OVERLAY_CHANGES, OverlayDocument, Provenance, ProvenanceKind};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::yaml::scalar::ResolvedScalar;
use crate::yaml::tree::{SourceSpan, YAML_NODE_OVERHEAD_BYTES, YamlNode, YamlScalar, YamlValue};
use hafen_model::duration;
use hafen_model::text::suggest;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of a variable's value. Variables mostly hold agent parameters, which are far shorter in practice.
const MAX_VARIABLE_VALUE_BYTES: usize = 4096;
/// The maximum number of items in a list that a variable may have as its value.
const MAX_LIST_ITEMS: usize = 1000;
/// The maximum number of bytes that variable substitution may add to one cluster's documents. Without a limit, a few
/// lines could expand to gigabytes.
const MAX_SUBSTITUTED_BYTES: usize = 16 << 20;

pub(super) struct OverlayVariables {
    declarations: BTreeMap<String, OverlayVariable>,
    used_names: BTreeSet<String>,
    provenances: Vec<Provenance>,
    substituted_bytes: usize,
    /// Whether substitution has exceeded a size limit. This ensures that the finding is reported only once.
    is_over_substitution_limit: bool,
}

struct OverlayVariable {
    value_type: VariableType,
    /// The allowed values, if the variable's type is Enum.
    choices: Vec<String>,
    declared_at: (usize, SourceSpan),
    value: Option<VariableValue>,
}

#[derive(Clone)]
struct VariableValue {
    /// The index of the file in the list of source files.
    file: usize,
    node: YamlNode,
    is_default: bool,
}

/// A piece of a string value: literal text, or a `${name}` reference.
#[derive(Debug, PartialEq)]
enum TextPiece<'a> {
    Text(&'a str),
    Variable(&'a str),
}

/// Reads the declarations and values of variables from the overlays of all layers.
pub(super) fn collect_variables(
    layers: &[OverlayLayer],
    overlays: &[OverlayDocument],
    report: &mut FindingReport,
) -> OverlayVariables {
    let used_overlays: Vec<&OverlayDocument> =
        layers.iter().filter_map(|layer| layer.overlay).map(|index| &overlays[index]).collect();
    let mut declarations: BTreeMap<String, OverlayVariable> = BTreeMap::new();
    for overlay in &used_overlays {
        declare_variables(overlay, &mut declarations, report);
    }
    // Declared variables whose name is probably misspelt under `values`. The misspelt name gets its own finding, so do
    // not also report that these variables have no value.
    let mut misspelt_names = BTreeSet::new();
    for overlay in &used_overlays {
        assign_variable_values(overlay, &mut declarations, &mut misspelt_names, report);
    }
    if let Some(top_overlay) = used_overlays.last() {
        for (name, variable) in &declarations {
            if variable.value.is_some() || misspelt_names.contains(name) {
                continue;
            }
            let location = report.format_location(variable.declared_at.0, variable.declared_at.1);
            let message = format!("`{name}` has no value: it is declared at {location}, without a default");
            let help = format!("set `{name}` under `values` of this Overlay");
            report.add(Code::UndefinedVariable, top_overlay.file, top_overlay.root.name_span(), message, Some(help));
        }
    }
    OverlayVariables {
        declarations,
        used_names: BTreeSet::new(),
        provenances: Vec::new(),
        substituted_bytes: 0,
        is_over_substitution_limit: false,
    }
}

fn declare_variables(
    overlay: &OverlayDocument,
    declarations: &mut BTreeMap<String, OverlayVariable>,
    report: &mut FindingReport,
) {
    let file = overlay.file;
    for entry in overlay.root.entries_at(&["spec", "variables"]) {
        let name = &entry.key.text;
        let Some(raw) = overlay.spec.variables.as_ref().and_then(|variables| variables.get(name)) else { continue };
        if !is_variable_name(name) {
            let help =
                "a name begins with a letter or `_`, may also contain digits and `-`, and has at most 64 characters";
            let message = format!("`{name}` is not a valid variable name");
            report.add(Code::BadName, file, entry.key_span, message, Some(help.to_owned()));
            continue;
        }
        if let Some(first_declaration) = declarations.get(name) {
            let location = report.format_location(first_declaration.declared_at.0, first_declaration.declared_at.1);
            let message = format!("the variable `{name}` is already declared at {location}");
            let help = "to give it another value, set it under `values`".to_owned();
            report.add(Code::DuplicateName, file, entry.key_span, message, Some(help));
            continue;
        }
        let choices = raw.choices.as_deref().unwrap_or_default();
        if raw.value_type == VariableType::Enum && choices.is_empty() {
            let help = "list the allowed values: `choices: [a, b]`".to_owned();
            let message = format!("the Enum `{name}` has no `choices`");
            report.add(Code::MissingField, file, entry.key_span, message, Some(help));
        } else if raw.value_type != VariableType::Enum && raw.choices.is_some() {
            let help = "write `type: Enum`".to_owned();
            let message = format!("only an Enum has `choices`, but `{name}` is of type {:?}", raw.value_type);
            report.add(Code::WrongVariableValue, file, entry.key_span, message, Some(help));
        }
        let mut value = None;
        if let Some(node) = entry.value.get("default") {
            check_variable_value(name, raw.value_type, choices, file, node, report);
            value = Some(VariableValue { file, node: node.clone(), is_default: true });
        }
        let declared_at = (file, entry.key_span);
        declarations.insert(
            name.clone(),
            OverlayVariable { value_type: raw.value_type, choices: choices.to_vec(), declared_at, value },
        );
    }
}

fn assign_variable_values(
    overlay: &OverlayDocument,
    declarations: &mut BTreeMap<String, OverlayVariable>,
    misspelt_names: &mut BTreeSet<String>,
    report: &mut FindingReport,
) {
    let file = overlay.file;
    let names: Vec<String> = declarations.keys().cloned().collect();
    for entry in overlay.root.entries_at(&["spec", "values"]) {
        let name = &entry.key.text;
        let Some(variable) = declarations.get_mut(name) else {
            let help = did_you_mean(name, names.iter().map(String::as_str))
                .unwrap_or_else(|| format!("declare it: `variables: {{ {name}: {{ type: String }} }}`"));
            let message = format!("`{name}` is not a variable of this overlay or its bases");
            report.add(Code::UndefinedVariable, file, entry.key_span, message, Some(help));
            misspelt_names.extend(suggest::closest_match(name, names.iter().map(String::as_str)).map(str::to_owned));
            continue;
        };
        check_variable_value(name, variable.value_type, &variable.choices, file, &entry.value, report);
        variable.value = Some(VariableValue { file, node: entry.value.clone(), is_default: false });
    }
}

/// Checks a value against the type of its variable.
fn check_variable_value(
    name: &str,
    value_type: VariableType,
    choices: &[String],
    file: usize,
    node: &YamlNode,
    report: &mut FindingReport,
) {
    let error = match (&node.value, value_type) {
        (YamlValue::List(items), VariableType::List) if items.len() > MAX_LIST_ITEMS => {
            VariableValueError::new(format!("`{name}` has {} items; the limit is {MAX_LIST_ITEMS}", items.len()))
        }
        (YamlValue::List(items), VariableType::List) => {
            for item in items {
                if let Err(error) = check_scalar_variable_value(name, value_type, choices, item) {
                    error.report(file, item, report);
                }
            }
            return;
        }
        (YamlValue::List(_) | YamlValue::Map(_), _) => {
            VariableValueError::new(format!("`{name}` is of type {value_type:?} and needs a single value"))
        }
        (YamlValue::Scalar(scalar), VariableType::List) => {
            VariableValueError::new(format!("`{name}` is a List and needs a list of values"))
                .with_help(format!("write `[{}]`", scalar.text))
        }
        (YamlValue::Scalar(_), _) => match check_scalar_variable_value(name, value_type, choices, node) {
            Ok(()) => return,
            Err(error) => error,
        },
    };
    error.report(file, node, report);
}

/// The finding for a value that does not fit its variable.
struct VariableValueError {
    message: String,
    help: Option<String>,
}

impl VariableValueError {
    fn new(message: String) -> Self {
        Self { message, help: None }
    }

    fn with_help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }

    fn report(self, file: usize, node: &YamlNode, report: &mut FindingReport) {
        report.add(Code::WrongVariableValue, file, node.short_span(), self.message, self.help);
    }
}

/// Checks a scalar, or an item of a List.
fn check_scalar_variable_value(
    name: &str,
    value_type: VariableType,
    choices: &[String],
    node: &YamlNode,
) -> Result<(), VariableValueError> {
    let YamlValue::Scalar(scalar) = &node.value else {
        return Err(VariableValueError::new(format!("the items of `{name}` must be single values")));
    };
    let text = scalar.text.as_str();
    if text.len() > MAX_VARIABLE_VALUE_BYTES {
        let message =
            format!("the value of `{name}` has {} bytes; the limit is {MAX_VARIABLE_VALUE_BYTES}", text.len());
        return Err(VariableValueError::new(message));
    }
    if text.contains("${") {
        let help = "values are literal; combine the variables where they are used";
        return Err(VariableValueError::new(format!("the value of `{name}` refers to a variable")).with_help(help));
    }
    let is_string = scalar.resolve() == ResolvedScalar::Str;
    let is_ambiguous = scalar.yaml11_meaning().is_some();
    match value_type {
        VariableType::String | VariableType::List => {
            if !is_string || is_ambiguous {
                let message = format!("`{name}` needs a string, but `{text}` without quotes is not a string");
                return Err(VariableValueError::new(message).with_help(format!("write `\"{text}\"`")));
            }
        }
        VariableType::Integer => {
            if is_ambiguous || text.parse::<i64>().is_err() {
                return Err(VariableValueError::new(format!(
                    "`{name}` is an Integer, but `{text}` is not a whole number"
                )));
            }
            if !scalar.is_plain {
                let help = format!("write `{text}` without quotes");
                return Err(VariableValueError::new(format!("`{name}` is an Integer, not a string")).with_help(help));
            }
        }
        VariableType::Duration => {
            if !is_string {
                let help = format!("write `{text}s` or `{text}ms`");
                return Err(VariableValueError::new(format!("`{name}` is a Duration, but `{text}` has no unit"))
                    .with_help(help));
            }
            if let Err(error) = duration::parse(text) {
                let message = format!("`{name}` is a Duration: {}", error.message());
                return Err(VariableValueError::new(message).with_help(error.help()));
            }
        }
        VariableType::Boolean => {
            if !matches!(scalar.resolve(), ResolvedScalar::Bool(_)) {
                let help = "write `true` or `false`, without quotes";
                return Err(VariableValueError::new(format!("`{name}` is a Boolean and must be `true` or `false`"))
                    .with_help(help));
            }
        }
        VariableType::Enum => {
            if !is_string || !choices.iter().any(|choice| choice == text) {
                let quoted_choices: Vec<String> = choices.iter().map(|choice| format!("`{choice}`")).collect();
                let help = did_you_mean(text, choices.iter().map(String::as_str))
                    .unwrap_or_else(|| format!("one of {}", quoted_choices.join(", ")));
                return Err(
                    VariableValueError::new(format!("`{text}` is not among the choices of `{name}`")).with_help(help)
                );
            }
        }
    }
    Ok(())
}

/// A variable that a string refers to, with its value.
struct ResolvedVariableReference<'a> {
    name: &'a str,
    value_type: VariableType,
    value: VariableValue,
}

impl OverlayVariables {
    /// Replaces all `${name}` references in a node by their values. Returns false if some could not be replaced; the
    /// report then has the reasons.
    pub fn substitute(&mut self, file: usize, node: &mut YamlNode, report: &mut FindingReport) -> bool {
        match &mut node.value {
            YamlValue::Scalar(scalar) if !scalar.text.contains("${") => true,
            YamlValue::Scalar(_) => self.substitute_scalar(file, node, report),
            YamlValue::List(items) => {
                let mut is_fully_replaced = true;
                for item in items {
                    is_fully_replaced &= self.substitute(file, item, report);
                }
                is_fully_replaced
            }
            YamlValue::Map(entries) => {
                let mut is_fully_replaced = true;
                for entry in entries {
                    if entry.key.text.contains("${") {
                        let help = "write the key literally, or set it with a patch in each overlay";
                        let message = format!("the key `{}` contains a variable, which is not allowed", entry.key.text);
                        report.add(Code::BadVariableReference, file, entry.key_span, message, Some(help.to_owned()));
                        is_fully_replaced = false;
                    }
                    is_fully_replaced &= self.substitute(file, &mut entry.value, report);
                }
                is_fully_replaced
            }
        }
    }

    fn substitute_scalar(&mut self, file: usize, node: &mut YamlNode, report: &mut FindingReport) -> bool {
        let YamlValue::Scalar(scalar) = &node.value else { return true };
        let text = scalar.text.clone();
        let span = node.span;
        let pieces = match split_text_and_variables(&text) {
            Ok(pieces) => pieces,
            Err(error) => {
                let help = "write `${name}` for a variable, `$${` for a literal `${`".to_owned();
                report.add(Code::BadVariableReference, file, span, error.to_string(), Some(help));
                return false;
            }
        };
        let Some(references) = self.resolve_references(&pieces, file, span, report) else { return false };
        if !self.count_substituted_bytes(file, span, &references, report) {
            return false;
        }
        if let ([_], [reference]) = (pieces.as_slice(), references.as_slice()) {
            *node = self.yaml_node_from_variable(reference, file, span);
            return true;
        }
        if let Some(list) = references.iter().find(|reference| reference.value_type == VariableType::List) {
            let message = format!("`{}` is a List and cannot be part of a string", list.name);
            let help = format!("write `${{{}}}` alone, as the whole value", list.name);
            report.add(Code::BadVariableReference, file, span, message, Some(help));
            return false;
        }
        if !references.is_empty() {
            let mut variables = Vec::new();
            for ResolvedVariableReference { name, value, .. } in &references {
                variables.push(((*name).to_owned(), (value.file, value.node.short_span())));
            }
            let kind = ProvenanceKind::Text { original_text: text.clone(), variables };
            self.provenances.push(Provenance { used_at: (file, span), kind });
            node.span.provenance_id = self.provenances.len() as u32;
        }
        node.value = YamlValue::Scalar(YamlScalar { text: interpolate(&pieces, &references), is_plain: false });
        true
    }

    /// Looks up the variables of a string, in order. Returns `None` if one of them is unknown or has no value.
    fn resolve_references<'a>(
        &mut self,
        pieces: &[TextPiece<'a>],
        file: usize,
        span: SourceSpan,
        report: &mut FindingReport,
    ) -> Option<Vec<ResolvedVariableReference<'a>>> {
        let mut references = Vec::new();
        let mut are_all_resolved = true;
        for piece in pieces {
            let TextPiece::Variable(name) = *piece else { continue };
            self.used_names.insert(name.to_owned());
            match self.declarations.get(name) {
                Some(OverlayVariable { value_type, value: Some(value), .. }) => {
                    references.push(ResolvedVariableReference { name, value_type: *value_type, value: value.clone() });
                }
                // The variable is declared but has no value. `collect_variables` has already reported that.
                Some(_) => are_all_resolved = false,
                None => {
                    are_all_resolved = false;
                    self.report_undeclared(name, file, span, report);
                }
            }
        }
        are_all_resolved.then_some(references)
    }

    fn report_undeclared(&self, name: &str, file: usize, span: SourceSpan, report: &mut FindingReport) {
        let help = match suggest::closest_match(name, self.declarations.keys().map(String::as_str)) {
            Some(nearest) => format!("did you mean `${{{nearest}}}`?"),
            None => format!(
                "declare it in an Overlay: `variables: {{ {name}: {{ type: String }} }}`; write `$${{` for a \
                 literal `${{`"
            ),
        };
        report.add(Code::UndefinedVariable, file, span, format!("`${{{name}}}` is not declared"), Some(help));
    }

    /// Builds the YAML node that replaces a value consisting only of `${name}`. The node has the variable's type.
    fn yaml_node_from_variable(
        &mut self,
        reference: &ResolvedVariableReference,
        file: usize,
        span: SourceSpan,
    ) -> YamlNode {
        let kind = ProvenanceKind::Variable { name: reference.name.to_owned(), is_default: reference.value.is_default };
        self.provenances.push(Provenance { used_at: (file, span), kind });
        let mut node = reference.value.node.clone();
        set_provenance(&mut node, self.provenances.len() as u32);
        if let YamlValue::Scalar(scalar) = &mut node.value
            && matches!(reference.value_type, VariableType::String | VariableType::Duration | VariableType::Enum)
        {
            scalar.is_plain = false;
        }
        node
    }

    /// Adds the size of these variable values to the running total. Returns false, and reports it once, if the
    /// substitution limits are exceeded.
    fn count_substituted_bytes(
        &mut self,
        file: usize,
        span: SourceSpan,
        references: &[ResolvedVariableReference],
        report: &mut FindingReport,
    ) -> bool {
        for reference in references {
            self.substituted_bytes += match &reference.value.node.value {
                YamlValue::Scalar(scalar) => YAML_NODE_OVERHEAD_BYTES + scalar.text.len(),
                YamlValue::List(items) => items.len() * (YAML_NODE_OVERHEAD_BYTES + MAX_VARIABLE_VALUE_BYTES / 64),
                YamlValue::Map(_) => YAML_NODE_OVERHEAD_BYTES,
            };
        }
        let is_within_limit =
            self.substituted_bytes <= MAX_SUBSTITUTED_BYTES && self.provenances.len() < MAX_OVERLAY_CHANGES;
        if !is_within_limit && !self.is_over_substitution_limit {
            self.is_over_substitution_limit = true;
            report.add(
                Code::LimitExceeded,
                file,
                span,
                "these documents are too large after their variables are replaced",
                None,
            );
        }
        is_within_limit
    }

    /// Reports variables that are never used. If the manifests have errors, nothing is reported, because some
    /// references may not have been read.
    pub fn report_unused(&self, report: &mut FindingReport) {
        if report.has_errors() {
            return;
        }
        for (name, variable) in self.declarations.iter().filter(|(name, _)| !self.used_names.contains(*name)) {
            let message = format!("the variable `{name}` is never used");
            let help = format!("use it as `${{{name}}}`, or remove it");
            report.add(Code::NoEffect, variable.declared_at.0, variable.declared_at.1, message, Some(help));
        }
    }

    /// The record of all variable substitutions. [`SourceSpan::provenance_id`] refers to its entries.
    pub fn into_provenances(self) -> Vec<Provenance> {
        self.provenances
    }
}

/// Marks a node and all its descendants as coming from the variable or patch with this `provenance_id`.
pub(super) fn set_provenance(node: &mut YamlNode, provenance_id: u32) {
    set_span_provenance(&mut node.span, provenance_id);
    match &mut node.value {
        YamlValue::Scalar(_) => {}
        YamlValue::List(items) => {
            for item in items {
                set_provenance(item, provenance_id);
            }
        }
        YamlValue::Map(entries) => {
            for entry in entries {
                set_span_provenance(&mut entry.key_span, provenance_id);
                set_provenance(&mut entry.value, provenance_id);
            }
        }
    }
}

/// Sets the provenance only if the span has none yet, so that a variable inside a patch is still reported as a
/// variable.
fn set_span_provenance(span: &mut SourceSpan, provenance_id: u32) {
    if span.provenance_id == 0 {
        span.provenance_id = provenance_id;
    }
}

/// Concatenates the pieces of a string, with the values of its variables inserted. `references` has one entry for each
/// [`TextPiece::Variable`], in order.
fn interpolate(pieces: &[TextPiece], references: &[ResolvedVariableReference]) -> String {
    let mut values = references.iter().map(|reference| &reference.value.node.value);
    let mut interpolated_text = String::new();
    for piece in pieces {
        match piece {
            TextPiece::Text(text) => interpolated_text += text,
            TextPiece::Variable(_) => {
                if let Some(YamlValue::Scalar(scalar)) = values.next() {
                    interpolated_text += &scalar.text;
                }
            }
        }
    }
    interpolated_text
}

/// A `${` that does not begin a valid reference to a variable.
#[derive(Debug, PartialEq, thiserror::Error)]
enum VariableReferenceError<'a> {
    #[error("`{0}` is not closed")]
    Unclosed(&'a str),
    #[error("`${{{0}}}` is not a valid variable reference")]
    InvalidName(&'a str),
}

/// Splits a string into plain text and variables.
fn split_text_and_variables(text: &str) -> Result<Vec<TextPiece<'_>>, VariableReferenceError<'_>> {
    let mut pieces = Vec::new();
    let mut unparsed_text = text;
    while let Some(reference_start) = unparsed_text.find("${") {
        if let Some(text_before_escape) = unparsed_text[..reference_start].strip_suffix('$') {
            pieces.extend([TextPiece::Text(text_before_escape), TextPiece::Text("${")]);
            unparsed_text = &unparsed_text[reference_start + 2..];
            continue;
        }
        pieces.push(TextPiece::Text(&unparsed_text[..reference_start]));
        let Some(closing_brace_offset) = unparsed_text[reference_start..].find('}') else {
            return Err(VariableReferenceError::Unclosed(&unparsed_text[reference_start..]));
        };
        let name = &unparsed_text[reference_start + 2..reference_start + closing_brace_offset];
        if !is_variable_name(name) {
            return Err(VariableReferenceError::InvalidName(name));
        }
        pieces.push(TextPiece::Variable(name));
        unparsed_text = &unparsed_text[reference_start + closing_brace_offset + 1..];
    }
    pieces.push(TextPiece::Text(unparsed_text));
    pieces.retain(|piece| *piece != TextPiece::Text(""));
    Ok(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_split_at_references_and_two_dollars_escape_one() {
        use TextPiece::{Text, Variable};
        assert_eq!(split_text_and_variables("${a}").unwrap(), [Variable("a")]);
        assert_eq!(
            split_text_and_variables("x${a}${b-1}.y").unwrap(),
            [Text("x"), Variable("a"), Variable("b-1"), Text(".y")]
        );
        assert_eq!(split_text_and_variables("$${a} $x $").unwrap(), [Text("${"), Text("a} $x $")]);
        assert_eq!(split_text_and_variables("$$${a}").unwrap(), [Text("$"), Text("${"), Text("a}")]);
        for invalid_text in ["${a", "${}", "${a:-b}", "${ a }", "${a.b}", "${1a}"] {
            assert!(split_text_and_variables(invalid_text).is_err(), "{invalid_text}");
        }
    }
}
