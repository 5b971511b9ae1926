//! The refs that a push wants to change, and the changes that are allowed.

use super::{PLAN_REF, ReceiveError, printable};
use crate::repo::{MAIN_REF, is_object_id};
use hafen_model::Revision;
use std::io::{BufRead, Read};

/// The maximum number of ref updates that are read from one push. hafen accepts only one update, so there is no need to
/// read all refs of a `git push --mirror`.
const MAX_REF_UPDATES: usize = 1000;
/// The maximum length of one input line of `pre-receive`. The name of a ref has at most 4 KiB, and the two ids take 82
/// bytes.
const MAX_LINE_BYTES: usize = 8 * 1024;
const MAX_CHARS_QUOTED_IN_ERROR: usize = 120;

/// A request to move one ref. `old` is `None` if the ref does not exist yet; `new` is `None` if it is to be deleted.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RefUpdate {
    pub old: Option<Revision>,
    pub new: Option<Revision>,
    /// The full name, such as `refs/heads/main`.
    pub name: String,
}

impl RefUpdate {
    /// Parses `OLD NEW REF`, the format that both hooks receive.
    pub fn parse(line: &str) -> Result<Self, ReceiveError> {
        let parts: Vec<&str> = line.splitn(3, ' ').collect();
        if let [old, new, name] = parts[..]
            && is_object_id(old)
            && is_object_id(new)
            && !name.is_empty()
        {
            return Ok(Self { old: revision_unless_zero(old), new: revision_unless_zero(new), name: name.to_owned() });
        }
        Err(ReceiveError::malformed(format!("`{}`", printable(line, MAX_CHARS_QUOTED_IN_ERROR))))
    }

    fn is_new_tag(&self) -> bool {
        self.old.is_none() && self.name.starts_with("refs/tags/")
    }
}

/// Parses the standard input of `pre-receive`.
pub fn parse_ref_updates(input: impl BufRead) -> Result<Vec<RefUpdate>, ReceiveError> {
    let mut updates = Vec::new();
    // Limits the total input to the largest allowed number of lines of the largest allowed length.
    let mut input = input.take((MAX_REF_UPDATES * MAX_LINE_BYTES) as u64);
    loop {
        let mut line = Vec::new();
        let bytes_read = input.by_ref().take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line)?;
        if bytes_read == 0 {
            return Ok(updates);
        }
        if line.pop() != Some(b'\n') {
            return Err(ReceiveError::malformed("an unterminated line"));
        }
        if updates.len() >= MAX_REF_UPDATES {
            return Err(ReceiveError::TooMany { subject: "refs", limit: MAX_REF_UPDATES });
        }
        // The name of a ref may contain any bytes. A name that is not UTF-8 is refused later, because it is not `main`.
        updates.push(RefUpdate::parse(&String::from_utf8_lossy(&line))?);
    }
}

/// What a push to [`PLAN_REF`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanQuery<'a> {
    /// Asks whether the remote is a hafen cluster that can compute plans. The client sends this as a deletion of
    /// [`PLAN_REF`], which changes nothing on any git server.
    IsSupported,
    /// Asks for the plan that pushing this commit would cause.
    Plan(&'a Revision),
}

/// Recognizes a push that only asks for a plan. Returns None for a real push.
pub fn plan_query(updates: &[RefUpdate]) -> Option<PlanQuery<'_>> {
    match updates {
        [update] if update.name == PLAN_REF => {
            Some(update.new.as_ref().map_or(PlanQuery::IsSupported, PlanQuery::Plan))
        }
        _ => None,
    }
}

/// Returns the only update that hafen accepts: `main` to a commit. New tags may come with it, as with
/// `push.followTags`: git keeps them on this node, where they mean nothing. Any other update makes the whole push fail.
pub fn validate_ref_updates(updates: &[RefUpdate]) -> Result<(&RefUpdate, &Revision), ReceiveError> {
    let has_main = updates.iter().any(|update| update.name == MAIN_REF);
    let updates: Vec<&RefUpdate> = updates.iter().filter(|update| !(has_main && update.is_new_tag())).collect();
    for update in &updates {
        if let Some(reason) = refusal_reason(update) {
            return Err(ReceiveError::RefUpdateRefused { name: update.name.clone(), reason });
        }
    }
    match updates[..] {
        [update] => match &update.new {
            Some(new) => Ok((update, new)),
            None => Err(ReceiveError::malformed("a deletion")),
        },
        [] => Err(ReceiveError::malformed("a push without refs")),
        _ => Err(ReceiveError::malformed(format!("`{MAIN_REF}` twice"))),
    }
}

/// Why hafen does not accept an update, with advice for the pusher.
fn refusal_reason(update: &RefUpdate) -> Option<String> {
    const ONLY_MAIN: &str = "only the branch `main` is accepted";
    const MAIN_DELETED: &str = "`main` cannot be deleted: the cluster runs this branch; to stop all services, push an \
                                empty tree with `git push -o allow-removals`";
    if update.name == MAIN_REF {
        return if update.new.is_none() { Some(MAIN_DELETED.to_owned()) } else { None };
    }
    let short_ref_name = update.name.split_once('/').map_or("", |(_, short_name)| short_name);
    if let Some(branch) = short_ref_name.strip_prefix("heads/")
        && update.new.is_some()
    {
        let branch = printable(branch, MAX_CHARS_QUOTED_IN_ERROR);
        return Some(format!("{ONLY_MAIN}, not `{branch}`; to deploy that branch: `git push REMOTE {branch}:main`"));
    }
    if let Some(tag) = short_ref_name.strip_prefix("tags/") {
        let tag = printable(tag, MAX_CHARS_QUOTED_IN_ERROR);
        return Some(format!("{ONLY_MAIN}, not the tag `{tag}`; push with `--no-follow-tags` and without `--tags`"));
    }
    Some(format!("{ONLY_MAIN}, not `{}`", printable(&update.name, MAX_CHARS_QUOTED_IN_ERROR)))
}

