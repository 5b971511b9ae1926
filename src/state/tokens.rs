//! The names of tokens, and their revocation by an operator or together with the machine on which they were created.

use crate::apply::ApplyContext;
use crate::event::counted;
use crate::{EventKind, Feature, Refusal, State, StoredToken, StoredTokenRole};
use hafen_model::NodeId;
use serde::{Deserialize, Serialize};

/// What a token has since format 4.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDetails {
    pub name: Option<String>,
    /// The node on which the token was created. Its disk may hold a copy.
    pub node: NodeId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenCommand {
    Create { id: u64, token: StoredToken, details: TokenDetails },
    Revoke { id: u64, by: String },
}

impl TokenCommand {
    /// The command for a cluster of this feature level. Older versions store no details and write no event.
    pub fn for_feature_level(self, feature_level: u32) -> crate::Command {
        match self {
            _ if feature_level >= Feature::NamedTokens.level() => crate::Command::Token(self),
            Self::Create { id, token, .. } => crate::Command::PutToken { id, token },
            Self::Revoke { id, .. } => crate::Command::RevokeToken { id },
        }
    }
}

impl State {
    /// The name of a token, or else its id.
    pub fn token_name(&self, id: u64) -> String {
        let name = self.token_details.get(&id).and_then(|details| details.name.clone());
        name.unwrap_or_else(|| format!("{id:016x}"))
    }

    /// The id of the valid token with this [name](Self::token_name).
    pub fn find_token(&self, name: &str, now_ms: u64) -> Option<u64> {
        let mut tokens = self.tokens.iter();
        tokens.find(|(id, token)| token.expires_ms > now_ms && self.token_name(**id) == name).map(|(id, _)| *id)
    }

    pub(crate) fn apply_token_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &TokenCommand,
    ) -> Result<(), Refusal> {
        let text = match command {
            TokenCommand::Create { id, token, details } => {
                if let Some(name) = &details.name
                    && self.find_token(name, self.proposal_time_ms(ctx)).is_some()
                {
                    return Err(Refusal::not_allowed(format!(
                        "the token `{name}` exists; choose another name, or run `hafen token --revoke {name}`"
                    )));
                }
                self.apply_store_token(*id, token)?;
                self.token_details.insert(*id, details.clone());
                let role = match token.role {
                    StoredTokenRole::Node => "node",
                    StoredTokenRole::Viewer => "viewer",
                    StoredTokenRole::Operator => "operator",
                };
                format!("{} created the {role} token {} on {}", token.by, self.token_name(*id), details.node)
            }
            TokenCommand::Revoke { id, by } => {
                self.tokens.remove(id).ok_or(Refusal::NothingToDo)?;
                format!("{by} revoked the token {}", self.token_name(*id))
            }
        };
        self.token_details.retain(|id, _| self.tokens.contains_key(id));
        // Released clients fail on a kind of event that they do not know.
        ctx.emit_event(EventKind::Override, None, None, text);
        Ok(())
    }

    /// Ends the tokens and sessions that were created on a machine that was removed or replaced.
    pub(crate) fn revoke_credentials_of(&mut self, ctx: &mut ApplyContext<'_>, node: &NodeId) {
        if !self.has(Feature::NamedTokens) {
            return;
        }
        let mut revoked = Vec::new();
        for (id, _) in self.token_details.iter().filter(|(_, details)| details.node == *node) {
            if self.tokens.remove(id).is_some_and(|token| token.expires_ms > self.now_ms && token.used_by.is_none()) {
                revoked.push(format!("the token {}", self.token_name(*id)));
            }
        }
        self.token_details.retain(|id, _| self.tokens.contains_key(id));
        let session_count = self.sessions.end_sessions_of(node, self.now_ms);
        if session_count > 0 {
            revoked.push(counted(session_count, "session"));
        }
        if !revoked.is_empty() {
            let text = format!("revoked together with the previous machine of {node}: {}", revoked.join(", "));
            ctx.emit_event(EventKind::Override, Some(node), None, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::snapshot::{decode, encode};
    use crate::tests::StateFixture;
    use crate::{Command, FEATURE_LEVEL, Session, SessionChange};
    use hafen_model::Digest;
    use proptest::prelude::*;

    fn cluster() -> StateFixture {
        let mut fixture = StateFixture::new();
        fixture.state.feature_level = FEATURE_LEVEL;
        fixture
    }

    fn create(id: u64, name: &str, node: &str) -> Command {
        let role = StoredTokenRole::Node;
        let token =
            StoredToken { secret_hash: Digest::default(), role, expires_ms: u64::MAX, by: "ann".into(), used_by: None };
        let details = TokenDetails { name: Some(name.into()), node: node.into() };
        Command::Token(TokenCommand::Create { id, token, details })
    }

    fn sign_in(id: u64, node: &str) -> Command {
        let session = Session {
            user: "ann".into(),
            node: node.into(),
            author: String::new(),
            may_act: true,
            created_ms: 0,
            link_ends_ms: None,
            ends_ms: u64::MAX,
        };
        Command::Session(SessionChange::CreateLink { link: Digest::of(&id.to_be_bytes()), session })
    }

    #[test]
    fn a_name_is_free_again_after_a_revocation() {
        let mut fixture = cluster();
        fixture.apply_ok(create(1, "ci", "n1"));
        assert!(fixture.try_apply(create(2, "ci", "n2")).is_err());
        let events = fixture.apply_for_events(Command::Token(TokenCommand::Revoke { id: 1, by: "bob".into() }));
        assert_eq!(events[0].text, "bob revoked the token ci");
        fixture.apply_ok(create(2, "ci", "n2"));
        assert_eq!(decode(&encode(&fixture.state)).unwrap().find_token("ci", 0), Some(2));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn a_replacement_ends_only_the_credentials_of_its_node(nodes in prop::collection::vec("n[123]", 0..6)) {
            let mut fixture = cluster();
            for (id, node) in (1..).zip(&nodes) {
                fixture.apply_ok(create(id, &id.to_string(), node));
                fixture.apply_ok(sign_in(id, node));
            }
            let incarnation = fixture.state.nodes["n3"].incarnation.clone();
            fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation });
            fixture.apply_ok(Command::FreeNodeName { node: "n3".into() });
            fixture.apply_ok(create(0, "join", "n1"));
            fixture.apply_ok(Command::Admit { token: 0, node: "n3".into(), addresses: Vec::new(), port: 1 });
            for (id, node) in (1_u64..).zip(&nodes) {
                prop_assert_eq!(fixture.state.tokens.contains_key(&id), node != "n3");
                prop_assert_eq!(fixture.state.sessions.get(&Digest::of(&id.to_be_bytes()), 0).is_some(), node != "n3");
            }
        }
    }
}
