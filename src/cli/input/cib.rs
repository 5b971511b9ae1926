//! Reads a Pacemaker CIB for commands, prints on stderr what the import left out, and converts the CIB to manifests.
//!
//! Exit code 2: the file cannot be read.

use super::unreadable_file_error;
use crate::error::CliError;
use crate::print::term;
use hafen_manifest::Purpose;
use hafen_model::{Spec, text};
use hafen_pacemaker::{self as pacemaker, CibImport, Conversion, ImportError, MAX_XML_BYTES, manifests};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The first bytes of files that gzip or bzip2 has compressed.
const GZIP_MAGIC: &[u8] = b"\x1F\x8B";
const BZIP2_MAGIC: &[u8] = b"BZh";
const CIBADMIN_HINT: &str = "to export the CIB, run `cibadmin --query > cib.xml` on a Pacemaker node";

/// Reads a CIB; `-` is standard input. `now` is the time for rules that depend on dates; default: the current time.
pub fn read(path: &Path, now: Option<jiff::Timestamp>) -> Result<CibImport, CliError> {
    pacemaker::import(&read_text(path)?, Some(unix_seconds(now))).map_err(|error| import_error(path, &error))
}

/// Like [`read`], and converts the CIB to manifests for this purpose.
pub fn convert(
    path: &Path,
    now: Option<jiff::Timestamp>,
    purpose: Purpose,
    read_domain: manifests::DomainXmlReader<'_>,
) -> Result<Conversion, CliError> {
    pacemaker::convert(&read_text(path)?, Some(unix_seconds(now)), purpose, read_domain)
        .map_err(|error| import_error(path, &error))
}

fn unix_seconds(now: Option<jiff::Timestamp>) -> i64 {
    now.unwrap_or_else(jiff::Timestamp::now).as_second()
}

fn read_text(path: &Path) -> Result<String, CliError> {
    let bytes = read_and_decompress(path).map_err(|error| match error.kind() {
        ErrorKind::IsADirectory => unreadable_file_error(path, "this is a directory, not a CIB").hint(CIBADMIN_HINT),
        _ => unreadable_file_error(path, &error),
    })?;
    if bytes.starts_with(BZIP2_MAGIC) {
        let unpack_hint = format!("unpack it with `bunzip2 -c {} > cib.xml`", path.display());
        return Err(unreadable_file_error(path, "it is compressed with bzip2").hint(unpack_hint));
    }
    text::decode(bytes).ok_or_else(|| unreadable_file_error(path, "not a text file"))
}

fn import_error(path: &Path, error: &ImportError) -> CliError {
    let cli_error = unreadable_file_error(path, error);
    match error {
        ImportError::Xml(_) => cli_error,
        ImportError::Other { .. } | ImportError::NotACib { .. } | ImportError::NoConfiguration => {
            cli_error.hint(CIBADMIN_HINT)
        }
    }
}

/// The content of a file or of standard input, unpacked if gzip compressed it.
fn read_and_decompress(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = match path.to_str() {
        Some("-") => read_up_to_cib_limit(io::stdin(), 0)?,
        Some(_) | None => {
            let file = std::fs::File::open(path)?;
            let size = file.metadata()?.len().min(MAX_XML_BYTES as u64) as usize;
            read_up_to_cib_limit(file, size)?
        }
    };
    if bytes.starts_with(GZIP_MAGIC) {
        read_up_to_cib_limit(flate2::read::MultiGzDecoder::new(bytes.as_slice()), 0)
    } else {
        Ok(bytes)
    }
}

/// Reads `reader` to its end. Fails if the input exceeds the size limit for a CIB.
fn read_up_to_cib_limit(reader: impl Read, expected_size: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(expected_size);
    reader.take(MAX_XML_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_XML_BYTES {
        return Err(io::Error::other(format!("larger than {MAX_XML_BYTES} bytes")));
    }
    Ok(bytes)
}

/// Prints what the import left out.
pub fn print_import_losses(import: &CibImport) {
    for loss in &import.omissions {
        let label = if loss.changes_plan {
            term::style_warning("not imported, may change behaviour")
        } else {
            term::dim("not imported")
        };
        term::print_stderr(&format!("{label}: {loss}"));
    }
}

/// The spec of an imported CIB. Each object gets the file and line that it would have in the manifests that
/// `hafen import pacemaker --for-planning` writes.
pub fn spec_with_manifest_positions(import: &CibImport) -> Spec {
    let files = manifests::to_manifests(&import.spec_without_temporary_constraints(), &import.sets);
    Spec { origins: manifests::find_document_positions(&files), ..import.spec.clone() }
}
