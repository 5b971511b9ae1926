//! Evaluates rules: whether a block of settings, or a location, applies.
//!
//! A `rule` element is evaluated to true or false for a given node, time, resource and operation ([`CibRuleInput`]).
//! See Pacemaker Explained, "Rules".
//!
//! Invariants: no input causes a panic or an error. A condition is false if the node or time that it tests is not
//! given.
//!
//! The score of a rule is not read here. The caller decides what follows if a rule holds.

use super::nvpairs::NvPairs;

use crate::values::{parse_bool, parse_duration_ms, parse_timestamp};
use crate::xml::{Usage, XmlElement};
use hafen_model::{CalendarRange, CompareAs, Field, LabelComparison, Operator, Rule, UnixTime};
use std::collections::BTreeMap;

/// The node attribute that rules test as `#site-name`. It defaults to the name of the cluster.
const SITE_NAME_ATTR: &str = "site-name";

/// The inputs for evaluating a Pacemaker rule: the node, the time, the resource and the operation.
#[derive(Clone, Copy, Default)]
pub(crate) struct CibRuleInput<'a> {
    pub node: Option<&'a CibNodeProperties<'a>>,
    /// The current time, in seconds since 1970.
    pub now_secs: Option<i64>,
    pub rsc: Option<ResourceAgentRuleInput<'a>>,
    pub op: Option<OperationRuleInput<'a>>,
    /// Parameters and meta-attributes of the resource, for `value-source`.
    pub params: Option<&'a NvPairs<'a>>,
    pub meta: Option<&'a NvPairs<'a>>,
}

/// The properties and attributes of a node that Pacemaker rules can test.
#[derive(Default)]
pub(crate) struct CibNodeProperties<'a> {
    pub name: &'a str,
    pub id: &'a str,
    /// The value of the node attribute `#kind`: `cluster`, `remote` or `container`.
    pub kind: &'a str,
    pub cluster_name: &'a str,

    /// Whether the node is Pacemaker's designated controller (DC).
    pub is_dc: bool,
    pub permanent_attrs: BTreeMap<&'a str, &'a str>,
    pub transient_attrs: BTreeMap<&'a str, &'a str>,
}

impl<'a> CibNodeProperties<'a> {
    /// The value of an attribute. A transient value hides a permanent one.
    pub fn attribute(&self, name: &str) -> Option<&'a str> {
        match name {
            "#uname" => Some(self.name),
            "#id" => Some(self.id),
            "#kind" => Some(self.kind),
            "#cluster-name" => Some(self.cluster_name).filter(|name| !name.is_empty()),
            "#site-name" => {
                self.permanent_attrs.get(SITE_NAME_ATTR).copied().or_else(|| self.attribute("#cluster-name"))
            }
            "#is_dc" => Some(if self.is_dc { "true" } else { "false" }),
            name => self.transient_attrs.get(name).or_else(|| self.permanent_attrs.get(name)).copied(),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct ResourceAgentRuleInput<'a> {
    pub class: &'a str,
    pub provider: Option<&'a str>,
    pub agent_type: &'a str,
}

#[derive(Clone, Copy)]
pub(crate) struct OperationRuleInput<'a> {
    pub name: &'a str,
    pub interval_ms: u64,
}

/// Whether a rule holds. A rule without conditions always holds.
pub(crate) fn rule_holds(rule: XmlElement<'_>, input: &CibRuleInput<'_>) -> bool {
    let mut results = rule.children().filter_map(|child| evaluate_condition(child, input)).peekable();
    if results.peek().is_none() {
        return true;
    }
    if is_disjunction(rule) { results.any(|holds| holds) } else { results.all(|holds| holds) }
}

/// Whether a condition holds. Returns `None` if the element is not a condition.
fn evaluate_condition(element: XmlElement<'_>, input: &CibRuleInput<'_>) -> Option<bool> {
    Some(match element.tag() {
        "rule" => rule_holds(element, input),
        "expression" => expression_holds(element, input),
        "date_expression" => date_expression_holds(element, input.now_secs),
        "rsc_expression" => input.rsc.is_some_and(|rsc| rsc_expression_holds(element, rsc)),
        "op_expression" => input.op.is_some_and(|op| op_expression_holds(element, op)),
        _ => return None,
    })
}

fn rsc_expression_holds(element: XmlElement<'_>, rsc: ResourceAgentRuleInput<'_>) -> bool {
    element.attr("class").is_none_or(|class| class == rsc.class)
        && element.attr("provider").is_none_or(|provider| Some(provider) == rsc.provider)
        && element.attr("type").is_none_or(|agent_type| agent_type == rsc.agent_type)
}

