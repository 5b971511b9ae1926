//! Creates, finds and ends the sessions of the console. Only digests of their secrets are stored.
//!
//! Sessions are stored in the log. A node that cannot commit one keeps it in memory instead. Such a session is
//! read-only, because an operator on another node could not revoke it.

use super::lock;
use crate::types::{LoginRequest, LoginView, SessionView, SessionsView};
use crate::{ApiError, Backend, ErrorCode};
use hafen_model::{Digest, NodeId};
use hafen_state::{Command, Feature, Session, SessionChange};

/// How long a login link is valid. This is enough to copy the link, and to get past the browser's warning about the
/// certificate.
const LOGIN_LINK_LIFETIME_MS: u64 = 5 * 60_000;
/// The maximum lifetime of a session: 30 days, the same as for API tokens.
const MAX_SESSION_LIFETIME_MS: u64 = 30 * 24 * 3_600_000;
/// The maximum length of a session's git author (`NAME <MAIL>`). It needs a limit, because it is stored in the Raft
/// log.
const MAX_GIT_AUTHOR_LEN: usize = 200;

type SessionResult<T> = Result<T, ApiError>;

/// Where a session is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SessionStorage {
    /// In the Raft log, so that all nodes know the session.
    Replicated,
    /// In the memory of this node.
    Local,
}

impl SessionStorage {
    fn of(session: &SessionView) -> Self {
        if session.local { Self::Local } else { Self::Replicated }
    }
}

/// Refuses an author that git would not accept as `NAME <MAIL>`.
pub fn validate_git_author(author: &str) -> SessionResult<()> {
    if author.len() <= MAX_GIT_AUTHOR_LEN
        && let Some(name_and_mail) = author.strip_suffix('>')
        && let Some((name, mail)) = name_and_mail.split_once(" <")
        && is_valid_author_part(name)
        && is_valid_author_part(mail)
    {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::Usage, format!("{author:?} is not a valid git author"))
        .hint("write it as 'Ada Lovelace <ada@example.org>'"))
}

/// The author of the commits of a user who has not named one.
pub fn default_git_author(user: &str, node: &NodeId) -> String {
    format!("{user} <{user}@{node}>")
}

fn is_valid_author_part(part: &str) -> bool {
    !part.trim().is_empty() && !part.contains(|c: char| c.is_control() || c == '<' || c == '>')
}

/// Creates a session of the web console, and a one-time link that signs a browser in to it.
pub async fn create_login_link(backend: &dyn Backend, request: LoginRequest, user: String) -> SessionResult<LoginView> {
    let node = backend.node();
    let created_ms = backend.log_clock_ms();
    let author = request.author.unwrap_or_else(|| default_git_author(&user, &node));
    validate_git_author(&author)?;
    let can_store_in_log = backend.leadership().leader.is_some() && backend.state().has(Feature::Sessions);
    let storage = if can_store_in_log { SessionStorage::Replicated } else { SessionStorage::Local };
    let ends_ms = created_ms + request.ttl_ms.min(MAX_SESSION_LIFETIME_MS);
    let link_ends_ms = Some(ends_ms.min(created_ms + LOGIN_LINK_LIFETIME_MS));
    let session =
        Session { user, node, author, may_act: request.may_act && can_store_in_log, created_ms, link_ends_ms, ends_ms };
    let (secret, link_digest) = new_secret()?;
    let (address, fingerprint) = backend.address_and_fingerprint()?;
    let created_session = session_view(backend, &link_digest, &session, storage);
    store_session_change(backend, SessionChange::CreateLink { link: link_digest, session }, storage).await?;
    let link = format!("https://{address}/login/{secret}");
    Ok(LoginView { link, fingerprint: fingerprint.to_string(), session: created_session, ..LoginView::default() })
}

/// Finds a session by the secret of its login link or of its cookie.
pub fn find(backend: &dyn Backend, secret: &str) -> Option<SessionView> {
    let secret_digest = Digest::of(secret.as_bytes());
    let now_ms = backend.log_clock_ms();
    if let Some(session) = backend.state().sessions.get(&secret_digest, now_ms) {
        return Some(session_view(backend, &secret_digest, session, SessionStorage::Replicated));
    }
    let local_sessions = lock(&backend.cache().local_sessions);
    Some(session_view(backend, &secret_digest, local_sessions.get(&secret_digest, now_ms)?, SessionStorage::Local))
}

