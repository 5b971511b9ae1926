//! Who is signed in to the console. A link becomes a session when it is used, so it works once on all nodes.

use super::Refusal;
use hafen_model::{Digest, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// More links and sessions than this are a mistake: each ends after some hours.
const MAX_SESSIONS: usize = 1_000;

/// By the digest of their secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sessions {
    all: BTreeMap<Digest, Session>,
}

/// Its times are agreed times. Commands of the log contain it: add no field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The user who ran `hafen login`, and where.
    pub user: String,
    pub node: NodeId,
    /// `NAME <MAIL>`, for commits.
    pub author: String,
    pub may_act: bool,
    pub made_ms: u64,
    /// When the link expires. None: it was used, and the secret is that of a cookie.
    pub link_ends_ms: Option<u64>,
    pub ends_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionChange {
    Offer { link: Digest, session: Session },
    Open { link: Digest, cookie: Digest },
    End(Digest),
}

impl Session {
    fn is_valid(&self, now_ms: u64) -> bool {
        now_ms < self.ends_ms && self.link_ends_ms.is_none_or(|end| now_ms < end)
    }
}

impl Sessions {
    pub fn valid(&self, now_ms: u64) -> impl Iterator<Item = (&Digest, &Session)> {
        self.all.iter().filter(move |(_, session)| session.is_valid(now_ms))
    }

    pub fn get(&self, secret: &Digest, now_ms: u64) -> Option<&Session> {
        self.all.get(secret).filter(|session| session.is_valid(now_ms))
    }

    pub fn apply(&mut self, change: &SessionChange, now_ms: u64) -> Result<(), Refusal> {
        match change {
            SessionChange::Offer { .. } if self.valid(now_ms).count() >= MAX_SESSIONS => {
                return Err(Refusal::TooLarge { what: "the number of sessions".into() });
            }
            SessionChange::Offer { link, session } => _ = self.all.insert(*link, session.clone()),
            SessionChange::Open { link, cookie } => {
                let offered = self.get(link, now_ms).filter(|session| session.link_ends_ms.is_some()).cloned();
                let offered = offered.ok_or(Refusal::NotAllowed { why: "the link was used, or is too old".into() })?;
                self.all.remove(link);
                self.all.insert(*cookie, Session { link_ends_ms: None, ..offered });
            }
            SessionChange::End(secret) => _ = self.all.remove(secret).ok_or(Refusal::NothingToDo)?,
        }
        self.all.retain(|_, session| session.is_valid(now_ms));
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
        fn a_link_opens_one_session_in_time_and_a_cookie_opens_none(tries in prop::collection::vec((0..4_u8, 1..4_u8, 0..9_u64), 0..9)) {
            let (secret, mut sessions, mut now, mut opened) = (|number: u8| Digest::of(&[number]), Sessions::default(), 0, false);
            let (user, author) = Default::default();
            let session = Session { user, author, node: "n1".into(), may_act: true, made_ms: 0, link_ends_ms: Some(10), ends_ms: 30 };
            sessions.apply(&SessionChange::Offer { link: secret(0), session }, now).unwrap();
            for (link, cookie, pause) in tries {
                now += pause;
                let opens = sessions.apply(&SessionChange::Open { link: secret(link), cookie: secret(cookie) }, now).is_ok();
                prop_assert_eq!(opens, link == 0 && now < 10 && !opened);
                opened |= opens;
                prop_assert_eq!(sessions.valid(now).count(), usize::from(now < if opened { 30 } else { 10 }));
            }
        }
    }
}
