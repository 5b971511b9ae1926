//! The bodies of requests and responses. A JSON document stands for itself, and every other body has a marker here.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::marker::PhantomData;

#[derive(Clone, Copy)]
pub enum Body {
    Empty,
    Typed {
        media_type: &'static str,
        schema: fn(&mut SchemaGenerator) -> Schema,
    },
    /// A body of this media type, which has no schema.
    Other(&'static str),
}

pub trait BodyType {
    const BODY: Body;
}

pub struct NoBody;
pub struct Binary;
pub struct PlainText;
pub struct OpenMetrics;
/// JSON that the API does not define.
pub struct AnyJson;
/// A stream with one document in each line.
pub struct JsonLines<T>(PhantomData<T>);

impl<T: JsonSchema> BodyType for T {
    const BODY: Body = Body::Typed { media_type: "application/json", schema: SchemaGenerator::subschema_for::<T> };
}

impl<T: JsonSchema> BodyType for JsonLines<T> {
    const BODY: Body = Body::Typed { media_type: "application/x-ndjson", schema: SchemaGenerator::subschema_for::<T> };
}

impl BodyType for NoBody {
    const BODY: Body = Body::Empty;
}

impl BodyType for Binary {
    const BODY: Body = Body::Other("application/octet-stream");
}

impl BodyType for PlainText {
    const BODY: Body = Body::Other("text/plain");
}

impl BodyType for OpenMetrics {
    const BODY: Body = Body::Other("application/openmetrics-text");
}

impl BodyType for AnyJson {
    const BODY: Body = Body::Other("application/json");
}
