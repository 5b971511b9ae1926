//! Who is signed in to the web console. Opening a login link replaces it with a session, so each link works only once
//! in the whole cluster.

use super::Refusal;
use crate::clock::ClockCorrection;
use hafen_model::{Digest, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of valid login links and sessions. Each expires after some hours, so normal use stays far below
/// this.
const MAX_SESSIONS: usize = 1_000;

/// The login links and sessions, by the digest of their secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sessions {
    #[serde(rename = "all")]
    by_secret: BTreeMap<Digest, Session>,
}

/// A login link or a session of the web console. Its timestamps use the cluster's shared clock.
///
/// Commands in the log contain this type, so a new field would change their format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The user who ran `hafen login`, and where.
    pub user: String,
    pub node: NodeId,
    /// The git author for commits made in this session, as `NAME <MAIL>`.
    pub author: String,
    /// Whether the user may change the cluster, and not only view it.
    pub may_act: bool,
    #[serde(rename = "made_ms")]
    pub created_ms: u64,
    /// When the login link expires. None once the link was used, so that this is a session with a cookie.
    pub link_ends_ms: Option<u64>,
    pub ends_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionChange {
    /// Creates a login link. `link` is the digest of its secret.
    #[serde(rename = "Offer")]
    CreateLink {
        link: Digest,
        session: Session,
    },
    /// Exchanges a login link for a session cookie.
    #[serde(rename = "Open")]
    RedeemLink {
        link: Digest,
        cookie: Digest,
    },
    End(Digest),
}

impl Session {
    fn is_valid(&self, now_ms: u64) -> bool {
        now_ms < self.ends_ms && self.link_ends_ms.is_none_or(|link_end_ms| now_ms < link_end_ms)
    }
}

impl Sessions {
    pub fn valid_sessions(&self, now_ms: u64) -> impl Iterator<Item = (&Digest, &Session)> {
        self.by_secret.iter().filter(move |(_, session)| session.is_valid(now_ms))
    }

    pub fn get(&self, secret: &Digest, now_ms: u64) -> Option<&Session> {
        self.by_secret.get(secret).filter(|session| session.is_valid(now_ms))
    }

    /// Ends the sessions that were created on a node. Returns how many of them were valid.
    pub(crate) fn end_sessions_of(&mut self, node: &NodeId, now_ms: u64) -> usize {
        let valid_count = self.valid_sessions(now_ms).filter(|(_, session)| session.node == *node).count();
        self.by_secret.retain(|_, session| session.node != *node);
        valid_count
    }

    pub(crate) fn correct_times(&mut self, correction: ClockCorrection) {
        for session in self.by_secret.values_mut() {
            correction.shift(&mut session.created_ms);
            correction.shift(&mut session.ends_ms);
            if let Some(link_ends_ms) = &mut session.link_ends_ms {
                correction.shift(link_ends_ms);
            }
        }
    }

    pub fn apply(&mut self, change: &SessionChange, now_ms: u64) -> Result<(), Refusal> {
        match change {
            SessionChange::CreateLink { link, session } => {
                if self.valid_sessions(now_ms).count() >= MAX_SESSIONS {
                    return Err(Refusal::TooLarge { subject: "the number of sessions".into() });
                }
                self.by_secret.insert(*link, session.clone());
            }
            SessionChange::RedeemLink { link, cookie } => {
                let link_session = match self.get(link, now_ms) {
                    Some(session) if session.link_ends_ms.is_some() => session.clone(),
                    Some(_) | None => return Err(Refusal::not_allowed("the link has expired or was already used")),
                };
                self.by_secret.remove(link);
                self.by_secret.insert(*cookie, Session { link_ends_ms: None, ..link_session });
            }
            SessionChange::End(secret) => {
                self.by_secret.remove(secret).ok_or(Refusal::NothingToDo)?;
            }
        }
        self.by_secret.retain(|_, session| session.is_valid(now_ms));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(18), ..ProptestConfig::default() })]

        #[test]
        fn a_link_opens_one_session_in_time_and_a_cookie_opens_none(attempts in prop::collection::vec((0..4_u8, 1..4_u8, 0..9_u64), 0..9)) {
            let secret_digest = |number: u8| Digest::of(&[number]);
            let mut sessions = Sessions::default();
            let mut now_ms = 0;
            let mut was_opened = false;
            let session = Session { user: String::new(), author: String::new(), node: "n1".into(), may_act: true, created_ms: 0, link_ends_ms: Some(10), ends_ms: 30 };
            sessions.apply(&SessionChange::CreateLink { link: secret_digest(0), session }, now_ms).unwrap();
            for (link, cookie, pause_ms) in attempts {
                now_ms += pause_ms;
                let is_opened = sessions.apply(&SessionChange::RedeemLink { link: secret_digest(link), cookie: secret_digest(cookie) }, now_ms).is_ok();
                prop_assert_eq!(is_opened, link == 0 && now_ms < 10 && !was_opened);
                was_opened |= is_opened;
                prop_assert_eq!(sessions.valid_sessions(now_ms).count(), usize::from(now_ms < if was_opened { 30 } else { 10 }));
            }
        }
    }
}
