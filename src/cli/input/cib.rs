//! Reads a Pacemaker CIB for commands, prints on stderr what the import left out, and converts the CIB to manifests.
//!
//! Exit code 2: the file cannot be read.

use crate::error::{CliError, Kind};
use crate::print::term;
use hafen_model::{Spec, text};
use hafen_pacemaker::{self as pacemaker, Import, ImportError, MAX_BYTES, manifests};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// How files begin that gzip or bzip2 compressed.
const GZIP: &[u8] = b"\x1F\x8B";
const BZIP2: &[u8] = b"BZh";
const HOW_TO_GET_ONE: &str = "on a node of the cluster, `cibadmin --query > cib.xml` writes the CIB";

/// Reads a CIB; `-` is standard input. `now` is the time for rules that depend on dates; default: the current time.
pub fn read(path: &Path, now: Option<jiff::Timestamp>) -> Result<Import, CliError> {
    let could_not = |why: &str| CliError::new(Kind::CouldNotTell, format!("`{}`: {why}", path.display()));
    let bytes = bytes(path).map_err(|error| match error.kind() {
        ErrorKind::IsADirectory => could_not("this is a folder, not a CIB").hint(HOW_TO_GET_ONE),
        _ => could_not(&error.to_string()),
    })?;
    if bytes.starts_with(BZIP2) {
        let unpack = format!("`bunzip2 -c {} > cib.xml` unpacks it", path.display());
        return Err(could_not("it is compressed with bzip2").hint(unpack));
    }
    let text = text::decode(bytes).ok_or_else(|| could_not("this is no text"))?;
    let now = now.unwrap_or_else(jiff::Timestamp::now).as_second();
    pacemaker::import(&text, Some(now)).map_err(|error| {
        let told = could_not(&error.to_string());
        match error {
            ImportError::Xml(_) => told,
            ImportError::Other { .. } | ImportError::NotACib { .. } | ImportError::NoConfiguration => {
                told.hint(HOW_TO_GET_ONE)
            }
        }
    })
}

/// The content of a file or of standard input, unpacked if gzip compressed it.
fn bytes(path: &Path) -> io::Result<Vec<u8>> {
    let bytes = match path.to_str() {
        Some("-") => limited(io::stdin(), 0)?,
        Some(_) | None => {
            let file = std::fs::File::open(path)?;
            let size = file.metadata()?.len().min(MAX_BYTES as u64) as usize;
            super::heap::prepare(size);
            limited(file, size)?
        }
    };
    if bytes.starts_with(GZIP) { limited(flate2::read::MultiGzDecoder::new(bytes.as_slice()), 0) } else { Ok(bytes) }
}

/// Reads everything, unless it is larger than a CIB may be.
fn limited(from: impl Read, expected: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(expected);
    from.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(format!("larger than {MAX_BYTES} bytes")));
    }
    Ok(bytes)
}

/// Prints what the import left out.
pub fn tell_losses(import: &Import) {
    for loss in &import.losses {
        let word = if loss.changes_plan { term::warn("lost") } else { term::faint("left out") };
        term::say(&format!("{word}: {loss}"));
    }
}

/// The spec of an import, with the line numbers that its objects have in the written manifests.
pub fn written(import: &Import) -> Spec {
    let files = manifests::write(&import.lasting_spec(), &import.sets);
    Spec { origins: manifests::origins(&files), ..import.spec.clone() }
}
