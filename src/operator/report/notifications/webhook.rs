//! Writes a message as the requests that a webhook expects.
//!
//! Invariant: with a `provider`, the text of a notification is shown as it is, and mentions nobody.

use super::message::{Message, code_block};
use super::pagerduty;
use crate::single_line;
use hafen_files::{MessageTemplateError, MessageVariables};
use hafen_model::notify::{NotificationProvider, WebhookRequest};
use hafen_state::notifications::NotificationKind;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Slack splits a longer text, and ntfy turns it into an attachment.
const MAX_TEXT_BYTES: usize = 4_000;
const MAX_DISCORD_BYTES: usize = 2_000;
/// A workflow of Teams accepts a card of more than 28 KB, and then fails to post it.
const MAX_TEAMS_BYTES: usize = 12_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Post {
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error("the message is too long for this receiver")]
    TooLong,
    /// The cause may quote the token.
    #[error("a template of the receiver cannot be rendered")]
    Template(#[from] MessageTemplateError),
}

impl Post {
    fn json(body: impl ToString) -> Self {
        Self { headers: [("content-type".into(), "application/json".into())].into(), body: body.to_string() }
    }

    fn at_most(self, max_bytes: usize) -> Result<Vec<Self>, PostError> {
        if self.body.len() > max_bytes { Err(PostError::TooLong) } else { Ok(vec![self]) }
    }
}

