//! Makes, finds and ends the sessions of the console. Only digests of their secrets are kept.
//!
//! The cluster agrees on sessions. A node that cannot store one keeps it in memory. Such a session only reads, because no
//! other node could end it.

use super::backend::{AuthBackend, ClusterBackend};
use super::lock;
use crate::types::{LoginRequest, LoginView, SessionView, SessionsView};
use crate::{ApiError, ErrorCode};
use hafen_model::Digest;
use hafen_state::{Command, SECTIONS_LEVEL, Session, SessionChange};

/// Enough to copy a link, and to get past the browser's warning about the certificate.
const LINK_LIFETIME_MS: u64 = 5 * 60_000;
/// As for tokens.
const MAX_SESSION_MS: u64 = 30 * 24 * 3_600_000;
/// Names and addresses are far shorter. The log stores the author.
const MAX_AUTHOR_LEN: usize = 200;

type SessionResult<T> = Result<T, ApiError>;

/// Refuses what git would not take as `NAME <MAIL>`.
pub fn check_author(author: &str) -> SessionResult<()> {
    let is_plain = |part: &str| !part.trim().is_empty() && !part.contains(|c: char| c.is_control() || "<>".contains(c));
    match author.strip_suffix('>').and_then(|rest| rest.split_once(" <")) {
        Some((name, mail)) if is_plain(name) && is_plain(mail) && author.len() <= MAX_AUTHOR_LEN => Ok(()),
        _ => Err(ApiError::new(ErrorCode::Usage, format!("{author:?} is no author"))
            .hint("write it as 'Ada Lovelace <ada@example.org>'")),
    }
}

pub async fn create_login_link(
    backend: &impl AuthBackend,
    request: LoginRequest,
    user: String,
) -> SessionResult<LoginView> {
    let (node, created_ms) = (backend.node(), backend.agreed_ms());
    let author = request.author.unwrap_or_else(|| format!("{user} <{user}@{node}>"));
    check_author(&author)?;
    let is_local = backend.leadership().leader.is_none() || backend.state().feature_level < SECTIONS_LEVEL;
    let ends_ms = created_ms + request.ttl_ms.min(MAX_SESSION_MS);
    let link_ends_ms = Some(ends_ms.min(created_ms + LINK_LIFETIME_MS));
    let session =
        Session { user, node, author, may_act: request.may_act && !is_local, created_ms, link_ends_ms, ends_ms };
    let ((secret, link), (address, fingerprint)) = (new_secret()?, backend.address_and_fingerprint()?);
    let created_session = session_view(backend, &link, &session, is_local);
    commit_change(backend, SessionChange::Offer { link, session }, is_local).await?;
    let link = format!("https://{address}/login/{secret}");
    Ok(LoginView { link, fingerprint: fingerprint.to_string(), session: created_session, ..LoginView::default() })
}

/// The link or session with this secret.
pub fn find(backend: &impl ClusterBackend, secret: &str) -> Option<SessionView> {
    let (key, now_ms) = (Digest::of(secret.as_bytes()), backend.agreed_ms());
    let replicated =
        backend.state().sessions.get(&key, now_ms).map(|session| session_view(backend, &key, session, false));
    replicated.or_else(|| {
        lock(&backend.cache().local_sessions)
            .get(&key, now_ms)
            .map(|session| session_view(backend, &key, session, true))
    })
}

/// Uses a link up. Returns the secret for the cookie.
pub async fn redeem_link(backend: &impl ClusterBackend, link: &str) -> SessionResult<String> {
    let session =
        find(backend, link).ok_or_else(|| ApiError::new(ErrorCode::Forbidden, "the link was used, or is too old"))?;
    let (secret, cookie) = new_secret()?;
    commit_change(backend, SessionChange::Open { link: Digest::of(link.as_bytes()), cookie }, session.local)
        .await
        .map(|()| secret)
}

pub fn list(backend: &impl ClusterBackend) -> SessionsView {
    let mut sessions: Vec<SessionView> = all_sessions(backend).into_iter().map(|(_, view)| view).collect();
    sessions.sort_by_key(|session| session.made_ms);
    SessionsView { sessions, ..SessionsView::default() }
}

pub async fn end(backend: &impl ClusterBackend, id: &str) -> SessionResult<()> {
    let not_found =
        || ApiError::new(ErrorCode::NoSuchObject, format!("no session `{id}`")).hint("`hafen sessions` lists them");
    let (key, session) = all_sessions(backend).into_iter().find(|(_, view)| view.id == id).ok_or_else(not_found)?;
    commit_change(backend, SessionChange::End(key), session.local).await
}

fn all_sessions(backend: &impl ClusterBackend) -> Vec<(Digest, SessionView)> {
    let (state, local_sessions, now_ms) = (backend.state(), lock(&backend.cache().local_sessions), backend.agreed_ms());
    let stores = [(&state.sessions, false), (&*local_sessions, true)].into_iter();
    stores
        .flat_map(|(sessions, is_local)| {
            sessions
                .valid_sessions(now_ms)
                .map(move |(key, session)| (*key, session_view(backend, key, session, is_local)))
        })
        .collect()
}

async fn commit_change(backend: &impl ClusterBackend, change: SessionChange, is_local: bool) -> SessionResult<()> {
    if is_local {
        return Ok(lock(&backend.cache().local_sessions).apply(&change, backend.agreed_ms())?);
    }
    let applied = backend.propose(vec![Command::Session(change)]).await?;
    Ok(applied.answers.into_iter().try_for_each(|result| result.map(drop))?)
}

fn new_secret() -> SessionResult<(String, Digest)> {
    let secret = hafen_net::token::new_secret().map_err(ApiError::internal)?;
    let digest = Digest::of(secret.as_bytes());
    Ok((secret, digest))
}

fn session_view(backend: &impl ClusterBackend, key: &Digest, session: &Session, is_local: bool) -> SessionView {
    let to_wall_ms = |ms: u64| (ms + backend.wall_ms()).saturating_sub(backend.agreed_ms());
    SessionView {
        id: key.short(),
        user: session.user.clone(),
        node: session.node.to_string(),
        author: session.author.clone(),
        may_act: session.may_act,
        made_ms: to_wall_ms(session.created_ms),
        link_ends_ms: session.link_ends_ms.map(to_wall_ms),
        ends_ms: to_wall_ms(session.ends_ms),
        local: is_local,
    }
}
