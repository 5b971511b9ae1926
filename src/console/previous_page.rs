//! Remembers the page from which a form was opened, so that the browser returns to it afterwards.
//!
//! The address comes from the browser, so it is accepted only if it is a path on this site.

use axum::http::{HeaderMap, Uri, header};
use serde::Deserialize;

/// The paths of forms begin with these. Nobody wants to see a form again after submitting the next one.
const FORM_PATHS: [&str; 5] = ["/act", "/edit/", "/login", "/new-machine", crate::pages::edit::REVERT_PATH];

/// The path and the query of a page of the console. The default is the start page.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(from = "String")]
pub struct PreviousPage(Option<String>);

impl From<String> for PreviousPage {
    fn from(url: String) -> Self {
        // Browsers read `//host` and `/\host` as another site, and ignore tabs and line breaks in between.
        let is_local = url.starts_with('/')
            && !url.starts_with("//")
            && url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
        let is_form = FORM_PATHS.iter().any(|path| url.starts_with(path));
        Self((is_local && !is_form).then_some(url))
    }
}

impl PreviousPage {
    /// This page if it is known, or else the page that has caused the request.
    pub fn or_referrer(self, headers: &HeaderMap) -> Self {
        if self.0.is_some() {
            return self;
        }
        let referrer = headers.get(header::REFERER).and_then(|value| Uri::try_from(value.as_bytes()).ok());
        referrer.and_then(|uri| Some(Self::from(uri.path_and_query()?.to_string()))).unwrap_or_default()
    }

    pub fn url(&self) -> &str {
        self.0.as_deref().unwrap_or("/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_this_site_are_returned_to() {
        for url in ["/s/db", "/machines/wiki?show=screen", "/edit"] {
            assert_eq!(PreviousPage::from(url.to_owned()).url(), url);
        }
        for url in ["", "https://example.org/", "//example.org", "/\\example.org", "/\t/example.org", "/act?fence=n1"] {
            assert_eq!(PreviousPage::from(url.to_owned()).url(), "/", "{url}");
        }
    }
}
