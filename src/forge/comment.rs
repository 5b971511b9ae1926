//! Keeps one comment on a merge request up to date, instead of adding another one with every run.
//!
//! The first line of the comment is invisible in Markdown ([`comment_marker`]) and serves to find the comment again. It
//! contains the context (the name) of the commit status, so that several clusters in one repository have one comment
//! each.

use super::{ForgeClient, ForgeError, dialect};
use reqwest::Method;
use serde_json::{Value, json};

/// The maximum size of a comment's text, in bytes. GitHub accepts 65,536 characters; GitLab and Gitea accept more.
pub const MAX_COMMENT_BYTES: usize = 60_000;
/// How many comments one request lists. GitHub and GitLab return at most 100 per page.
const COMMENTS_PER_PAGE: usize = 100;
/// How many pages of comments (2000 comments in all) are searched for hafen's own comment. If that comment is not found
/// and more pages may exist, nothing is written, because a new comment could be a duplicate.
const MAX_COMMENT_PAGES: usize = 20;

/// What [`ForgeClient::upsert_comment`] did with the comment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForgeCommentResult {
    Created,
    Updated,
    /// The comment already has this text.
    Unchanged,
}

impl ForgeClient {
    /// Creates or updates hafen's comment on a merge request. `context` is the name of the commit status, and
    /// identifies the comment. If the Markdown `text` exceeds [`MAX_COMMENT_BYTES`], it is truncated at a line end, and
    /// a note says so.
    ///
    /// # Errors
    ///
    /// [`ForgeError`]. After a transient error ([`ForgeError::is_transient`]) the forge may still have written the
    /// comment.
    pub async fn upsert_comment(
        &self,
        merge_request: u64,
        context: &str,
        text: &str,
    ) -> Result<ForgeCommentResult, ForgeError> {
        let marker = comment_marker(context);
        let body = format!("{marker}\n{}", truncate_comment(text));
        let path = dialect::comment_list_api_path(self.provider, &self.project, merge_request);
        let request_body = json!({ "body": body });
        match self.find_comment_by_marker(&path, &marker).await? {
            Some((_, old_body)) if is_same_comment_text(&old_body, &body) => Ok(ForgeCommentResult::Unchanged),
            Some((id, _)) => {
                let path = dialect::single_comment_api_path(self.provider, &self.project, merge_request, id);
                self.http
                    .request_json(dialect::update_comment_method(self.provider), &path, Some(&request_body))
                    .await?;
                Ok(ForgeCommentResult::Updated)
            }
            None => {
                self.http.request_json(Method::POST, &path, Some(&request_body)).await?;
                Ok(ForgeCommentResult::Created)
            }
        }
    }

    /// Finds the first comment whose first line is the marker. A comment that quotes the marker does not match.
    async fn find_comment_by_marker(&self, path: &str, marker: &str) -> Result<Option<(u64, String)>, ForgeError> {
        for page in 1..=MAX_COMMENT_PAGES {
            let query = dialect::comments_page_query(self.provider, page, COMMENTS_PER_PAGE);
            let page_path = format!("{path}{}", query.as_deref().unwrap_or_default());
            let response = self.http.request_json(Method::GET, &page_path, None).await?;
            let Value::Array(comments) = response else {
                return Err(ForgeError::InvalidResponse { reason: "expected a list of comments".into() });
            };
            for comment in &comments {
                let text = comment.get("body").and_then(Value::as_str).unwrap_or_default();
                if let Some(id) = comment.get("id").and_then(Value::as_u64)
                    && text.lines().next() == Some(marker)
                {
                    return Ok(Some((id, text.to_owned())));
                }
            }
            if query.is_none() || comments.len() < COMMENTS_PER_PAGE {
                return Ok(None);
            }
        }
        Err(ForgeError::TooManyComments { limit: MAX_COMMENT_PAGES * COMMENTS_PER_PAGE })
    }
}

/// The HTML comment that identifies hafen's comment on a merge request. A `--` in the context is broken up, because it
/// would end the HTML comment. The wording must never change, because comments of earlier runs are found by it.
pub(super) fn comment_marker(context: &str) -> String {
    let context: String = context.chars().filter(|c| !c.is_control()).collect();
    format!("<!-- hafen plan: {} -->", context.replace("--", "-\u{200b}-").replace('>', "&gt;"))
}

/// Whether two comment bodies are equal, ignoring trailing whitespace. Forges may change line endings or drop the last
/// one.
fn is_same_comment_text(old_body: &str, new_body: &str) -> bool {
    old_body.lines().map(str::trim_end).eq(new_body.trim_end().lines().map(str::trim_end))
}

/// Truncates a comment's Markdown text that exceeds the size limit, and closes any code block or `<details>` element
/// that the cut leaves open.
pub(super) fn truncate_comment(text: &str) -> String {
    if text.len() <= MAX_COMMENT_BYTES {
        return text.to_owned();
    }
    let mut end = MAX_COMMENT_BYTES;
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    let kept_text = &text[..end];
    let kept_text = kept_text.rfind('\n').map_or(kept_text, |line_end| &kept_text[..line_end]);
    let mut text = kept_text.to_owned();
    if kept_text.lines().filter(|line| line.trim_start().starts_with("```")).count() % 2 == 1 {
        text += "\n```";
    }
    let unclosed_details_count =
        kept_text.matches("<details").count().saturating_sub(kept_text.matches("</details>").count());
    text += &"\n</details>".repeat(unclosed_details_count);
    text + "\n\n(truncated; see the CI job log for the rest)\n"
}
