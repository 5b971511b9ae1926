//! Uploads of specs (compiled manifests). A spec is compressed and split into chunks, because a log entry has a size
//! limit.

use crate::apply::ApplyContext;
use crate::storage::sections::JsonSections;
use crate::{Feature, Refusal, State};
use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use hafen_model::{Digest, LogIndex, Spec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

/// A spec of which some chunks have arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecUpload {
    /// The number of chunks of the complete spec.
    pub total: u32,
    pub chunks: BTreeMap<u32, Vec<u8>>,
    /// The index of the log entry that added the latest chunk. When there are too many uploads, the one with the lowest
    /// index is dropped.
    #[serde(rename = "touched")]
    pub last_chunk_at: LogIndex,
}

/// The maximum size of one chunk of a compressed spec. The limit keeps log entries small.
pub const SPEC_CHUNK_BYTES: usize = 64 * 1024;
/// The maximum number of chunks of one spec. It allows 16 MiB of compressed data, a hundred times the manifests of a
/// large cluster.
const MAX_SPEC_CHUNKS: u32 = 256;
/// The maximum number of unfinished uploads. A further upload replaces the one that has been idle for longest.
const MAX_UPLOADS: usize = 4;
/// The maximum size of a decompressed spec. Protects against decompression bombs.
const MAX_SPEC_BYTES: u64 = 64 * 1024 * 1024;

/// The bytes of a spec, with all its fields.
pub fn encode_spec(spec: &Spec) -> Vec<u8> {
    let mut spec_bytes = postcard::to_vec(spec).expect("plain data always serialises");
    // Agent metadata and newer fields are appended after the encoded spec, where older hafen versions ignore them.
    let sections = JsonSections::from_spec(spec);
    if !spec.agents.is_empty() || !sections.is_empty() {
        postcard::to_extend(&spec.agents, &mut spec_bytes).expect("plain data always serialises");
    }
    if !sections.is_empty() {
        postcard::to_extend(&sections, &mut spec_bytes).expect("plain data always serialises");
    }
    spec_bytes
}

/// Serialises a spec for sending: its digest and its compressed chunks.
pub fn spec_to_chunks(spec: &Spec) -> (Digest, Vec<Vec<u8>>) {
    let spec_bytes = encode_spec(spec);
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&spec_bytes).expect("writing to memory cannot fail");
    let compressed_bytes = encoder.finish().expect("writing to memory cannot fail");
    (Digest::of(&spec_bytes), compressed_bytes.chunks(SPEC_CHUNK_BYTES).map(<[u8]>::to_vec).collect())
}

/// Reads the spec of a complete upload.
fn spec_from_chunks(digest: Digest, upload: &SpecUpload) -> Result<Spec, Refusal> {
    let compressed_bytes: Vec<u8> = upload.chunks.values().flatten().copied().collect();
    let mut spec_bytes = Vec::new();
    DeflateDecoder::new(compressed_bytes.as_slice())
        .take(MAX_SPEC_BYTES)
        .read_to_end(&mut spec_bytes)
        .map_err(bad_spec)?;
    if Digest::of(&spec_bytes) != digest {
        return Err(bad_spec("the checksum does not match"));
    }
    decode_spec(&spec_bytes)
}

pub fn decode_spec(spec_bytes: &[u8]) -> Result<Spec, Refusal> {
    let (mut spec, remaining_bytes): (Spec, _) = postcard::take_from_bytes(spec_bytes).map_err(bad_spec)?;
    if remaining_bytes.is_empty() {
        return Ok(spec);
    }
    let (agents, remaining_bytes) = postcard::take_from_bytes(remaining_bytes).map_err(bad_spec)?;
    spec.agents = agents;
    if !remaining_bytes.is_empty() {
        let sections: JsonSections = postcard::from_bytes(remaining_bytes).map_err(bad_spec)?;
        sections.restore_into_spec(&mut spec).map_err(bad_spec)?;
    }
    Ok(spec)
}

fn bad_spec(reason: impl std::fmt::Display) -> Refusal {
    Refusal::BadSpec { reason: reason.to_string() }
}

impl State {
    pub(crate) fn apply_spec_chunk(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        digest: Digest,
        chunk_number: u32,
        chunk_count: u32,
        bytes: &[u8],
    ) -> Result<(), Refusal> {
        if chunk_count == 0
            || chunk_count > MAX_SPEC_CHUNKS
            || chunk_number >= chunk_count
            || bytes.len() > SPEC_CHUNK_BYTES
        {
            return Err(Refusal::TooLarge {
                subject: format!("chunk {chunk_number} of {chunk_count} of the compiled manifests"),
            });
        }
        if self.specs.contains_key(&digest) {
            return Ok(());
        }
        if let Some(upload) = self.uploads.get(&digest) {
            if upload.total != chunk_count {
                return Err(bad_spec("the uploaded chunks disagree about their total count"));
            }
        } else if self.uploads.len() >= MAX_UPLOADS
            && let Some((&oldest_digest, _)) = self.uploads.iter().min_by_key(|(_, upload)| upload.last_chunk_at)
        {
            self.uploads.remove(&oldest_digest);
        }
        let upload = self.uploads.entry(digest).or_insert_with(|| SpecUpload {
            total: chunk_count,
            chunks: Default::default(),
            last_chunk_at: ctx.index,
        });
        upload.last_chunk_at = ctx.index;
        upload.chunks.insert(chunk_number, bytes.to_vec());
        Ok(())
    }

    /// The spec with this digest, if it is stored already or all of its chunks have arrived.
    pub(super) fn uploaded_spec(&self, digest: Digest) -> Result<Arc<Spec>, Refusal> {
        if let Some(spec) = self.specs.get(&digest) {
            return Ok(Arc::clone(spec));
        }
        let Some(upload) = self.uploads.get(&digest).filter(|upload| upload.chunks.len() as u32 == upload.total) else {
            return Err(Refusal::IncompleteSpec { digest });
        };
        let mut spec = spec_from_chunks(digest, upload)?;
        // Nodes with older versions ignore the agents' metadata. Nothing may depend on it before all nodes can read it.
        if !self.has(Feature::Reloads) {
            spec.agents.clear();
        }
        Ok(Arc::new(spec))
    }
}
