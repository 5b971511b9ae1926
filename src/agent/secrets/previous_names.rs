//! The names that earlier releases gave to the entry points of this module, and to their types.

pub use super::{AgeKeys as Keys, DecryptedSecrets as Opened, generate_key as make_key};

use hafen_model::SecretRefs;
use std::path::Path;

#[deprecated = "use `decrypt_all`"]
pub fn open_all(secrets: &SecretRefs, key_file: &Path) -> Result<Opened, String> {
    super::decrypt_all(secrets, key_file).map_err(|error| error.to_string())
}

#[deprecated = "use `decrypt_as_many_as_possible`"]
pub fn open_what_can_be(secrets: &SecretRefs, key_file: &Path) -> (Opened, Vec<String>) {
    let (values, errors) = super::decrypt_as_many_as_possible(secrets, key_file);
    (values, errors.iter().map(ToString::to_string).collect())
}
