//! Rules: conditions on a node and on the time.
//!
//! A [`Rule`] is true or false for a given time and a node's labels and attributes. The semantics follow the chapter
//! "Rules" of Pacemaker Explained. Times are in UTC.
//!
//! Invariant: every rule has a result for every input. If the node does not have the label, a comparison is false,
//! except for `NotEqual` and `DoesNotExist`.
//!
//! Deliberately absent: the effect of a rule (`Location`), and where the labels come from (`plan`).

use crate::{ParseError, ParseErrorKind};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// A condition on a node's labels and attributes, or on the current time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// True if all of these are true, or if the list is empty.
    All(Vec<Rule>),
    /// True if at least one of these is true, or if the list is empty.
    Any(Vec<Rule>),
    Label(LabelComparison),
    /// True from the first time to the second time, both included. None: no limit on that side.
    Between(Option<UnixTime>, Option<UnixTime>),
    /// True if the current time is later than this time.
    After(UnixTime),
    /// True if the current time is earlier than this time.
    Before(UnixTime),
    /// True if each listed part of the current date and time, such as the weekday, is within its range.
    Calendar(BTreeMap<Field, CalendarRange>),
}

/// Compares a label or attribute of the node with a value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelComparison {
    /// The name of the label or attribute. `#uname` is the node's name; `#kind` is `cluster`, `remote` or `container`.
    pub key: String,
    pub operator: Operator,
    /// The value to compare with. None for the operators `Exists` and `DoesNotExist`.
    pub value: Option<String>,
    /// The type as which both values are compared. If it is `None`, `Equal` and `NotEqual` compare strings and ignore
    /// case. The other operators then compare numbers if both sides are numbers, and otherwise strings.
    pub compare_as: Option<CompareAs>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Exists,
    DoesNotExist,
}

/// The type as which the values are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, schemars::JsonSchema)]
pub enum CompareAs {
    Text,
    /// Whole numbers. Fractions are cut off.
    Integer,
    Number,
    /// Versions such as `2.10`, compared part by part.
    Version,
}

/// A time in seconds since 1970, UTC. Written as `2026-11-22T12:00:00Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UnixTime(pub i64);

impl std::fmt::Display for UnixTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match jiff::Timestamp::from_second(self.0) {
            Ok(time) => write!(f, "{time}"),
            Err(_) => write!(f, "{}", self.0),
        }
    }
}
impl std::str::FromStr for UnixTime {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let time: jiff::Timestamp = text.parse().map_err(|_| ParseError::new(ParseErrorKind::Timestamp, text))?;
        Ok(Self(time.as_second()))
    }
}

/// A part of a date or time that a calendar condition can check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Field {
    Seconds,
    Minutes,
    Hours,
    /// The day of the month, 1 to 31.
    Monthdays,
    /// The day of the week, from 1 (Monday) to 7 (Sunday).
    Weekdays,
    /// The day of the year, 1 to 366.
    Yeardays,
    Months,
    /// The week of the year (ISO 8601).
    Weeks,
    Years,
    /// The year to which the ISO week belongs. Around New Year it can differ from the calendar year.
    Weekyears,
}

impl Field {
    pub const ALL: [Self; 10] = [
        Self::Seconds,
        Self::Minutes,
        Self::Hours,
        Self::Monthdays,
        Self::Weekdays,
        Self::Yeardays,
        Self::Months,
        Self::Weeks,
        Self::Years,
        Self::Weekyears,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Seconds => "seconds",
            Self::Minutes => "minutes",
            Self::Hours => "hours",
            Self::Monthdays => "monthdays",
            Self::Weekdays => "weekdays",
            Self::Yeardays => "yeardays",
            Self::Months => "months",
            Self::Weeks => "weeks",
            Self::Years => "years",
            Self::Weekyears => "weekyears",
        }
    }

    fn value_at(self, now: &jiff::ZonedDateTime) -> i64 {
        match self {
            Self::Seconds => now.second().into(),
            Self::Minutes => now.minute().into(),
            Self::Hours => now.hour().into(),
            Self::Monthdays => now.day().into(),
            Self::Weekdays => now.weekday().to_monday_one_offset().into(),
            Self::Yeardays => now.day_of_year().into(),
            Self::Months => now.month().into(),
            Self::Weeks => now.date().iso_week_date().week().into(),
            Self::Years => now.year().into(),
            Self::Weekyears => now.date().iso_week_date().year().into(),
        }
    }
}

