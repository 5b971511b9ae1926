//! Tries the templates of a webhook, so that their mistakes do not first show during an outage.

use crate::document::ManifestDoc;
use crate::findings::{Code, FindingReport};
use hafen_files::MessageVariables;
use hafen_model::Severity;
use hafen_model::notify::{NotificationKind, NotificationProvider, WebhookRequest};

const NAMES_HELP: &str =
    "a template sees `cluster`, `title`, `text`, `kind` and `services`, and with `tokenFile` also `token`";

struct Mistake {
    code: Code,
    severity: Severity,
    message: String,
    help: &'static str,
}

fn mistake<T>(code: Code, message: impl Into<String>, help: &'static str) -> Result<T, Mistake> {
    Err(Mistake { code, severity: code.severity(), message: message.into(), help })
}

pub(super) fn check_request(doc: &ManifestDoc, position: &str, request: &WebhookRequest, report: &mut FindingReport) {
    let mut results = vec![(vec!["provider"], check_provider(request))];
    if let Some(template) = &request.body {
        results.push((vec!["body"], check_each_kind(|kind| check_body(template, request, kind))));
    }
    for (name, template) in &request.headers {
        results.push((vec!["headers", name], check_header(name, template, request)));
    }
    for (field, result) in results {
        if let Err(Mistake { code, severity, message, help }) = result {
            let span = doc.key_span(&[&["notify", position], field.as_slice()].concat());
            report.add_with_severity(code, severity, doc.file, span, message, Some(help.to_owned()));
        }
    }
}

/// A template that works for the three kinds that say how the cluster is gets only a warning, because released versions
/// have accepted it.
fn check_each_kind(check: impl Fn(NotificationKind) -> Result<(), Mistake>) -> Result<(), Mistake> {
    const REQUIRED_KINDS: [NotificationKind; 3] =
        [NotificationKind::Down, NotificationKind::Degraded, NotificationKind::Healthy];
    for kind in REQUIRED_KINDS {
        check(kind)?;
    }
    for kind in NotificationKind::ALL {
        check(kind).map_err(|mistake| Mistake { severity: Severity::Warning, ..mistake })?;
    }
    Ok(())
}

fn check_provider(request: &WebhookRequest) -> Result<(), Mistake> {
    if request.provider.is_some() && request.body.is_some() {
        return mistake(Code::ContradictingFields, "a `provider` has its own body", "remove `provider` or `body`");
    }
    if request.provider == Some(NotificationProvider::PagerDuty) && request.token_file.is_none() {
        let help = "put the integration key in a file on every node, and name that file in `tokenFile`";
        return mistake(Code::MissingField, "PagerDuty needs `tokenFile`", help);
    }
    Ok(())
}

fn check_body(template: &str, request: &WebhookRequest, kind: NotificationKind) -> Result<(), Mistake> {
    let content_type = request.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("content-type"));
    let must_be_json = content_type.is_none_or(|(_, value)| value.starts_with("application/json"));
    let body = render_sample(template, request, kind)?;
    if must_be_json && serde_json::from_str::<serde_json::Value>(&body).is_err() {
        let help =
            "write each value as `{{ text | tojson }}`, without quotes around it, or set the header `Content-Type`";
        return mistake(Code::BadTemplate, "this body does not always give valid JSON", help);
    }
    Ok(())
}

fn check_header(name: &str, template: &str, request: &WebhookRequest) -> Result<(), Mistake> {
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
        return mistake(
            Code::BadTemplate,
            format!("`{name}` is not the name of a header"),
            "use letters, digits and `-`",
        );
    }
    check_each_kind(|kind| render_sample(template, request, kind).map(drop))?;
    if name.eq_ignore_ascii_case("authorization") && !template.contains("{{") {
        let help = "put the token in a file on every node, name that in `tokenFile`, and write `{{ token }}` here";
        return mistake(
            Code::SecretInParams,
            "this header is a secret; do not store secrets in manifests as plain text",
            help,
        );
    }
    Ok(())
}

fn render_sample(template: &str, request: &WebhookRequest, kind: NotificationKind) -> Result<String, Mistake> {
    let variables = MessageVariables {
        cluster: "prod".to_owned(),
        title: "hafen prod: db is down".to_owned(),
        text: "two lines,\nwith \"quotes\"\n".to_owned(),
        kind: format!("{kind:?}"),
        services: if kind == NotificationKind::Down { vec!["db".to_owned()] } else { Vec::new() },
        token: request.token_file.is_some().then(|| "token".to_owned()),
    };
    match variables.render(template) {
        Ok(text) => Ok(text),
        Err(error) => {
            let message = format!("this template fails for a message of the kind `{kind:?}`: {error}");
            mistake(Code::BadTemplate, message, NAMES_HELP)
        }
    }
}
