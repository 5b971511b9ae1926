//! Questions to a cluster that only git can reach.
//!
//! A query is a push that deletes [`QUERY_REF`]. That ref never exists, so the push changes nothing on any git server.
//! The first push option names the query, and the others are its arguments. The hook prints the answer in one line, and
//! refuses the push.

use super::{ReceiveError, RefUpdate, options};

pub const QUERY_REF: &str = "refs/for-hafen/query";
/// The prefix of the line in which the hook answers.
pub const QUERY_ANSWER_PREFIX: &str = "hafen-answer: ";
/// The most arguments of one query. One push option is taken by its name.
pub const MAX_QUERY_ARGUMENTS: usize = options::MAX_OPTIONS - 1;

const MEMBERS: &str = "members";
const REKEY: &str = "rekey";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// Asks for the nodes that have joined.
    Members,
    /// Asks to encrypt data keys for these nodes. Each key is one line of JSON.
    Rekey { data_keys: Vec<String> },
}

impl Query {
    pub fn to_push_options(&self) -> Vec<String> {
        match self {
            Self::Members => vec![MEMBERS.to_owned()],
            Self::Rekey { data_keys } => [&[REKEY.to_owned()], data_keys.as_slice()].concat(),
        }
    }

    /// Reads the query from the environment of the hook. Returns `None` if the push is not a query.
    pub fn from_push(updates: &[RefUpdate]) -> Result<Option<Self>, ReceiveError> {
        match updates {
            [update] if update.name == QUERY_REF => {
                Self::parse(&options::read_from_env(|name| std::env::var(name).ok())?).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn parse(options: &[String]) -> Result<Self, ReceiveError> {
        match options {
            [name] if name == MEMBERS => Ok(Self::Members),
            [name, data_keys @ ..] if name == REKEY => Ok(Self::Rekey { data_keys: data_keys.to_vec() }),
            _ => Err(ReceiveError::malformed("a query that this version of hafen does not know")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_survives_its_push_options() {
        for query in [Query::Members, Query::Rekey { data_keys: vec!["[]".into(), "members".into()] }] {
            assert_eq!(Query::parse(&query.to_push_options()).unwrap(), query);
        }
        assert!(Query::parse(&["dry-run".to_owned()]).is_err());
    }
}