fn op_expression_holds(element: XmlElement<'_>, op: OperationRuleInput<'_>) -> bool {
    element.attr("name").is_none_or(|name| name == op.name)
        && element.attr("interval").is_none_or(|interval| parse_duration_ms(interval) == Some(op.interval_ms))
}

/// Whether a rule joins its conditions with "or" instead of "and".
fn is_disjunction(rule: XmlElement<'_>) -> bool {
    rule.attr("boolean-op").is_some_and(|op| op.eq_ignore_ascii_case("or"))
}

fn expression_holds(element: XmlElement<'_>, input: &CibRuleInput<'_>) -> bool {
    let Some(node) = input.node else { return false };
    let compared_value = element.attr("value").unwrap_or("");
    let compared_value = match element.attr("value-source") {
        Some("param") => input.params.and_then(|values| values.get(&[compared_value])),
        Some("meta") => input.meta.and_then(|values| values.get(&[compared_value])),
        Some(_) | None => Some(compared_value),
    };
    let key = element.attr("attribute").unwrap_or("");
    read_comparison(element, key, compared_value).is_some_and(|comparison| comparison.is_satisfied(node.attribute(key)))
}

fn parse_operator(text: &str) -> Option<Operator> {
    Some(match text {
        "defined" => Operator::Exists,
        "not_defined" => Operator::DoesNotExist,
        "eq" => Operator::Equal,
        "ne" => Operator::NotEqual,
        "lt" => Operator::Less,
        "lte" => Operator::LessOrEqual,
        "gt" => Operator::Greater,
        "gte" => Operator::GreaterOrEqual,
        _ => return None,
    })
}

fn parse_compare_as(text: &str) -> Option<CompareAs> {
    Some(match text {
        "version" => CompareAs::Version,
        "string" => CompareAs::Text,
        "integer" => CompareAs::Integer,
        "number" => CompareAs::Number,
        _ => return None,
    })
}

/// Reads a comparison. Returns `None` if its operation is unknown.
fn read_comparison(element: XmlElement<'_>, key: &str, value: Option<&str>) -> Option<LabelComparison> {
    let operator = parse_operator(element.attr("operation")?)?;
    let compare_as = element.attr("type").and_then(parse_compare_as);
    let value = if matches!(operator, Operator::Exists | Operator::DoesNotExist) { None } else { value };
    Some(LabelComparison { key: key.to_owned(), operator, value: value.map(str::to_owned), compare_as })
}

fn date_expression_holds(element: XmlElement<'_>, now_secs: Option<i64>) -> bool {
    now_secs.is_some_and(|now_secs| read_date_rule(element).is_some_and(|rule| rule.is_satisfied(&|_| None, now_secs)))
}

/// Converts a `date_expression` to a rule. Returns `None` if it is never true or cannot be read.
fn read_date_rule(element: XmlElement<'_>) -> Option<Rule> {
    // Return `None` for an invalid date. Treating it as missing would make the range open-ended.
    let start_secs = match element.attr("start") {
        Some(text) => Some(parse_timestamp(text)?),
        None => None,
    };
    let end_secs = match element.attr("end") {
        Some(text) => Some(parse_timestamp(text)?),
        None => start_secs
            .zip(element.child("duration"))
            .and_then(|(start_secs, duration)| add_duration(start_secs, duration)),
    };
    Some(match element.attr("operation").unwrap_or("in_range") {
        "gt" => Rule::After(UnixTime(start_secs?)),
        "lt" => Rule::Before(UnixTime(end_secs?)),
        "date_spec" => Rule::Calendar(read_date_spec(element.child("date_spec")?)?),
        "in_range" if start_secs.is_none() && end_secs.is_none() => Rule::All(Vec::new()),
        "in_range" => Rule::Between(start_secs.map(UnixTime), end_secs.map(UnixTime)),
        _ => return None,
    })
}

fn read_date_spec(element: XmlElement<'_>) -> Option<BTreeMap<Field, CalendarRange>> {
    let mut fields = BTreeMap::new();
    for (name, range) in element.attrs() {
        if let Some(field) = Field::ALL.into_iter().find(|field| field.as_str() == name) {
            fields.insert(field, range.parse().ok()?);
        }
    }
    Some(fields)
}

/// Adds a `duration` element to a Unix time, with calendar arithmetic for months and years. Returns `None` if the
/// result is out of range.
fn add_duration(start_secs: i64, element: XmlElement<'_>) -> Option<i64> {
    let span = read_duration(element).ok()?;
    let start_time = jiff::Timestamp::from_second(start_secs).ok()?.to_zoned_datetime(jiff::tz::TimeZone::UTC);
    Some(start_time.checked_add(span).ok()?.timestamp().as_second())
}

