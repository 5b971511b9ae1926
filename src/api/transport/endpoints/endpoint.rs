//! One route, with and without the types of its bodies.

use super::Route;
use super::body::Body;
use crate::client::{escape, path_with_query};
use crate::transport::access::Access;
use axum::http::Method;
use std::borrow::Cow;
use std::marker::PhantomData;

pub struct RouteDescription {
    pub method: Method,
    pub path: &'static str,
    pub query: &'static [Parameter],
    pub access: Access,
    pub request: Body,
    pub response: Body,
    pub summary: &'static str,
}

/// The name, the JSON type and the meaning of an optional parameter.
pub type Parameter = (&'static str, &'static str, &'static str);

pub struct Endpoint<Request, Response> {
    route: Route,
    path: Cow<'static, str>,
    bodies: PhantomData<fn(Request) -> Response>,
}

impl<Request, Response> Endpoint<Request, Response> {
    pub(super) const fn new(route: Route, path: &'static str) -> Self {
        Self { route, path: Cow::Borrowed(path), bodies: PhantomData }
    }

    pub fn route(&self) -> Route {
        self.route
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    /// Fills in the parameter of the path, such as `{resource}`. Panics if there is none.
    pub fn argument(self, value: &str) -> Self {
        let (prefix, rest) = self.path.split_once('{').expect("the path has a parameter");
        let (_, suffix) = rest.split_once('}').expect("the parameter has an end");
        Self { path: format!("{prefix}{}{suffix}", escape(value)).into(), ..self }
    }

    pub fn query(self, query: &[(&str, String)]) -> Self {
        Self { path: path_with_query(&self.path, query).into(), ..self }
    }
}
