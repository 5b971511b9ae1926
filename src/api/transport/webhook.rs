//! Webhooks: checks the signature of a message, and counts and limits the messages.
//!
//! A webhook says that `source.url` may have new commits. It is only a hint: the daemon fetches and checks the commits
//! as always. A repeated or late message therefore costs one fetch, and there is at most one per second. If the Cluster
//! document sets `source.webhook`, only senders that know this secret may send hints.
//!
//! Checking a message's headers and body against the secret yields a [`WebhookSender`] or a [`WebhookRefusal`]. These
//! forms of signature are known:
//! - GitHub: `X-Hub-Signature-256: sha256=HEX`, the HMAC-SHA256 of the body;
//! - Gitea, Forgejo, Gogs: the same as bare hex, in `X-Gitea-Signature`, `X-Forgejo-Signature` or `X-Gogs-Signature`;
//! - GitLab: the secret itself in `X-Gitlab-Token`; or, with a signing token, `webhook-signature: v1,BASE64`, the
//!   HMAC-SHA256 of `webhook-id.webhook-timestamp.body` (the Standard Webhooks specification).
//!
//! Invariants: the time of a comparison does not depend on the message. No error or log message contains the secret or
//! the received signature. This module ignores the content of the message (its branch or author) and the age of a
//! signature, because a replayed webhook only causes a harmless fetch.

use super::lock;
use crate::types::{WebhookRefusalView, WebhookView};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The largest message whose signature is checked. A push of a hundred commits sends about 200 KiB. After a larger
/// push, the regular fetch of the source finds the commits.
pub const MAX_BODY_BYTES: usize = 1024 * 1024;
/// How long to wait for the body of a webhook. Git servers give up after 10 s themselves.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many webhook bodies may be in memory at the same time. Unauthenticated callers can send them, so the memory must
/// be limited.
const MAX_CONCURRENT_BODIES: usize = 4;
/// How many webhooks the rate limit accepts in one burst. After that, [`MAX_WEBHOOKS_PER_SECOND`] applies. A git server
/// sends one webhook per push.
const MAX_WEBHOOK_BURST: u32 = 20;
const MAX_WEBHOOKS_PER_SECOND: f64 = 5.0;
/// The shortest time between two log lines about refusals. All refusals are counted.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The prefix of signing tokens in the Standard Webhooks specification. The rest of the token is base64.
const SIGNING_TOKEN_PREFIX: &str = "whsec_";

/// The headers that can carry a signature. The first valid one determines the sender.
const SIGNATURE_HEADERS: [(&str, SignatureFormat, WebhookSender); 6] = [
    ("x-hub-signature-256", SignatureFormat::PrefixedHex, WebhookSender::GitHub),
    ("x-gitea-signature", SignatureFormat::Hex, WebhookSender::Gitea),
    ("x-forgejo-signature", SignatureFormat::Hex, WebhookSender::Gitea),
    ("x-gogs-signature", SignatureFormat::Hex, WebhookSender::Gitea),
    ("x-gitlab-token", SignatureFormat::Secret, WebhookSender::GitLab),
    ("webhook-signature", SignatureFormat::StandardWebhooks, WebhookSender::GitLab),
];

/// How a header proves that the sender knows the secret.
#[derive(Clone, Copy)]
enum SignatureFormat {
    /// `sha256=HEX`: the HMAC-SHA256 of the body.
    PrefixedHex,
    /// The HMAC-SHA256 of the body as hex, without a prefix.
    Hex,
    /// The secret itself.
    Secret,
    /// `v1,BASE64`, as in the Standard Webhooks specification.
    StandardWebhooks,
}

/// The kind of git server that signed a webhook, as far as the signature header shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookSender {
    GitHub,
    GitLab,
    Gitea,
}

/// Why a message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WebhookRefusal {
    #[error("the request has no GitHub, GitLab or Gitea signature; the webhook was created without a secret")]
    Unsigned,
    #[error("the signature does not match the secret of `source.webhook`")]
    WrongSignature,
    #[error("too many requests in a short time")]
    RateLimited,
    #[error("the request is larger than 1 MiB")]
    TooLarge,
    #[error("the request body did not arrive within 10 s")]
    BodyTimedOut,
    /// This node cannot read the file with the secret. Its log and `hafen status` name the file.
    #[error("this node cannot read the secret of `source.webhook`")]
    SecretUnreadable,
}