/// A range of whole numbers, both ends included. None: no limit on that side. Written `5`, `5-7`, `5-` or `-7`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CalendarRange {
    pub from: Option<u32>,
    pub to: Option<u32>,
}

impl std::str::FromStr for CalendarRange {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Self, ParseError> {
        let (from, to) = text.split_once('-').unwrap_or((text, text));
        Ok(Self { from: parse_range_bound(from)?, to: parse_range_bound(to)? })
    }
}
/// Reads one end of a range. An empty text means that there is no limit.
fn parse_range_bound(text: &str) -> Result<Option<u32>, ParseError> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| ParseError::new(ParseErrorKind::CalendarRange, text))
}

impl std::fmt::Display for CalendarRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.from, self.to) {
            (Some(from), Some(to)) if from == to => write!(f, "{from}"),
            (Some(from), Some(to)) => write!(f, "{from}-{to}"),
            (Some(from), None) => write!(f, "{from}-"),
            (None, Some(to)) => write!(f, "-{to}"),
            (None, None) => f.write_str("-"),
        }
    }
}

impl Rule {
    /// Whether the rule is true. `lookup_label` looks up the node's labels and attributes; `now` is in seconds since
    /// 1970.
    pub fn is_satisfied<'l>(&self, lookup_label: &dyn Fn(&str) -> Option<&'l str>, now: i64) -> bool {
        match self {
            Self::All(rules) => rules.iter().all(|rule| rule.is_satisfied(lookup_label, now)),
            Self::Any(rules) => rules.is_empty() || rules.iter().any(|rule| rule.is_satisfied(lookup_label, now)),
            Self::Label(comparison) => comparison.is_satisfied(lookup_label(&comparison.key)),
            Self::Between(from, until) => from.is_none_or(|from| now >= from.0) && until.is_none_or(|to| now <= to.0),
            Self::After(time) => now > time.0,
            Self::Before(time) => now < time.0,
            Self::Calendar(fields) => {
                let Ok(now) = jiff::Timestamp::from_second(now) else { return false };
                let now = now.to_zoned_datetime(TimeZone::UTC);
                fields.iter().all(|(field, range)| {
                    let value = field.value_at(&now);
                    range.from.is_none_or(|from| value >= from.into()) && range.to.is_none_or(|to| value <= to.into())
                })
            }
        }
    }
}

impl LabelComparison {
    /// Whether the comparison is true for a node. `node_value` is the value of the node's label, or `None` if it has no
    /// such label.
    pub fn is_satisfied(&self, node_value: Option<&str>) -> bool {
        match self.operator {
            Operator::Exists => node_value.is_some(),
            Operator::DoesNotExist => node_value.is_none(),
            Operator::Equal => self.compare(node_value) == Some(Ordering::Equal),
            Operator::NotEqual => self.compare(node_value) != Some(Ordering::Equal),
            Operator::Less => self.compare(node_value).is_some_and(Ordering::is_lt),
            Operator::LessOrEqual => self.compare(node_value).is_some_and(Ordering::is_le),
            Operator::Greater => self.compare(node_value).is_some_and(Ordering::is_gt),
            Operator::GreaterOrEqual => self.compare(node_value).is_some_and(Ordering::is_ge),
        }
    }

    /// Compares the node's value with the value of the rule. Returns `None` if either is missing.
    fn compare(&self, node_value: Option<&str>) -> Option<Ordering> {
        Some(compare_values(node_value?, self.value.as_deref()?, self.compare_as, self.operator))
    }
}

