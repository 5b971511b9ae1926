//! Sentences that released versions of hafen send, and that the command line must recognise.

/// Whether the output of `git push` comes from a cluster that predates `hafen plan --remote`. Such a cluster refuses
/// the ref for plans as it refuses any other branch.
pub fn is_refusal_of_unknown_ref(git_output: &str) -> bool {
    git_output.contains("only the branch `main` is accepted")
}