/// Exchanges the secret of a login link for the secret of a session cookie. The link is invalid afterwards.
pub async fn redeem_login_link(backend: &dyn Backend, link_secret: &str) -> SessionResult<String> {
    let session = find(backend, link_secret)
        .ok_or_else(|| ApiError::new(ErrorCode::Forbidden, "the login link has expired or was already used"))?;
    let (secret, cookie_digest) = new_secret()?;
    let change = SessionChange::RedeemLink { link: Digest::of(link_secret.as_bytes()), cookie: cookie_digest };
    store_session_change(backend, change, SessionStorage::of(&session)).await?;
    Ok(secret)
}

/// All valid sessions and unused login links, oldest first.
pub fn list(backend: &dyn Backend) -> SessionsView {
    let mut sessions: Vec<SessionView> = all_sessions(backend).into_iter().map(|(_, view)| view).collect();
    sessions.sort_by_key(|session| session.made_ms);
    SessionsView { sessions, ..SessionsView::default() }
}

/// Ends a session, or invalidates an unused login link. `id` is the public id that `hafen sessions` shows.
pub async fn end(backend: &dyn Backend, id: &str) -> SessionResult<()> {
    let Some((secret_digest, session)) = all_sessions(backend).into_iter().find(|(_, view)| view.id == id) else {
        return Err(ApiError::new(ErrorCode::NoSuchObject, format!("no session `{id}`"))
            .hint("`hafen sessions` lists the sessions"));
    };
    store_session_change(backend, SessionChange::End(secret_digest), SessionStorage::of(&session)).await
}

fn all_sessions(backend: &dyn Backend) -> Vec<(Digest, SessionView)> {
    let state = backend.state();
    let local_sessions = lock(&backend.cache().local_sessions);
    let now_ms = backend.log_clock_ms();
    let mut views = Vec::new();
    for (sessions, storage) in
        [(&state.sessions, SessionStorage::Replicated), (&*local_sessions, SessionStorage::Local)]
    {
        for (secret_digest, session) in sessions.valid_sessions(now_ms) {
            views.push((*secret_digest, session_view(backend, secret_digest, session, storage)));
        }
    }
    views
}

async fn store_session_change(
    backend: &dyn Backend,
    change: SessionChange,
    storage: SessionStorage,
) -> SessionResult<()> {
    if storage == SessionStorage::Local {
        return Ok(lock(&backend.cache().local_sessions).apply(&change, backend.log_clock_ms())?);
    }
    let applied_entry = backend.propose(vec![Command::Session(change)]).await?;
    for result in applied_entry.answers {
        result?;
    }
    Ok(())
}

/// A random secret and its digest.
fn new_secret() -> SessionResult<(String, Digest)> {
    let secret = hafen_net::token::new_secret().map_err(ApiError::internal)?;
    let digest = Digest::of(secret.as_bytes());
    Ok((secret, digest))
}

fn session_view(
    backend: &dyn Backend,
    secret_digest: &Digest,
    session: &Session,
    storage: SessionStorage,
) -> SessionView {
    SessionView {
        id: secret_digest.short(),
        user: session.user.clone(),
        node: session.node.to_string(),
        author: session.author.clone(),
        may_act: session.may_act,
        made_ms: to_wall_ms(backend, session.created_ms),
        link_ends_ms: session.link_ends_ms.map(|ms| to_wall_ms(backend, ms)),
        ends_ms: to_wall_ms(backend, session.ends_ms),
        local: storage == SessionStorage::Local,
    }
}

/// Converts a time from the clock in the Raft log to this node's wall clock, for display.
fn to_wall_ms(backend: &dyn Backend, log_clock_ms: u64) -> u64 {
    (log_clock_ms + backend.wall_ms()).saturating_sub(backend.log_clock_ms())
}