fn read_duration(element: XmlElement<'_>) -> Result<jiff::Span, jiff::Error> {
    jiff::Span::new()
        .try_years(integer_attr_or_zero(element, "years"))?
        .try_months(integer_attr_or_zero(element, "months"))?
        .try_weeks(integer_attr_or_zero(element, "weeks"))?
        .try_days(integer_attr_or_zero(element, "days"))?
        .try_hours(integer_attr_or_zero(element, "hours"))?
        .try_minutes(integer_attr_or_zero(element, "minutes"))?
        .try_seconds(integer_attr_or_zero(element, "seconds"))
}

fn integer_attr_or_zero(element: XmlElement<'_>, name: &str) -> i64 {
    element.attr(name).and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// Converts a Pacemaker rule to a hafen [`Rule`]. Returns `None` if it is invalid, or if it tests something that
/// hafen's rules cannot, such as a parameter of the resource.
pub(crate) fn to_hafen_rule(rule: XmlElement<'_>, nodes: &[CibNodeProperties<'_>]) -> Option<Rule> {
    let mut rules = Vec::new();
    for child in rule.children() {
        rules.push(match child.tag() {
            "rule" => to_hafen_rule(child, nodes)?,
            "expression" => Rule::Label(to_hafen_label_comparison(child, nodes)?),
            "date_expression" => read_date_rule(child)?,
            "rsc_expression" | "op_expression" => return None,
            _ => continue,
        });
    }
    Some(if is_disjunction(rule) { Rule::Any(rules) } else { Rule::All(rules) })
}

/// Converts an `expression` to a comparison of a node label. Returns `None` if hafen's planner cannot evaluate it.
fn to_hafen_label_comparison(element: XmlElement<'_>, nodes: &[CibNodeProperties<'_>]) -> Option<LabelComparison> {
    if element.attr("value-source").is_some() {
        return None;
    }
    let value = element.attr("value").unwrap_or("");
    match element.attr("attribute")? {
        "#site-name" if nodes.iter().all(|node| node.permanent_attrs.contains_key(SITE_NAME_ATTR)) => {
            read_comparison(element, SITE_NAME_ATTR, Some(value))
        }
        "#cluster-name" | "#site-name" => None,
        "#id" => {
            if !matches!(element.attr("operation"), Some("eq" | "ne")) {
                return None;
            }
            // Only Pacemaker has node IDs, so compare with the name of the node instead.
            let node = nodes.iter().find(|node| node.id == value)?;
            read_comparison(element, "#uname", Some(node.name))
        }
        key => read_comparison(element, key, Some(value)),
    }
}

/// Consumes the parts of a rule that its evaluation reads. This is separate from the evaluation, which stops at the
/// first condition that decides it.
pub(crate) fn consume_rule(rule: XmlElement<'_>) {
    if rule.usage() == Usage::Consumed {
        return;
    }
    rule.consume();
    rule.parse_attr("boolean-op", |op| ["and", "or"].into_iter().find(|known| known.eq_ignore_ascii_case(op)));
    for condition in rule.children() {
        match condition.tag() {
            "rule" => consume_rule(condition),
            "expression" => {
                condition.consume_attr("attribute");
                condition.consume_attr("value");
                condition.parse_attr("operation", parse_operator);
                condition.parse_attr("type", parse_compare_as);
                condition.parse_attr("value-source", |text| matches!(text, "literal" | "param" | "meta").then_some(()));
            }
            "date_expression" => consume_date_expression(condition),
            "rsc_expression" => {
                condition.consume_attr("class");
                condition.consume_attr("provider");
                condition.consume_attr("type");
            }
            "op_expression" => {
                condition.consume_attr("name");
                condition.parse_attr("interval", parse_duration_ms);
            }
            _ => continue,
        }
        condition.consume();
    }
}

fn consume_date_expression(element: XmlElement<'_>) {
    element.parse_attr("operation", |text| matches!(text, "gt" | "lt" | "date_spec" | "in_range").then_some(()));
    element.parse_attr("start", parse_timestamp);
    let end_secs = element.parse_attr("end", parse_timestamp);
    if end_secs.is_none()
        && let Some(duration) = element.child("duration")
    {
        duration.consume();
        for unit in ["years", "months", "weeks", "days", "hours", "minutes", "seconds"] {
            duration.parse_attr(unit, |text| text.trim().parse::<i64>().ok());
        }
    }
    if element.attr("operation") == Some("date_spec")
        && let Some(date_spec) = element.child("date_spec")
    {
        date_spec.consume();
        for field in Field::ALL {
            date_spec.parse_attr(field.as_str(), |text| text.parse::<CalendarRange>().ok());
        }
    }
}

/// Whether a rule is about nodes or times, so that its result can change later.
pub(crate) fn depends_on_node_or_time(rule: XmlElement<'_>) -> bool {
    rule.children().any(|child| match child.tag() {
        "rsc_expression" | "op_expression" => false,
        "rule" => depends_on_node_or_time(child),
        _ => true,
    })
}