fn compare_values(left: &str, right: &str, compare_as: Option<CompareAs>, operator: Operator) -> Ordering {
    let prefers_numbers = compare_as.is_none() && !matches!(operator, Operator::Equal | Operator::NotEqual);

    match (compare_as, parse_number(left), parse_number(right)) {
        (Some(CompareAs::Version), _, _) => compare_versions(left, right),
        (Some(CompareAs::Text), _, _) => left.cmp(right),
        (Some(CompareAs::Integer), Some(a), Some(b)) => a.trunc().total_cmp(&b.trunc()),
        (Some(CompareAs::Number), Some(a), Some(b)) => a.total_cmp(&b),
        (None, Some(a), Some(b)) if prefers_numbers => a.total_cmp(&b),
        (_, _, _) => left.to_lowercase().cmp(&right.to_lowercase()),
    }
}

/// Compares two versions part by part, as numbers.
pub fn compare_versions(left: &str, right: &str) -> Ordering {
    let mut left = version_parts(left);
    let mut right = version_parts(right);
    let max_len = left.len().max(right.len());
    left.resize(max_len, 0);
    right.resize(max_len, 0);
    left.cmp(&right)
}

fn parse_number(text: &str) -> Option<f64> {
    text.trim().parse().ok()
}

/// The numbers of a version. A part that is not a number counts as 0.
fn version_parts(version: &str) -> Vec<u64> {
    version.split('.').map(|part| part.trim().parse().unwrap_or(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_satisfied(rule: &Rule) -> bool {
        let lookup_label = |name: &str| match name {
            "cpus" => Some("8"),
            "site" => Some("North"),
            "release" => Some("2.10"),
            _ => None,
        };
        // Wednesday, 2020-01-15, 12:00.
        rule.is_satisfied(&lookup_label, 1_579_089_600)
    }

    fn label_rule(key: &str, operator: Operator, value: &str, compare_as: Option<CompareAs>) -> Rule {
        Rule::Label(LabelComparison { key: key.into(), operator, value: Some(value.into()), compare_as })
    }

    #[test]
    fn values_are_compared_according_to_their_type() {
        assert!(is_satisfied(&label_rule("cpus", Operator::Less, "16", None)));
        assert!(!is_satisfied(&label_rule("cpus", Operator::Less, "16", Some(CompareAs::Text))));
        assert!(is_satisfied(&label_rule("site", Operator::Equal, "north", None)));
        assert!(!is_satisfied(&label_rule("site", Operator::Equal, "north", Some(CompareAs::Text))));
        assert!(is_satisfied(&label_rule("release", Operator::Greater, "2.9", Some(CompareAs::Version))));
        assert!(!is_satisfied(&label_rule("gone", Operator::Less, "16", None)));
        assert!(is_satisfied(&label_rule("gone", Operator::NotEqual, "16", None)));
    }

    #[test]
    fn time_rules_are_true_within_their_range() {
        let parse_time = |text: &str| text.parse::<UnixTime>().unwrap();
        assert!(is_satisfied(&Rule::Between(Some(parse_time("2020-01-15T12:00:00Z")), None)));
        assert!(!is_satisfied(&Rule::After(parse_time("2020-01-15T12:00:00Z"))));
        assert!(is_satisfied(&Rule::Before(parse_time("2020-01-15T12:00:01Z"))));
        let calendar = |hours: &str| {
            let ranges = [(Field::Hours, hours), (Field::Weekdays, "1-5")];
            Rule::Calendar(ranges.map(|(field, range)| (field, range.parse().unwrap())).into())
        };
        assert!(is_satisfied(&calendar("9-16")) && is_satisfied(&calendar("12")) && is_satisfied(&calendar("12-")));
        assert!(!is_satisfied(&calendar("13-")) && !is_satisfied(&calendar("-11")));
    }

    #[test]
    fn rules_nest() {
        let true_rule = label_rule("cpus", Operator::Exists, "", None);
        let false_rule = label_rule("gone", Operator::Exists, "", None);
        assert!(is_satisfied(&Rule::All(vec![
            true_rule.clone(),
            Rule::Any(vec![false_rule.clone(), true_rule.clone()])
        ])));
        assert!(!is_satisfied(&Rule::All(vec![true_rule, false_rule])));
        assert!(is_satisfied(&Rule::All(Vec::new())) && is_satisfied(&Rule::Any(Vec::new())));
    }
}
