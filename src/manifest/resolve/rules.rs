//! Converts the rules of Location documents to the model, and checks them.
//!
//! Input → output: a [`RawRule`] → a [`Rule`], or findings: a condition must have exactly one form, and a comparison
//! needs an operator and a matching value.

use crate::document::Doc;
use crate::findings::Code;
use crate::findings::FindingReport;
use crate::schema::raw::{RawCalendar, RawRule};
use hafen_model::{CalendarRange, Field, LabelComparison, Operator, Rule};

/// None only for rules that [`check`] refuses.
pub fn resolve_rule(raw: &RawRule) -> Option<Rule> {
    let resolve_all = |rules: &Vec<RawRule>| rules.iter().map(resolve_rule).collect::<Option<Vec<Rule>>>();
    Some(if let Some(rules) = &raw.all {
        Rule::All(resolve_all(rules)?)
    } else if let Some(rules) = &raw.any {
        Rule::Any(resolve_all(rules)?)
    } else if let Some(between) = &raw.between {
        Rule::Between(between.from.as_ref().map(|from| from.0), between.until.as_ref().map(|until| until.0))
    } else if let Some(time) = &raw.after {
        Rule::After(time.0)
    } else if let Some(time) = &raw.before {
        Rule::Before(time.0)
    } else if let Some(calendar) = &raw.calendar {
        Rule::Calendar(calendar_ranges(calendar).collect())
    } else {
        Rule::Label(LabelComparison {
            key: raw.key.clone()?,
            operator: raw.operator?,
            value: raw.value.as_ref().map(|value| value.0.clone()),
            compare_as: raw.compare_as,
        })
    })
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
pub fn check(doc: &Doc, path: &[&str], raw: &RawRule, report: &mut FindingReport) {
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
    let field_span = |field: &str| doc.span(&[path, &[field]].concat());
    match present_forms.as_slice() {
        [] => {
            let help = "write `key` and `operator`, or one of `all`, `any`, `between`, `after`, `before`, `calendar`";
            report.add(Code::MissingField, doc.file, doc.span(path), "a rule that says nothing", Some(help.into()));
        }
        [_] => {}
        [first, second, ..] => {
            let message = format!("`{first}` and `{second}` in one rule");
            let help = "write two rules, in `all` or `any`".to_owned();
            report.add(Code::ContradictingFields, doc.file, field_span(second), message, Some(help));
        }
    }
    if raw.key.is_some() {
        let needs_value = match raw.operator {
            Some(Operator::Exists | Operator::DoesNotExist) => Some(false),
            Some(_) => Some(true),
            None => None,
        };
        match (needs_value, raw.value.is_some()) {
            (None, _) => {
                let message = "`operator` is missing in a rule";
                report.add(
                    Code::MissingField,
                    doc.file,
                    field_span("key"),
                    message,
                    Some("such as `operator: Equal`".into()),
                );
            }
            (Some(true), false) => {
                report.add(Code::MissingField, doc.file, field_span("operator"), "`value` is missing in a rule", None);
            }
            (Some(false), true) => {
                let message = "`value` has no effect on an operator that only asks whether there is one";
                report.add(Code::NoEffect, doc.file, field_span("value"), message, Some("remove the line".into()));
            }
            (Some(true), true) | (Some(false), false) => {}
        }
    }
    let is_empty_range = raw.between.as_ref().is_some_and(|between| between.from.is_none() && between.until.is_none());
    if is_empty_range {
        let help = "write `from`, `until` or both".to_owned();
        report.add(Code::MissingField, doc.file, field_span("between"), "`between` without an end", Some(help));
    }
    for (field, rules) in [("all", &raw.all), ("any", &raw.any)] {
        for (index, nested_rule) in rules.iter().flatten().enumerate() {
            check(doc, &[path, &[field, &index.to_string()]].concat(), nested_rule, report);
        }
    }
}
