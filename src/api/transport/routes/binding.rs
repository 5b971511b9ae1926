//! Binds a handler to its endpoint. A handler that reads or returns another type than the endpoint does not compile.

use crate::ApiError;
use crate::transport::backend::Backend;
use crate::transport::endpoints::body::{AnyJson, Binary, JsonLines, NoBody, OpenMetrics, PlainText};
use crate::transport::endpoints::{Endpoint, RouteDescription};
use crate::transport::guest_console::OpenConsole;
use axum::Json;
use axum::body::Bytes;
use axum::extract::{Extension, Path, Query, Request, State};
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use std::sync::Arc;

pub struct Binding {
    pub description: RouteDescription,
    pub handler: MethodRouter<Arc<dyn Backend>>,
}

pub fn bind<RequestBody, ResponseBody, H, Extractors: 'static, Arguments>(
    endpoint: Endpoint<RequestBody, ResponseBody>,
    handler: H,
) -> Binding
where
    H: Handler<Extractors, Arc<dyn Backend>> + Signature<Arguments>,
    H::LastArgument: Reads<RequestBody>,
    H::Returned: Writes<ResponseBody>,
{
    let description = endpoint.route().describe();
    let method = MethodFilter::try_from(description.method.clone()).expect("the method is GET or POST");
    Binding { description, handler: on(method, handler) }
}

/// The types of an async function. In axum, only the last argument of a handler can read the body.
pub trait Signature<Arguments> {
    type LastArgument;
    type Returned;
}

impl<H: Fn(A) -> F, F: Future, A> Signature<(A,)> for H {
    type LastArgument = A;
    type Returned = F::Output;
}

impl<H: Fn(A, B) -> F, F: Future, A, B> Signature<(A, B)> for H {
    type LastArgument = B;
    type Returned = F::Output;
}

impl<H: Fn(A, B, C) -> F, F: Future, A, B, C> Signature<(A, B, C)> for H {
    type LastArgument = C;
    type Returned = F::Output;
}

impl<H: Fn(A, B, C, D) -> F, F: Future, A, B, C, D> Signature<(A, B, C, D)> for H {
    type LastArgument = D;
    type Returned = F::Output;
}

pub trait Reads<Body> {}

impl<T> Reads<T> for Json<T> {}
impl<T> Reads<NoBody> for State<T> {}
impl<T> Reads<NoBody> for Extension<T> {}
impl<T> Reads<NoBody> for Path<T> {}
impl<T> Reads<NoBody> for Query<T> {}
impl Reads<Binary> for Bytes {}
impl Reads<AnyJson> for Bytes {}
impl Reads<AnyJson> for Request {}

pub trait Writes<Body> {}

impl<T> Writes<T> for Json<T> {}
impl<Body, T: Writes<Body>> Writes<Body> for Result<T, ApiError> {}
impl<T> Writes<JsonLines<T>> for Response {}
impl Writes<NoBody> for () {}
impl Writes<NoBody> for Response {}
impl Writes<OpenMetrics> for Response {}
impl Writes<Binary> for Vec<u8> {}
impl Writes<Binary> for OpenConsole {}
impl Writes<PlainText> for String {}
impl Writes<PlainText> for (StatusCode, &'static str) {}
