//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    ManifestReadLimits as ReadLimits, PackDownloadProgress as Arrived, RevisionSignatureRules as PushedRules,
    SignaturePolicy as Policy, SignatureStatus as Signature,
};

use crate::read::FileContentResult;
use crate::{
    CommitInfo, PackDownloadProgress, Repo, RevisionSignatureRules, SignaturePolicy, SignatureStatus, SourceError,
};
use hafen_model::{Revision, renamed_methods};
use std::time::Duration;

impl Repo {
    renamed_methods! {
        main => main_tip(self: &Self) -> Result<Option<Revision>, SourceError>;
        set_main => set_main_branch(self: &Self, revision: &Revision) -> Result<(), SourceError>;
        has => has_commit(self: &Self, revision: &Revision) -> Result<bool, SourceError>;
        keep => protect_from_gc(self: &Self, revision: &Revision) -> Result<(), SourceError>;
        kept => protected_revisions(self: &Self) -> Result<Vec<Revision>, SourceError>;
        forget => remove_gc_protection(self: &Self, revision: &Revision) -> Result<(), SourceError>;
        find_by_prefix => find_commit_by_id_prefix(
            self: &Self, id_prefix: &str
        ) -> Result<Option<CommitInfo>, SourceError>;
        send => push_to_remote(
            self: &Self, url: &str, revision: &Revision, branch: &str, timeout: Duration
        ) -> Result<(), SourceError>;
        patch => format_patch(self: &Self, revision: &Revision) -> Result<String, SourceError>;
        explain => explain_partial_clone_error(self: &Self, error: SourceError) -> SourceError;
        named_files => file_reader(
            self: &Self, revision: &Revision, limit: u64
        ) -> Result<impl Fn(&str) -> FileContentResult, SourceError>;
        pack_part => build_pack_part_response(
            self: &Self,
            wanted_revision: &Revision,
            known_revisions: &[Revision],
            progress: &PackDownloadProgress,
            max_part_bytes: u64
        ) -> Result<Vec<u8>, SourceError>;
        arrived => pack_download_progress(self: &Self) -> PackDownloadProgress;
        take_part => store_received_pack_part(
            self: &Self, response: &[u8], expected_tip: &Revision
        ) -> Result<bool, SourceError>;
        policy => load_signature_policy(
            self: &Self, revision: &Revision, rules: RevisionSignatureRules<'_>
        ) -> Result<SignaturePolicy, SourceError>;
        judge_signatures => check_signatures(
            self: &Self,
            target: Option<&Revision>,
            target_rules: RevisionSignatureRules<'_>,
            tip: &Revision,
            tip_rules: RevisionSignatureRules<'_>
        ) -> Result<Option<String>, SourceError>;
        signature => commit_signature(
            self: &Self, revision: &Revision, policy: &SignaturePolicy, timeout: Duration
        ) -> Result<SignatureStatus, SourceError>;
    }
}
