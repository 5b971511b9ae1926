//! `hafen history`: prints the commits that led to the target.

use super::status;
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{HistoryCommit, HistoryView, SignatureState, Standing};

/// Show the commit history of the deployed revision, with signatures
///
/// Newest first, with the commits that were rolled back. The time is that of the deployment if this node remembers it,
/// and else that of the commit. Signatures are shown if the Cluster document has rules for them (`signatures`). They
/// are checked against the signers that the deployed revision lists.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen history
  hafen history -n 100 -o json")]
pub struct HistoryArgs {
    /// How many commits to show, the newest first; at most 500
    #[arg(short = 'n', long, default_value_t = 20, value_name = "COUNT")]
    count: usize,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &HistoryArgs, context: &CliContext) -> Result<Exit, CliError> {
    let query = [("limit", args.count.to_string())];
    let history: HistoryView = context.client()?.call(endpoints::HISTORY.query(&query)).await?;
    match args.format.output {
        OutputFormat::Json => term::print_json(&history)?,
        OutputFormat::Text => term::print(&format_text(&history))?,
    }
    Ok(Exit::Ok)
}

fn format_text(history: &HistoryView) -> String {
    if history.commits.is_empty() {
        return "nothing has been pushed yet\n".to_owned();
    }
    let undone_rows = history.undone_commits.iter().map(|commit| commit_row(commit, true));
    let rows = history.commits.iter().map(|commit| commit_row(commit, false));
    term::format_table(&Vec::from_iter(undone_rows.chain(rows)))
}

fn commit_row(commit: &HistoryCommit, is_undone: bool) -> Vec<String> {
    let target_label = match commit.standing {
        Standing::Target => term::style_success("deployed"),
        Standing::LastGood => "last good".to_owned(),
        _ if is_undone || commit.rolled_back_ms.is_some() => term::style_error("rolled back"),
        Standing::Past | Standing::Other => String::new(),
    };
    let signature_text = commit.signature.as_ref().map(|signature| match signature.state {
        SignatureState::Good => signature.words(),
        SignatureState::Unsigned | SignatureState::Other => term::style_warning(&signature.words()),
        SignatureState::NotCounted => term::style_error(&signature.words()),
    });
    vec![
        status::short_revision(&commit.revision).to_owned(),
        term::format_time(commit.accepted_ms.unwrap_or(commit.time.max(0).unsigned_abs().saturating_mul(1_000))),
        target_label,
        commit.author.clone(),
        signature_text.unwrap_or_default(),
        commit.subject.clone(),
    ]
}

/// The date of a commit in UTC, from seconds since 1970. Empty if the time is out of range.
pub fn format_utc_date(seconds: i64) -> String {
    match jiff::Timestamp::from_second(seconds) {
        Ok(time) => time.strftime("%Y-%m-%d").to_string(),
        Err(_) => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::expect_golden;
    use expect_test::expect;
    use hafen_api::types::SignatureView;

    #[test]
    fn a_commit_is_a_line_with_its_author_and_its_signer() {
        let commit = |standing, state, signer: Option<&str>| HistoryCommit {
            revision: "3f2a91c0de".repeat(4),
            author: "Ada <ada@example.org>".into(),
            subject: "web: for the shop".into(),
            time: 1_777_636_800,
            standing,
            accepted_ms: None,
            rolled_back_ms: None,
            signature: Some(SignatureView { state, signer: signer.map(Into::into), key: None, why: None }),
        };
        let history = HistoryView {
            commits: vec![
                commit(Standing::Target, SignatureState::Good, Some("ada@example.org")),
                commit(Standing::LastGood, SignatureState::Unsigned, None),
                HistoryCommit { signature: None, ..commit(Standing::Past, SignatureState::Good, None) },
            ],
            undone_commits: vec![HistoryCommit {
                accepted_ms: Some(1_777_640_400_000),
                ..commit(Standing::Past, SignatureState::Unsigned, None)
            }],
            ..HistoryView::default()
        };
        expect_golden("history.txt", &format_text(&history));
        expect![[r#"
            nothing has been pushed yet
        "#]]
        .assert_eq(&format_text(&HistoryView::default()));
    }
}
