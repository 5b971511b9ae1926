//! Converts the rules of Location documents to the model, and checks them.
//!
//! A [`RawRule`] becomes a [`Rule`] if it is valid. A rule must set exactly one kind of condition, such as `all` or
//! `key`. A comparison needs an operator, and a value if that operator takes one.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use crate::schema::raw::{RawCalendar, RawRule};
use crate::yaml::tree::SourceSpan;
use hafen_model::{CalendarRange, Field, LabelComparison, Operator, Rule};

/// Converts the `rule` of a Location to the model. Returns `None` only for rules that [`check`] refuses.
pub fn resolve_rule(raw: &RawRule) -> Option<Rule> {
    if let Some(rules) = &raw.all {
        return resolve_rules(rules).map(Rule::All);
    }
    if let Some(rules) = &raw.any {
        return resolve_rules(rules).map(Rule::Any);
    }
    if let Some(between) = &raw.between {
        return Some(Rule::Between(between.from.map(|from| from.0), between.until.map(|until| until.0)));
    }
    if let Some(time) = &raw.after {
        return Some(Rule::After(time.0));
    }
    if let Some(time) = &raw.before {
        return Some(Rule::Before(time.0));
    }
    if let Some(calendar) = &raw.calendar {
        return Some(Rule::Calendar(calendar_ranges(calendar).collect()));
    }
    Some(Rule::Label(LabelComparison {
        key: raw.key.clone()?,
        operator: raw.operator?,
        value: raw.value.as_ref().map(|value| value.0.clone()),
        compare_as: raw.compare_as,
    }))
}

fn resolve_rules(rules: &[RawRule]) -> Option<Vec<Rule>> {
    rules.iter().map(resolve_rule).collect()
}

fn calendar_ranges(raw: &RawCalendar) -> impl Iterator<Item = (Field, CalendarRange)> {
    let fields = [
        (Field::Seconds, &raw.seconds),
        (Field::Minutes, &raw.minutes),
        (Field::Hours, &raw.hours),
        (Field::Monthdays, &raw.monthdays),
        (Field::Weekdays, &raw.weekdays),
        (Field::Yeardays, &raw.yeardays),
        (Field::Months, &raw.months),
        (Field::Weeks, &raw.weeks),
        (Field::Years, &raw.years),
        (Field::Weekyears, &raw.weekyears),
    ];
    fields.into_iter().filter_map(|(field, range)| Some((field, range.as_ref()?.0)))
}

/// Checks the rule at this path below `spec`.
pub fn check(doc: &ManifestDoc, path: &[&str], raw: &RawRule, report: &mut FindingReport) {
    let forms = [
        ("all", raw.all.is_some()),
        ("any", raw.any.is_some()),
        ("key", raw.key.is_some()),
        ("between", raw.between.is_some()),
        ("after", raw.after.is_some()),
        ("before", raw.before.is_some()),
        ("calendar", raw.calendar.is_some()),
    ];
    let present_forms: Vec<&str> = forms.iter().filter(|(_, is_present)| *is_present).map(|(name, _)| *name).collect();

    match present_forms.as_slice() {
        [] => {
            let help = "write `key` and `operator`, or one of `all`, `any`, `between`, `after`, `before`, `calendar`";
            report.add(Code::MissingField, doc.file, doc.span(path), "this rule is empty", Some(help.into()));
        }
        [_] => {}
        [first, second, ..] => {
            let message = format!("`{first}` and `{second}` cannot be in the same rule");
            let help = "write two rules, in `all` or `any`".to_owned();
            report.add(Code::ContradictingFields, doc.file, field_span(doc, path, second), message, Some(help));
        }
    }
    if raw.key.is_some() {
        check_comparison(doc, path, raw, report);
    }
    let is_empty_range = raw.between.as_ref().is_some_and(|between| between.from.is_none() && between.until.is_none());
    if is_empty_range {
        let help = "write `from`, `until` or both".to_owned();
        report.add(
            Code::MissingField,
            doc.file,
            field_span(doc, path, "between"),
            "`between` has no `from` and no `until`",
            Some(help),
        );
    }
    for (field, rules) in [("all", &raw.all), ("any", &raw.any)] {
        for (index, nested_rule) in rules.iter().flatten().enumerate() {
            check(doc, &[path, &[field, &index.to_string()]].concat(), nested_rule, report);
        }
    }
}

/// Checks that a rule with `key` has an operator, and a value if and only if the operator needs one.
fn check_comparison(doc: &ManifestDoc, path: &[&str], raw: &RawRule, report: &mut FindingReport) {
    let Some(operator) = raw.operator else {
        let message = "`operator` is missing in a rule";
        let help = "add one, such as `operator: Equal`".to_owned();
        report.add(Code::MissingField, doc.file, field_span(doc, path, "key"), message, Some(help));
        return;
    };
    let needs_value = !matches!(operator, Operator::Exists | Operator::DoesNotExist);
    if needs_value && raw.value.is_none() {
        report.add(
            Code::MissingField,
            doc.file,
            field_span(doc, path, "operator"),
            "`value` is missing in a rule",
            None,
        );
    } else if !needs_value && raw.value.is_some() {
        let message = "`value` has no effect with `Exists` or `DoesNotExist`";
        report.add(Code::NoEffect, doc.file, field_span(doc, path, "value"), message, Some("remove the line".into()));
    }
}

fn field_span(doc: &ManifestDoc, rule_path: &[&str], field: &str) -> SourceSpan {
    doc.span(&[rule_path, &[field]].concat())
}
