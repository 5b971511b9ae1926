//! Filters for lists and maps.

use super::serialize::charge_for_contents;
use super::{add_builtin_filter, argument};
use crate::template::invalid;
use minijinja::value::{Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, State, Value};
use std::collections::BTreeSet;

pub fn add_to(environment: &mut Environment<'static>) {
    add_builtin_filter(environment, "combine", combine);
    add_builtin_filter(environment, "dict2items", dict2items);
    add_builtin_filter(environment, "items2dict", items2dict);
    add_builtin_filter(environment, "flatten", flatten);
    // Ansible returns these three in no fixed order. They keep the order of their inputs here, so that all nodes agree.
    add_builtin_filter(environment, "union", |state: &State, a: Value, b: Value| {
        Ok::<_, Error>(distinct(items(state, &a)?.into_iter().chain(items(state, &b)?)))
    });
    add_builtin_filter(environment, "intersect", |state: &State, a: Value, b: Value| retain(state, &a, &b, true));
    add_builtin_filter(environment, "difference", |state: &State, a: Value, b: Value| retain(state, &a, &b, false));
}

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

fn items(state: &State, list: &Value) -> Result<Vec<Value>, Error> {
    charge_for_contents(state, list)?;
    if !is_list(list) {
        return Err(invalid(format!("expected a list, not a value of the type {}", list.kind())));
    }
    Ok(list.try_iter()?.collect())
}

/// The keys and values of a map, in its order.
pub fn entries(map: &Value) -> Result<Vec<(Value, Value)>, Error> {
    if map.kind() != ValueKind::Map {
        return Err(invalid(format!("expected a map, not a value of the type {}", map.kind())));
    }
    map.try_iter()?.map(|key| Ok((key.clone(), map.get_item(&key)?))).collect()
}

fn distinct(items: impl Iterator<Item = Value>) -> Value {
    let mut seen_items = BTreeSet::new();
    items.filter(|item| seen_items.insert(item.clone())).collect()
}

/// The items of `list` that are in `other`, or those that are not.
fn retain(state: &State, list: &Value, other: &Value, keep_common: bool) -> Result<Value, Error> {
    let other_items: BTreeSet<Value> = items(state, other)?.into_iter().collect();
    Ok(distinct(items(state, list)?.into_iter().filter(|item| other_items.contains(item) == keep_common)))
}

fn flatten(state: &State, list: &Value, levels: Option<usize>, kwargs: Kwargs) -> Result<Value, Error> {
    let levels = argument(levels, &kwargs, "levels")?.unwrap_or(usize::MAX);
    let skip_nulls = kwargs.get::<Option<bool>>("skip_nulls")?.unwrap_or(true);
    kwargs.assert_all_used()?;
    let mut flat_items = Vec::new();
    let mut pending: Vec<(Value, usize)> = items(state, list)?.into_iter().rev().map(|item| (item, 0)).collect();
    while let Some((item, depth)) = pending.pop() {
        if is_list(&item) && depth < levels {
            pending.extend(item.reverse()?.try_iter()?.map(|inner| (inner, depth + 1)));
        } else if !(skip_nulls && (item.is_none() || matches!(item.as_str(), Some("None" | "null")))) {
            flat_items.push(item);
        }
    }
    Ok(flat_items.into())
}

/// How `combine` treats a key that both maps have.
#[derive(Clone, Copy)]
struct MergeRules<'a> {
    is_recursive: bool,
    list_merge: &'a str,
}

fn combine(state: &State, first: &Value, others: Rest<Value>, kwargs: Kwargs) -> Result<Value, Error> {
    let rules = MergeRules {
        is_recursive: kwargs.get::<Option<bool>>("recursive")?.unwrap_or(false),
        list_merge: kwargs.get::<Option<&str>>("list_merge")?.unwrap_or("replace"),
    };
    kwargs.assert_all_used()?;
    let mut combined = Value::from_pairs(Vec::<(Value, Value)>::new());
    for term in [first].into_iter().chain(others.iter()) {
        for map in if is_list(term) { items(state, term)? } else { vec![term.clone()] } {
            charge_for_contents(state, &combined)?;
            charge_for_contents(state, &map)?;
            combined = merge_maps(&combined, &map, rules)?;
        }
    }
    Ok(combined)
}

fn merge_maps(base: &Value, overlay: &Value, rules: MergeRules<'_>) -> Result<Value, Error> {
    // A key that is listed twice keeps its first position and gets its last value.
    let mut pairs = entries(base)?;
    for (key, new) in entries(overlay)? {
        let old = base.get_item(&key)?;
        let merged = if rules.is_recursive && old.kind() == ValueKind::Map && new.kind() == ValueKind::Map {
            merge_maps(&old, &new, rules)?
        } else if is_list(&old) && is_list(&new) {
            match rules.list_merge {
                "replace" => new,
                "keep" => old,
                "append" => old.try_iter()?.chain(new.try_iter()?).collect(),
                "prepend" => new.try_iter()?.chain(old.try_iter()?).collect(),
                other => return Err(invalid(format!("`list_merge='{other}'` is not supported"))),
            }
        } else {
            new
        };
        pairs.push((key, merged));
    }
    Ok(Value::from_pairs(pairs))
}

/// The names of the two fields of an item, from the arguments `key_name` and `value_name`.
fn item_field_names(kwargs: &Kwargs) -> Result<[&str; 2], Error> {
    let key_name = kwargs.get::<Option<&str>>("key_name")?.unwrap_or("key");
    let value_name = kwargs.get::<Option<&str>>("value_name")?.unwrap_or("value");
    kwargs.assert_all_used()?;
    Ok([key_name, value_name])
}

fn dict2items(state: &State, map: &Value, kwargs: Kwargs) -> Result<Value, Error> {
    charge_for_contents(state, map)?;
    let [key_name, value_name] = item_field_names(&kwargs)?;
    Ok(entries(map)?
        .into_iter()
        .map(|(key, value)| Value::from_pairs([(key_name, key), (value_name, value)]))
        .collect())
}

fn items2dict(state: &State, list: &Value, kwargs: Kwargs) -> Result<Value, Error> {
    let [key_name, value_name] = item_field_names(&kwargs)?;
    let mut pairs = Vec::new();
    for item in items(state, list)? {
        let (key, value) = (item.get_attr(key_name)?, item.get_attr(value_name)?);
        if key.is_undefined() || value.is_undefined() {
            return Err(invalid(format!("each item needs the fields `{key_name}` and `{value_name}`")));
        }
        pairs.push((key, value));
    }
    Ok(Value::from_pairs(pairs))
}