impl Message<'_> {
    pub fn to_posts(self, request: &WebhookRequest, token: Option<&str>) -> Result<Vec<Post>, PostError> {
        let variables = self.variables(token);
        let mut posts = match (&request.body, request.provider) {
            (Some(template), _) => vec![Post::json(variables.render(template)?)],
            (None, Some(provider)) => self.posts_for(provider, token)?,
            (None, None) => {
                vec![Post::json(serde_json::to_string(&self.to_view()).expect("plain data always serialises"))]
            }
        };
        for (name, template) in &request.headers {
            let value = single_line(&variables.render(template)?);
            for post in &mut posts {
                post.headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
            }
        }
        Ok(posts)
    }

    fn variables(self, token: Option<&str>) -> MessageVariables {
        let notification = self.main_notification();
        MessageVariables {
            cluster: self.cluster.to_owned(),
            title: self.title(),
            text: self.body(),
            kind: notification.map(|notification| format!("{:?}", notification.kind)).unwrap_or_default(),
            services: notification.iter().flat_map(|notification| notification.services.clone()).collect(),
            token: token.map(str::to_owned),
        }
    }

    fn posts_for(self, provider: NotificationProvider, token: Option<&str>) -> Result<Vec<Post>, PostError> {
        // The title comes first, because a phone shows only the beginning.
        let markdown = format!("{}\n{}", self.title(), code_block(&self.body()));
        match provider {
            NotificationProvider::Slack => {
                let text = markdown.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                Post::json(json!({ "text": text })).at_most(MAX_TEXT_BYTES)
            }
            NotificationProvider::Discord => {
                Post::json(json!({ "content": markdown, "allowed_mentions": { "parse": [] } }))
                    .at_most(MAX_DISCORD_BYTES)
            }
            NotificationProvider::Teams => Post::json(self.teams_message()).at_most(MAX_TEAMS_BYTES),
            NotificationProvider::Ntfy => self.ntfy_post(token).at_most(MAX_TEXT_BYTES),
            NotificationProvider::PagerDuty => {
                Ok(pagerduty::events(self, token.unwrap_or_default()).into_iter().map(Post::json).collect())
            }
        }
    }

    /// An Adaptive Card. Unlike a TextBlock, a TextRun does not interpret Markdown.
    fn teams_message(self) -> Value {
        let paragraph = |text: &str, weight: &str| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": text, "weight": weight }] });
        let mut paragraphs = vec![paragraph(&self.title(), "Bolder")];
        paragraphs.extend(self.body().lines().map(|line| paragraph(line.trim(), "Default")));
        let card = json!({ "type": "AdaptiveCard", "version": "1.2", "body": paragraphs });
        let attachment = json!({ "contentType": "application/vnd.microsoft.card.adaptive", "content": card });
        json!({ "type": "message", "attachments": [attachment] })
    }

    fn ntfy_post(self, token: Option<&str>) -> Post {
        let priority = match self.main_notification().map(|notification| notification.kind) {
            Some(NotificationKind::Down | NotificationKind::QuorumLost) => "urgent",
            Some(kind) if kind.is_urgent() => "high",
            Some(_) | None => "default",
        };
        let mut headers = BTreeMap::from([("title".into(), self.title()), ("priority".into(), priority.into())]);
        if let Some(token) = token {
            headers.insert("authorization".into(), format!("Bearer {token}"));
        }
        Post { headers, body: self.body() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use NotificationKind::{Degraded, Down, Fenced, Healthy};
    use expect_test::expect;
    use hafen_state::notifications::{Batch, Notification};

    fn posts(request: &WebhookRequest, kinds: &[NotificationKind]) -> Result<String, PostError> {
        let notification = |&kind| Notification {
            number: 1,
            at_ms: 0,
            kind,
            node: Some("n3".into()),
            text: "\"<!here>\" ```".into(),
            services: ["db".into()].into(),
        };
        let batch = Batch { notifications: kinds.iter().map(notification).collect(), dropped_count: 0 };
        let posts = Message { cluster: "prod", sender: &"n1".into(), batch: &batch }.to_posts(request, Some("key"))?;
        Ok(posts.iter().map(|post| format!("{:?}\n{}\n", post.headers, post.body)).collect())
    }

    fn request_for(provider: NotificationProvider) -> WebhookRequest {
        WebhookRequest { provider: Some(provider), ..WebhookRequest::default() }
    }

    #[test]
    fn each_chat_gets_its_own_form_and_nothing_above_its_limit() {
        use NotificationProvider::{Discord, Ntfy, Slack, Teams};
        let mut text = String::new();
        for request in [Slack, Teams, Discord, Ntfy].map(request_for) {
            text += &posts(&request, &[Down]).unwrap();
            assert!(matches!(posts(&request, &[Down; 100]), Err(PostError::TooLong)));
        }
        expect![[r#"
            {"content-type": "application/json"}
            {"text":"hafen prod: db is down\n```\n1970-01-01T00:00:00Z db is down\n  \"&lt;!here&gt;\" ''`\n```"}
            {"content-type": "application/json"}
            {"attachments":[{"content":{"body":[{"inlines":[{"text":"hafen prod: db is down","type":"TextRun","weight":"Bolder"}],"type":"RichTextBlock"},{"inlines":[{"text":"1970-01-01T00:00:00Z db is down","type":"TextRun","weight":"Default"}],"type":"RichTextBlock"},{"inlines":[{"text":"\"<!here>\" ```","type":"TextRun","weight":"Default"}],"type":"RichTextBlock"}],"type":"AdaptiveCard","version":"1.2"},"contentType":"application/vnd.microsoft.card.adaptive"}],"type":"message"}
            {"content-type": "application/json"}
            {"allowed_mentions":{"parse":[]},"content":"hafen prod: db is down\n```\n1970-01-01T00:00:00Z db is down\n  \"<!here>\" ''`\n```"}
            {"authorization": "Bearer key", "priority": "urgent", "title": "hafen prod: db is down"}
            1970-01-01T00:00:00Z db is down
              "<!here>" ```

        "#]].assert_eq(&text);
    }

    #[test]
    fn an_outage_is_an_alert_of_its_own_and_is_resolved() {
        let request = request_for(NotificationProvider::PagerDuty);
        expect![[r#"
            {"content-type": "application/json"}
            {"dedup_key":"hafen/prod/outage","event_action":"trigger","payload":{"custom_details":{"text":"\"<!here>\" ```"},"severity":"critical","source":"prod","summary":"hafen prod: db is down"},"routing_key":"key"}
            {"content-type": "application/json"}
            {"dedup_key":"hafen/prod/problems","event_action":"trigger","payload":{"custom_details":{"text":"\"<!here>\" ```"},"severity":"warning","source":"prod","summary":"hafen prod: degraded"},"routing_key":"key"}
        "#]].assert_eq(&posts(&request, &[Degraded, Down]).unwrap());
        expect![[r#"
            {"content-type": "application/json"}
            {"dedup_key":"hafen/prod/outage","event_action":"resolve","routing_key":"key"}
            {"content-type": "application/json"}
            {"dedup_key":"hafen/prod/problems","event_action":"resolve","routing_key":"key"}
            {"content-type": "application/json"}
            {"dedup_key":"hafen/prod/quorum/n3","event_action":"resolve","routing_key":"key"}
        "#]]
        .assert_eq(&posts(&request, &[Down, Fenced, Healthy]).unwrap());
    }

    #[test]
    fn templates_see_the_outage_although_a_fencing_is_newer() {
        let request = WebhookRequest {
            body: Some("{{ [kind, services, title] | tojson }}".into()),
            headers: [("Key".into(), "{{ token }}".into()), ("Text".into(), "{{ text }}".into())].into(),
            ..WebhookRequest::default()
        };
        expect![[r#"
            {"content-type": "application/json", "key": "key", "text": "1970-01-01T00:00:00Z db is down   \"<!here>\" ``` 1970-01-01T00:00:00Z n3 went down   \"<!here>\" ```"}
            ["Down", ["db"], "hafen prod: db is down (and 1 more)"]
        "#]].assert_eq(&posts(&request, &[Down, Fenced]).unwrap());
    }
}