/// Whether a block of settings applies: it has no rule, or its rule holds.
pub(crate) fn nvpair_block_applies(block: XmlElement<'_>, input: &CibRuleInput<'_>) -> bool {
    block.child("rule").is_none_or(|rule| rule_holds(rule, input))
}

/// Whether a setting is present and true.
pub(crate) fn is_true(text: Option<&str>) -> bool {
    text.and_then(parse_bool).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::XmlTree;

    fn evaluate(rule: &str, input: &CibRuleInput<'_>) -> bool {
        rule_holds(XmlTree::parse(rule).unwrap().root(), input)
    }

    fn example_node() -> CibNodeProperties<'static> {
        CibNodeProperties {
            name: "n1",
            permanent_attrs: BTreeMap::from([("cpus", "8"), ("site", "a")]),
            transient_attrs: BTreeMap::from([("site", "b")]),
            ..CibNodeProperties::default()
        }
    }

    #[test]
    fn conditions_are_joined_by_and_or_by_or() {
        let node = example_node();
        let input = CibRuleInput { node: Some(&node), ..CibRuleInput::default() };
        let true_expression = r##"<expression attribute="#uname" operation="eq" value="n1"/>"##;
        let false_expression = r#"<expression attribute="cpus" operation="gt" value="16"/>"#;
        assert!(!evaluate(&format!("<rule>{true_expression}{false_expression}</rule>"), &input));
        assert!(evaluate(&format!("<rule boolean-op=\"or\">{true_expression}{false_expression}</rule>"), &input));
        assert!(evaluate(
            &format!(
                "<rule>{true_expression}<rule boolean-op=\"or\">{true_expression}{false_expression}</rule></rule>"
            ),
            &input
        ));
    }

    #[test]
    fn a_transient_value_hides_the_permanent_one_and_numbers_are_compared_as_numbers() {
        let node = example_node();
        let input = CibRuleInput { node: Some(&node), ..CibRuleInput::default() };
        assert!(evaluate(r#"<rule><expression attribute="site" operation="eq" value="b"/></rule>"#, &input));
        assert!(evaluate(r#"<rule><expression attribute="cpus" operation="lt" value="16"/></rule>"#, &input));
        assert!(evaluate(r#"<rule><expression attribute="gone" operation="not_defined"/></rule>"#, &input));
        assert!(!evaluate(r#"<rule><expression attribute="gone" operation="lt" value="16"/></rule>"#, &input));
    }

    #[test]
    fn an_invalid_date_never_holds() {
        let input = CibRuleInput { now_secs: parse_timestamp("2020-01-15"), ..CibRuleInput::default() };
        for bounds in [r#"start="soon" end="late""#, r#"start="2019-99-01""#, r#"start="2019-01-01" end="?""#] {
            assert!(
                !evaluate(&format!(r#"<rule><date_expression operation="in_range" {bounds}/></rule>"#), &input),
                "{bounds}"
            );
        }
    }

    fn input_at(text: &str) -> CibRuleInput<'static> {
        CibRuleInput { now_secs: parse_timestamp(text), ..CibRuleInput::default() }
    }

    fn rule_with_duration(duration: &str) -> String {
        let bounds = format!(r#"<date_expression operation="in_range" start="2020-02-01"><duration {duration}/>"#);
        format!("<rule>{bounds}</date_expression></rule>")
    }

    #[test]
    fn a_duration_follows_the_calendar_and_may_overflow() {
        assert!(evaluate(&rule_with_duration(r#"months="1""#), &input_at("2020-03-01")));
        assert!(!evaluate(&rule_with_duration(r#"months="1""#), &input_at("2020-03-02")));
        let overflowing_duration = format!(r#"years="{0}" hours="{0}""#, i64::MAX);
        assert!(evaluate(&rule_with_duration(&overflowing_duration), &input_at("2999-01-01")));
    }

    #[test]
    fn dates_hold_within_their_range() {
        let range = r#"<rule><date_expression operation="in_range" start="2020-01-01" end="2020-02-01"/></rule>"#;
        assert!(evaluate(range, &input_at("2020-01-15")));
        assert!(!evaluate(range, &input_at("2020-03-01")));
        let office_hours_rule = r#"<rule><date_expression operation="date_spec"><date_spec id="s" hours="9-16" weekdays="1-5"/></date_expression></rule>"#;
        assert!(evaluate(office_hours_rule, &input_at("2020-01-15 12:00:00")));
        assert!(!evaluate(office_hours_rule, &input_at("2020-01-15 17:00:00")));
        assert!(!evaluate(office_hours_rule, &input_at("2020-01-18 12:00:00")));
    }
}
