//! Makes, finds and ends the sessions of the console. Only digests of their secrets are kept.
//!
//! The cluster agrees on sessions. A node that cannot store one keeps it in memory. Such a session only reads, because no
//! other node could end it.

use super::backend::lock;
use crate::types::{LoginRequest, LoginView, SessionView, SessionsView};
use crate::{ApiError, Backend, ErrorCode};
use hafen_model::Digest;
use hafen_state::{Command, SECTIONS_LEVEL, Session, SessionChange};

/// Enough to copy a link, and to get past the browser's warning about the certificate.
const LINK_MS: u64 = 5 * 60_000;
/// As for tokens.
const LONGEST_MS: u64 = 30 * 24 * 3_600_000;
/// Names and addresses are far shorter. The log stores the author.
const LONGEST_AUTHOR: usize = 200;

type Answer<T> = Result<T, ApiError>;

/// Refuses what git would not take as `NAME <MAIL>`.
pub fn check_author(author: &str) -> Answer<()> {
    let is_plain = |part: &str| !part.trim().is_empty() && !part.contains(|c: char| c.is_control() || "<>".contains(c));
    match author.strip_suffix('>').and_then(|rest| rest.split_once(" <")) {
        Some((name, mail)) if is_plain(name) && is_plain(mail) && author.len() <= LONGEST_AUTHOR => Ok(()),
        _ => Err(ApiError::new(ErrorCode::Usage, format!("{author:?} is no author"))
            .hint("write it as 'Ada Lovelace <ada@example.org>'")),
    }
}

pub async fn offer(backend: &impl Backend, request: LoginRequest, user: String) -> Answer<LoginView> {
    let (node, made_ms) = (backend.node(), backend.agreed_ms());
    let author = request.author.unwrap_or_else(|| format!("{user} <{user}@{node}>"));
    check_author(&author)?;
    let local = backend.leadership().leader.is_none() || backend.state().feature_level < SECTIONS_LEVEL;
    let ends_ms = made_ms + request.ttl_ms.min(LONGEST_MS);
    let link_ends_ms = Some(ends_ms.min(made_ms + LINK_MS));
    let session = Session { user, node, author, may_act: request.may_act && !local, made_ms, link_ends_ms, ends_ms };
    let ((secret, link), (address, fingerprint)) = (new_secret()?, backend.listens_at()?);
    let told = view(backend, &link, &session, local);
    change(backend, SessionChange::Offer { link, session }, local).await?;
    let link = format!("https://{address}/login/{secret}");
    Ok(LoginView { link, fingerprint: fingerprint.to_string(), session: told, ..LoginView::default() })
}

/// The link or session with this secret.
pub fn find(backend: &impl Backend, secret: &str) -> Option<SessionView> {
    let (key, now_ms) = (Digest::of(secret.as_bytes()), backend.agreed_ms());
    let agreed = backend.state().sessions.get(&key, now_ms).map(|session| view(backend, &key, session, false));
    agreed
        .or_else(|| lock(&backend.kept().sessions).get(&key, now_ms).map(|session| view(backend, &key, session, true)))
}

/// Uses a link up. Returns the secret for the cookie.
pub async fn open(backend: &impl Backend, link: &str) -> Answer<String> {
    let found =
        find(backend, link).ok_or_else(|| ApiError::new(ErrorCode::Forbidden, "the link was used, or is too old"))?;
    let (secret, cookie) = new_secret()?;
    change(backend, SessionChange::Open { link: Digest::of(link.as_bytes()), cookie }, found.local)
        .await
        .map(|()| secret)
}

pub fn list(backend: &impl Backend) -> SessionsView {
    let mut sessions: Vec<SessionView> = all(backend).into_iter().map(|(_, view)| view).collect();
    sessions.sort_by_key(|session| session.made_ms);
    SessionsView { sessions, ..SessionsView::default() }
}

pub async fn end(backend: &impl Backend, id: &str) -> Answer<()> {
    let missing =
        || ApiError::new(ErrorCode::NoSuchObject, format!("no session `{id}`")).hint("`hafen sessions` lists them");
    let (key, found) = all(backend).into_iter().find(|(_, view)| view.id == id).ok_or_else(missing)?;
    change(backend, SessionChange::End(key), found.local).await
}

fn all(backend: &impl Backend) -> Vec<(Digest, SessionView)> {
    let (state, own, now_ms) = (backend.state(), lock(&backend.kept().sessions), backend.agreed_ms());
    let both = [(&state.sessions, false), (&*own, true)].into_iter();
    both.flat_map(|(all, local)| {
        all.valid(now_ms).map(move |(key, session)| (*key, view(backend, key, session, local)))
    })
    .collect()
}

async fn change(backend: &impl Backend, change: SessionChange, local: bool) -> Answer<()> {
    if local {
        return Ok(lock(&backend.kept().sessions).apply(&change, backend.agreed_ms())?);
    }
    let applied = backend.propose(vec![Command::Session(change)]).await?;
    Ok(applied.answers.into_iter().try_for_each(|answer| answer.map(drop))?)
}

fn new_secret() -> Answer<(String, Digest)> {
    let secret = hafen_net::token::new_secret().map_err(ApiError::internal)?;
    let digest = Digest::of(secret.as_bytes());
    Ok((secret, digest))
}

fn view(backend: &impl Backend, key: &Digest, session: &Session, local: bool) -> SessionView {
    let on_the_wall = |ms: u64| (ms + backend.wall_ms()).saturating_sub(backend.agreed_ms());
    SessionView {
        id: key.short(),
        user: session.user.clone(),
        node: session.node.to_string(),
        author: session.author.clone(),
        may_act: session.may_act,
        made_ms: on_the_wall(session.made_ms),
        link_ends_ms: session.link_ends_ms.map(on_the_wall),
        ends_ms: on_the_wall(session.ends_ms),
        local,
    }
}