/// Converts an object id to a revision. Returns None for the all-zero id, which git writes for a ref that does not
/// exist.
fn revision_unless_zero(id: &str) -> Option<Revision> {
    if id.bytes().all(|byte| byte == b'0') { None } else { Some(Revision::new(id)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    const OLD_ID: &str = "1111111111111111111111111111111111111111";
    const NEW_ID: &str = "2222222222222222222222222222222222222222";
    const ZERO_ID: &str = "0000000000000000000000000000000000000000";

    #[test]
    fn a_push_to_the_ref_for_plans_is_a_question() {
        let parse = |lines: &str| parse_ref_updates(lines.as_bytes()).unwrap();
        assert_eq!(plan_query(&parse(&format!("{ZERO_ID} {ZERO_ID} {PLAN_REF}\n"))), Some(PlanQuery::IsSupported));
        assert_eq!(
            plan_query(&parse(&format!("{ZERO_ID} {NEW_ID} {PLAN_REF}\n"))),
            Some(PlanQuery::Plan(&Revision::new(NEW_ID)))
        );
        assert_eq!(plan_query(&parse(&format!("{ZERO_ID} {NEW_ID} {MAIN_REF}\n"))), None);
        let query_and_push = parse(&format!("{ZERO_ID} {NEW_ID} {PLAN_REF}\n{OLD_ID} {NEW_ID} {MAIN_REF}\n"));
        assert_eq!(plan_query(&query_and_push), None);
        assert!(validate_ref_updates(&query_and_push).is_err(), "a question beside a push");
    }

    fn refusal_message(lines: &str) -> String {
        let updates = parse_ref_updates(lines.as_bytes()).unwrap();
        validate_ref_updates(&updates).unwrap_err().to_string()
    }

    #[test]
    fn main_is_accepted_also_the_first_time() {
        for old in [OLD_ID, ZERO_ID] {
            let updates = parse_ref_updates(format!("{old} {NEW_ID} {MAIN_REF}\n").as_bytes()).unwrap();
            let (update, new) = validate_ref_updates(&updates).unwrap();
            assert_eq!(new.as_str(), NEW_ID);
            assert_eq!(update.old.is_none(), old == ZERO_ID);
        }
    }

    #[test]
    fn everything_else_is_refused_and_says_what_is_allowed() {
        let pushes = [
            format!("{ZERO_ID} {NEW_ID} refs/heads/test\n"),
            format!("{ZERO_ID} {NEW_ID} refs/tags/v1\n"),
            format!("{OLD_ID} {ZERO_ID} {MAIN_REF}\n"),
            format!("{OLD_ID} {ZERO_ID} refs/heads/x\n"),
            format!("{ZERO_ID} {NEW_ID} refs/hafen/kept/{NEW_ID}\n"),
            format!("{ZERO_ID} {NEW_ID} \u{1b}[2J\n"),
            String::new(),
        ];
        let messages = pushes.map(|lines| refusal_message(&lines) + "\n");
        expect![[r#"
            only the branch `main` is accepted, not `test`; to deploy that branch: `git push REMOTE test:main`
            only the branch `main` is accepted, not the tag `v1`; push with `--no-follow-tags` and without `--tags`
            `main` cannot be deleted: the cluster runs this branch; to stop all services, push an empty tree with `git push -o allow-removals`
            only the branch `main` is accepted, not `refs/heads/x`
            only the branch `main` is accepted, not `refs/hafen/kept/2222222222222222222222222222222222222222`
            only the branch `main` is accepted, not `[2J`
            git sent something unexpected: a push without refs
        "#]].assert_eq(&messages.concat());
    }

    #[test]
    fn malformed_lines_are_errors() {
        for line in [
            "\n".to_owned(),
            format!("{OLD_ID} {NEW_ID}\n"),
            format!("{OLD_ID} {NEW_ID} \n"),
            format!("{OLD_ID} {NEW_ID} {MAIN_REF}"),
            format!("{OLD_ID} zz {MAIN_REF}\n"),
            format!("{OLD_ID} {} {MAIN_REF}\n", "ä".repeat(20)),
        ] {
            assert!(parse_ref_updates(line.as_bytes()).is_err(), "{line:?}");
        }
        assert!(parse_ref_updates("x".repeat(MAX_LINE_BYTES + 10).as_bytes()).is_err());
        let too_many_updates = format!("{OLD_ID} {NEW_ID} {MAIN_REF}\n").repeat(MAX_REF_UPDATES + 1);
        assert!(matches!(parse_ref_updates(too_many_updates.as_bytes()), Err(ReceiveError::TooMany { .. })));
    }
}
