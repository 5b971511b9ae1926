//! The hook side of a push: the data that git gives to the hooks, the refs that may be pushed, the push options, and
//! queries, which are sent as pushes.
//!
//! Order of events inside `git receive-pack`, which tests verify (git 2.39 and 2.47):
//! 1. The objects arrive in a quarantine directory.
//! 2. `pre-receive` runs with `GIT_QUARANTINE_PATH`; it reads the updates from stdin ([`parse_ref_updates`]). If it
//!    fails, git removes the quarantine, and the pusher sees `! [remote rejected] main -> main (pre-receive hook
//!    declined)`.
//! 3. The objects move into the repository.
//! 4. `proc-receive` runs without quarantine ([`read_request`], [`write_report`]). After `ok REF`, git trusts the hook:
//!    git does *not* move the ref itself, because the daemon does that, and it shows `old..new  main -> main` to the
//!    pusher. After `ng REF REASON`, the pusher sees `! [remote rejected] main -> main (REASON)` and gets exit status
//!    1.
//!
//! The text that a hook writes to stderr (in `pre-receive` also to stdout) appears on the pusher's terminal line by
//! line, with the prefix `remote: `. In `proc-receive`, stdout belongs to the protocol.

mod options;
mod protocol;
mod query;
mod sharing;
mod updates;

pub use options::PushOptions;
pub use protocol::{ProcReceiveRequest, RefUpdateResult, read_request, write_report};
pub use query::{MAX_QUERY_ARGUMENTS, QUERY_ANSWER_PREFIX, QUERY_REF, Query};
pub use updates::{PlanQuery, RefUpdate, parse_ref_updates, plan_query, validate_ref_updates};

use std::io;

/// The ref to which `hafen plan --remote` pushes. It never exists: the hook answers, and refuses the push.
pub const PLAN_REF: &str = "refs/for-hafen/plan";
/// The prefix of the line in which the hook answers a [`PlanQuery`].
pub const PLAN_ANSWER_PREFIX: &str = "hafen-plan: ";
/// The answer to [`PlanQuery::IsSupported`].
pub const REPLY_IF_PLAN_QUERY_IS_SUPPORTED: &str = "ready";

/// Why a push cannot be processed. The pusher sees all these messages.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    #[error("failed to communicate with git")]
    Io(#[from] io::Error),
    #[error("`{text}` is not a valid directory: give the path from the repository root, such as `clusters/prod`")]
    BadDirectory { text: String },
    #[error("git sent something unexpected: {description}")]
    Malformed { description: String },
    #[error("{reason}")]
    RefUpdateRefused { name: String, reason: String },
    #[error("unknown push option `{option}`{}", hint.as_ref().map(|h| format!(", did you mean `{h}`?")).unwrap_or_default())]
    UnknownOption { option: String, hint: Option<String> },
    #[error("push option `{option}` takes no value")]
    UnexpectedOptionValue { option: String },
    #[error("`{text}` is not a valid plan id; `hafen plan --out FILE` prints one")]
    InvalidPlanId { text: String },
    #[error("more than {limit} {subject} in one push")]
    TooMany { subject: &'static str, limit: usize },
}

impl ReceiveError {
    pub(super) fn malformed(description: impl Into<String>) -> Self {
        Self::Malformed { description: description.into() }
    }
}

/// Makes untrusted text safe to print on one line: replaces control characters, and truncates it to `max_chars`.
pub(super) fn printable(text: &str, max_chars: usize) -> String {
    let without_controls: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let single_line = without_controls.split_whitespace().collect::<Vec<_>>().join(" ");
    match single_line.char_indices().nth(max_chars) {
        None => single_line,
        Some((end, _)) => format!("{}…", &single_line[..end]),
    }
}