impl WebhookRefusal {
    pub fn status(self) -> StatusCode {
        match self {
            Self::Unsigned | Self::WrongSignature => StatusCode::UNAUTHORIZED,
            Self::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::BodyTimedOut => StatusCode::REQUEST_TIMEOUT,
            Self::SecretUnreadable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// Checks whether a message was signed with the secret, in any of the known forms.
///
/// # Errors
///
/// [`WebhookRefusal::Unsigned`] if the message has none of the known headers; [`WebhookRefusal::WrongSignature`] if it
/// has some, but none of them is valid.
pub fn verify(secret: &[u8], headers: &HeaderMap, body: &[u8]) -> Result<WebhookSender, WebhookRefusal> {
    let mut result = Err(WebhookRefusal::Unsigned);
    for (name, format, sender) in SIGNATURE_HEADERS {
        let Some(value) = headers.get(name) else { continue };
        let value = value.as_bytes();
        let is_valid = match format {
            SignatureFormat::PrefixedHex => {
                value.strip_prefix(b"sha256=").is_some_and(|hex| is_valid_hex_hmac(secret, body, hex))
            }
            SignatureFormat::Hex => is_valid_hex_hmac(secret, body, value),
            SignatureFormat::Secret => is_same_secret(secret, value),
            SignatureFormat::StandardWebhooks => is_valid_standard_webhooks_signature(secret, headers, body, value),
        };
        // Check all signature headers even after a valid one, so that the response time does not reveal which header
        // matched.
        if result.is_err() {
            result = if is_valid { Ok(sender) } else { Err(WebhookRefusal::WrongSignature) };
        }
    }
    result
}

fn is_valid_hex_hmac(secret: &[u8], body: &[u8], hex: &[u8]) -> bool {
    decode_hex(hex).is_some_and(|tag| hmac::verify(&hmac_key(secret), body, &tag).is_ok())
}

fn decode_hex(hex: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for pair in hex.chunks(2) {
        let &[high, low] = pair else { return None };
        bytes.push((char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?) as u8);
    }
    Some(bytes)
}

/// Compares two secrets by their digests, so that the time of the comparison reveals nothing about the secret.
fn is_same_secret(secret: &[u8], header_value: &[u8]) -> bool {
    let key = hmac_key(b"hafen compares webhook tokens");
    hmac::verify(&key, header_value, hmac::sign(&key, secret).as_ref()).is_ok()
}

/// Checks a signature of the form `v1,BASE64`. While a secret is being replaced, there may be several, separated by
/// spaces.
fn is_valid_standard_webhooks_signature(secret: &[u8], headers: &HeaderMap, body: &[u8], header_value: &[u8]) -> bool {
    let id = headers.get("webhook-id").map(HeaderValue::as_bytes).unwrap_or_default();
    let timestamp = headers.get("webhook-timestamp").map(HeaderValue::as_bytes).unwrap_or_default();
    let signed_payload = [id, b".", timestamp, b".", body].concat();
    let decoded_key = std::str::from_utf8(secret).ok().and_then(|text| text.strip_prefix(SIGNING_TOKEN_PREFIX));
    let decoded_key = decoded_key.and_then(|text| STANDARD.decode(text).ok());
    // If the token has the prefix of the specification, the key is the decoded rest of the token.
    let keys: Vec<hmac::Key> = decoded_key.iter().map(|bytes| hmac_key(bytes)).chain([hmac_key(secret)]).collect();
    let signatures = header_value
        .split(|byte| *byte == b' ')
        .filter_map(|signature| STANDARD.decode(signature.strip_prefix(b"v1,")?).ok());
    signatures.take(4).any(|tag| keys.iter().any(|key| hmac::verify(key, &signed_payload, &tag).is_ok()))
}

fn hmac_key(secret: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, secret)
}

/// Limits and counts the webhooks of one daemon.
#[derive(Debug)]
pub struct Webhooks {
    /// Limits how many webhook bodies are in memory at the same time.
    pub body_read_permits: Semaphore,
    counters: Mutex<WebhookCounters>,
}

#[derive(Debug)]
struct WebhookCounters {
    accepted_count: u64,
    refused_count: u64,
    /// The time (in ms since 1970) and the reason of the last refused webhook.
    last_refusal: Option<(u64, WebhookRefusal)>,
    last_refusal_logged_at: Option<Instant>,
    /// The token bucket of the rate limit: how many webhooks were still allowed at the time `rate_limit_refilled_at`.
    rate_limit_tokens_left: f64,
    rate_limit_refilled_at: Option<Instant>,
}

impl Default for Webhooks {
    fn default() -> Self {
        let counters = WebhookCounters {
            accepted_count: 0,
            refused_count: 0,
            last_refusal: None,
            last_refusal_logged_at: None,
            rate_limit_tokens_left: f64::from(MAX_WEBHOOK_BURST),
            rate_limit_refilled_at: None,
        };
        Self { body_read_permits: Semaphore::new(MAX_CONCURRENT_BODIES), counters: Mutex::new(counters) }
    }
}

impl Webhooks {
    /// Takes one token from the rate limit's bucket. Fails if the bucket is empty.
    pub fn check_rate_limit(&self, now: Instant) -> Result<(), WebhookRefusal> {
        let mut counters = lock(&self.counters);
        let elapsed = counters.rate_limit_refilled_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        counters.rate_limit_refilled_at = Some(now);
        counters.rate_limit_tokens_left = (counters.rate_limit_tokens_left
            + elapsed.as_secs_f64() * MAX_WEBHOOKS_PER_SECOND)
            .min(f64::from(MAX_WEBHOOK_BURST));
        if counters.rate_limit_tokens_left < 1.0 {
            return Err(WebhookRefusal::RateLimited);
        }
        counters.rate_limit_tokens_left -= 1.0;
        Ok(())
    }

    /// Counts a webhook as accepted or refused, and logs a refusal at most once a minute. `wall_ms` is the current time
    /// in ms since 1970.
    pub fn record_outcome(&self, outcome: Result<(), WebhookRefusal>, now: Instant, wall_ms: u64) {
        let mut counters = lock(&self.counters);
        let Err(refusal) = outcome else {
            counters.accepted_count += 1;
            return;
        };
        counters.refused_count += 1;
        counters.last_refusal = Some((wall_ms, refusal));
        if counters.last_refusal_logged_at.is_none_or(|at| now.saturating_duration_since(at) >= REFUSAL_LOG_INTERVAL) {
            counters.last_refusal_logged_at = Some(now);
            tracing::warn!(refused = counters.refused_count, "a webhook was refused: {refusal}");
        }
    }

    /// The numbers of accepted and refused webhooks, for `hafen status`. None before the first webhook.
    pub fn view(&self) -> Option<WebhookView> {
        let counters = lock(&self.counters);
        if counters.accepted_count + counters.refused_count == 0 {
            return None;
        }
        let last_refusal =
            counters.last_refusal.map(|(at_ms, refusal)| WebhookRefusalView { at_ms, why: refusal.to_string() });
        Some(WebhookView { accepted: counters.accepted_count, refused: counters.refused_count, last_refusal })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderName;

    const SECRET: &[u8] = b"It's a Secret to Everybody";
    /// The example of GitHub's documentation ("Validating webhook deliveries"): the body, and its signature with
    /// `SECRET`.
    const BODY: &[u8] = b"Hello, World!";
    const SIGNATURE_HEX: &str = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let parse_header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        pairs.iter().map(parse_header).collect()
    }

    fn assert_verification(pairs: &[(&'static str, &str)], expected: Result<WebhookSender, WebhookRefusal>) {
        assert_eq!(verify(SECRET, &headers(pairs), BODY), expected, "{pairs:?}");
    }

    #[test]
    fn valid_signatures_of_three_forges_are_accepted_and_wrong_ones_refused() {
        let valid_signature = format!("sha256={SIGNATURE_HEX}");
        let wrong_signature = format!("sha256={}", SIGNATURE_HEX.replace('7', "8"));
        assert_verification(&[("x-hub-signature-256", &valid_signature)], Ok(WebhookSender::GitHub));
        assert_verification(&[("x-hub-signature-256", &wrong_signature)], Err(WebhookRefusal::WrongSignature));
        assert_verification(&[("x-hub-signature-256", SIGNATURE_HEX)], Err(WebhookRefusal::WrongSignature));
        // Signatures that are incomplete, empty or not hexadecimal are refused.
        for invalid_signature in ["sha256=", "sha256=7571", "sha256=zz", "sha256=757", ""] {
            assert_verification(&[("x-hub-signature-256", invalid_signature)], Err(WebhookRefusal::WrongSignature));
        }
        // SHA-1 signatures are ignored, because GitHub also sends SHA-256.
        assert_verification(
            &[("x-hub-signature", "sha1=01dc10d0c83e72ed246219cdd91669667fe2ca59")],
            Err(WebhookRefusal::Unsigned),
        );
        for name in ["x-gitea-signature", "x-forgejo-signature", "x-gogs-signature"] {
            assert_verification(&[(name, SIGNATURE_HEX)], Ok(WebhookSender::Gitea));
            assert_verification(&[(name, &SIGNATURE_HEX.to_uppercase())], Ok(WebhookSender::Gitea));
            assert_verification(&[(name, &valid_signature)], Err(WebhookRefusal::WrongSignature));
        }
        // Gitea sends both its own signature header and that of GitHub.
        assert_verification(
            &[("x-gitea-signature", SIGNATURE_HEX), ("x-hub-signature-256", &valid_signature)],
            Ok(WebhookSender::GitHub),
        );
        assert_verification(&[("x-gitlab-token", "It's a Secret to Everybody")], Ok(WebhookSender::GitLab));
        for wrong_secret in ["It's a Secret to Everybod", "It's a Secret to Everybody!", ""] {
            assert_verification(&[("x-gitlab-token", wrong_secret)], Err(WebhookRefusal::WrongSignature));
        }
        assert_verification(&[], Err(WebhookRefusal::Unsigned));
    }

    #[test]
    fn a_gitlab_signature_covers_the_message_id_and_timestamp() {
        // The secret, the body and the signature are the test vector of the Standard Webhooks libraries.
        let secret = b"whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        let body = br#"{"test": 2432232314}"#;
        let signature = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        let verify_with = |id: &str, time: &str, signature: &str| {
            let header_pairs = [("webhook-id", id), ("webhook-timestamp", time), ("webhook-signature", signature)];
            verify(secret, &headers(&header_pairs), body)
        };
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let time = "1614265330";
        assert_eq!(verify_with(id, time, signature), Ok(WebhookSender::GitLab));
        let two_signatures = format!("v1,AAAA {signature}");
        assert_eq!(
            verify_with(id, time, &two_signatures),
            Ok(WebhookSender::GitLab),
            "while a token is replaced there are two"
        );
        for (id, time, signature) in [
            (id, "1614265331", signature),
            ("msg_other", time, signature),
            (id, time, &signature[3..]),
            (id, time, "v1,"),
        ] {
            assert_eq!(verify_with(id, time, signature), Err(WebhookRefusal::WrongSignature));
        }
    }

    #[test]
    fn a_flood_is_rate_limited_and_counted_and_the_limit_recovers() {
        let webhooks = Webhooks::default();
        let start_time = Instant::now();
        let accepted_count = (0..100).filter(|_| webhooks.check_rate_limit(start_time).is_ok()).count();
        assert_eq!(accepted_count, MAX_WEBHOOK_BURST as usize);
        assert_eq!(
            webhooks.check_rate_limit(start_time + Duration::from_millis(100)),
            Err(WebhookRefusal::RateLimited)
        );
        assert_eq!(webhooks.check_rate_limit(start_time + Duration::from_secs(1)), Ok(()));
        assert_eq!(webhooks.view(), None, "nothing was counted yet");
        webhooks.record_outcome(Ok(()), start_time, 1);
        webhooks.record_outcome(Err(WebhookRefusal::WrongSignature), start_time, 2);
        webhooks.record_outcome(Err(WebhookRefusal::Unsigned), start_time, 3);
        let view = webhooks.view().expect("three came");
        assert_eq!((view.accepted, view.refused), (1, 2));
        assert_eq!(
            view.last_refusal.map(|last| (last.at_ms, last.why)),
            Some((3, WebhookRefusal::Unsigned.to_string()))
        );
    }
}
