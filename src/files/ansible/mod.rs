//! The filters, tests and operators with which templates give the same bytes as in Ansible.
//!
//! An input or an argument for which Ansible's result is not reproduced is an error. docs/templates.md lists the known
//! exceptions.

mod collections;
mod compare;
mod network;
mod patterns;
mod serialize;
#[cfg(test)]
mod tests;
mod text;

pub use text::{always_quoted, python_text};

use crate::template::SharedReads;
use minijinja::functions::Function;
use minijinja::value::{ArgType, FunctionArgs, FunctionResult, Kwargs, Rest, ValueKind};
use minijinja::{Environment, Error, ErrorKind, State, Value};

/// The number of bytes of a result that cost one step of the engine's limit, as in the engine's own filters.
const BYTES_PER_STEP: usize = 64;

pub fn add_to(environment: &mut Environment<'static>, reads: &SharedReads) {
    environment.set_unknown_method_callback(call_python_method);
    // The layout of this filter is not Python's.
    environment.remove_filter("pprint");
    let shared_reads = reads.clone();
    environment.add_filter("_get", move |value: Value, keys: Rest<Value>| get_field(value, &keys, &shared_reads));
    environment.add_test("sequence", is_collection);
    environment.add_test("iterable", is_collection);
    collections::add_to(environment);
    compare::add_to(environment);
    network::add_to(environment);
    patterns::add_to(environment);
    serialize::add_to(environment);
    text::add_to(environment, reads);
}

/// Adds a filter of ansible-core under its short and its fully qualified name.
fn add_builtin_filter<F, Rv, Args>(environment: &mut Environment<'static>, name: &'static str, filter: F)
where
    F: Function<Rv, Args> + Clone,
    Rv: FunctionResult,
    Args: for<'a> FunctionArgs<'a>,
{
    environment.add_filter(format!("ansible.builtin.{name}"), filter.clone());
    environment.add_filter(name, filter);
}

fn call_python_method(state: &mut State, value: &Value, method: &str, arguments: &[Value]) -> Result<Value, Error> {
    // The library finds other word boundaries than Python does.
    if method == "title" {
        return Err(ErrorKind::UnknownMethod.into());
    }
    minijinja_contrib::pycompat::unknown_method_callback(state, value, method, arguments)
}

/// Follows a path of fields. A field of an undefined value is undefined too, so that `a.b.c | default(1)` works.
fn get_field(mut value: Value, keys: &[Value], reads: &SharedReads) -> Result<Value, Error> {
    for key in keys {
        if value.is_undefined() {
            break;
        }
        let field = value.get_item(key)?;
        if field.is_undefined() && !key.is_undefined() {
            reads.record_undefined(key.to_string(), value);
        }
        value = field;
    }
    Ok(value)
}

/// In Python, strings and maps are sequences too, and `None` cannot be iterated.
fn is_collection(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map | ValueKind::String)
}

fn require_defined(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() { Err(ErrorKind::UndefinedError.into()) } else { Ok(value) }
}

/// An optional argument that is given by its position or by its name.
fn argument<'a, T>(positional: Option<T>, kwargs: &'a Kwargs, name: &'a str) -> Result<Option<T>, Error>
where
    Option<T>: ArgType<'a, Output = Option<T>>,
{
    Ok(positional.or(kwargs.get::<Option<T>>(name)?))
}

/// Counts the bytes that a filter is about to create against the engine's limit, which also bounds the memory.
fn charge_bytes(state: &State, count: usize) -> Result<(), Error> {
    state.consume_fuel((count / BYTES_PER_STEP) as u64 + 1)
}
