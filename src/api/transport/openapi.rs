//! The OpenAPI document of the API. It joins the table of routes with the schemas of the types.

use super::access::Access;
use super::endpoints::body::{Body, BodyType};
use super::endpoints::{Parameter, Route, RouteDescription};
use crate::error::ErrorView;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

pub fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.into_generator();
    let mut paths = json!({});
    for &route in Route::ALL {
        let RouteDescription { method, path, .. } = route.describe();
        paths[path][method.as_str().to_lowercase()] = operation(route, &mut generator);
    }
    json!({
        "openapi": "3.1.0",
        "info": { "title": "hafen", "version": env!("CARGO_PKG_VERSION") },
        "servers": [{ "url": "https://{node}", "variables": { "node": { "default": "192.0.2.1:7443" } } }],
        "paths": paths,
        "components": {
            "schemas": generator.take_definitions(true),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn operation(route: Route, generator: &mut SchemaGenerator) -> Value {
    let description = route.describe();
    let RouteDescription { path, access, .. } = description;
    let mut error_content = content(ErrorView::BODY, generator);
    // A malformed request is refused in plain text before it reaches its handler.
    error_content["text/plain"] = json!({});
    let success_code = if route == Route::Webhook { "202" } else { "200" };
    let mut operation = json!({
        "operationId": format!("{route:?}"),
        "summary": description.summary,
        "tags": [access_label(access)],
        "parameters": parameters(path, description.query),
        "responses": {
            success_code: { "description": "Success.", "content": content(description.response, generator) },
            "default": { "description": "An error.", "content": error_content },
        },
    });
    match access {
        Access::Anyone => {}
        Access::Viewer | Access::Operator => operation["security"] = json!([{ "token": [] }]),
        Access::Local => operation["description"] = json!("Only on the socket /var/lib/hafen/hafen.sock."),
    }
    if !matches!(description.request, Body::Empty) {
        operation["requestBody"] = json!({ "required": true, "content": content(description.request, generator) });
    }
    operation
}

fn parameters(path: &str, query: &[Parameter]) -> Vec<Value> {
    let mut parameters = Vec::new();
    for name in path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}')) {
        parameters.push(json!({ "name": name, "in": "path", "required": true, "schema": { "type": "string" } }));
    }
    for (name, json_type, text) in query {
        parameters.push(json!({ "name": name, "in": "query", "description": text, "schema": { "type": json_type } }));
    }
    parameters
}

fn content(body: Body, generator: &mut SchemaGenerator) -> Value {
    match body {
        Body::Empty => json!({}),
        Body::Other(media_type) => json!({ media_type: {} }),
        Body::Typed { media_type, schema } => json!({ media_type: { "schema": schema(generator) } }),
    }
}

fn access_label(access: Access) -> &'static str {
    match access {
        Access::Anyone => "anyone",
        Access::Viewer => "viewer",
        Access::Operator => "operator",
        Access::Local => "root",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_has_a_target() {
        let document = document();
        let text = document.to_string();
        let references: Vec<&str> =
            text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(references.contains(&"/components/schemas/StatusView"));
        for reference in references {
            assert!(document.pointer(reference).is_some(), "{reference}");
        }
    }

    #[test]
    fn the_manual_lists_every_route_of_the_schema() {
        let mut routes: Vec<RouteDescription> = Route::ALL.iter().map(|route| route.describe()).collect();
        routes.sort_by_key(|route| (route.access, route.path));
        let mut table = "| route | query | access | purpose |\n|---|---|---|---|\n".to_owned();
        for RouteDescription { method, path, query, access, summary, .. } in routes {
            let query: Vec<&str> = query.iter().map(|(name, ..)| *name).collect();
            let (query, access) = (query.join(", "), access_label(access));
            table += &format!("| `{method} {path}` | {query} | {access} | {summary} |\n");
        }
        let (path, text) = hafen_operator::testing::page_with_table("api.md", &table);
        expect_test::expect_file![path].assert_eq(&text);
    }
}
