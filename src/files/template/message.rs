//! Renders the `body` and the `headers` of a webhook, with the filters and limits of config files.

use super::{Engine, SharedReads};
use hafen_model::{Delimiters, FileSets, TemplateDialect};
use minijinja::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

const TEMPLATE_NAME: &str = "template";

/// The names that these templates see.
#[derive(Debug, Clone, Default)]
pub struct MessageVariables {
    pub cluster: String,
    pub title: String,
    pub text: String,
    pub kind: String,
    pub services: Vec<String>,
    pub token: Option<String>,
}

#[derive(Debug, thiserror::Error)]
#[error("{}", .0.detail().map_or(.0.kind().to_string(), str::to_owned))]
pub struct MessageTemplateError(minijinja::Error);

impl MessageVariables {
    pub fn render(&self, template: &str) -> Result<String, MessageTemplateError> {
        let mut variables: BTreeMap<&str, Value> = BTreeMap::from([
            ("cluster", self.cluster.as_str().into()),
            ("title", self.title.as_str().into()),
            ("text", self.text.as_str().into()),
            ("kind", self.kind.as_str().into()),
            ("services", self.services.clone().into()),
        ]);
        if let Some(token) = &self.token {
            variables.insert("token", token.as_str().into());
        }
        let sets = Arc::new(FileSets { dialect: TemplateDialect::Ansible, ..FileSets::default() });
        let engine = Engine::new(&sets, SharedReads::default()).with_text(TEMPLATE_NAME, template.to_owned());
        engine.render(TEMPLATE_NAME, Delimiters::Braces, variables.into()).map_err(MessageTemplateError)
    }
}
