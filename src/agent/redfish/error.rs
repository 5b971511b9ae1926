//! Why a request to a BMC failed. The messages appear in the fencing attempt and in `hafen status`.

use super::{MAX_REDIRECTS, PowerState, system_id};
use reqwest::StatusCode;
use std::fmt;

/// The most system ids that an error message lists.
const MAX_SYSTEMS_IN_MESSAGE: usize = 8;

/// Why a Redfish request failed. The variant tells the caller whether a retry can help.
#[derive(Debug, thiserror::Error)]
pub(super) enum RedfishError {
    /// The time-out of the whole request has passed.
    #[error("timed out")]
    TimedOut,
    #[error(transparent)]
    Permanent(#[from] PermanentError),
    #[error(transparent)]
    Transient(#[from] TransientError),
}

/// An error that a retry cannot fix, because the BMC would give the same answer again.
#[derive(Debug, thiserror::Error)]
pub(super) enum PermanentError {
    #[error("the BMC rejected the user name or password of `{user}` (HTTP 401){message}")]
    Unauthorized { user: String, message: BmcErrorMessage },
    #[error("user `{user}` lacks permission for this action on the BMC (HTTP 403){message}")]
    Forbidden { user: String, message: BmcErrorMessage },
    #[error(transparent)]
    Status(StatusError),
    #[error(
        "the certificate of {authority} is not trusted ({cause}); set `ca` to the certificate file, \
         or set `insecure: \"true\"`"
    )]
    UntrustedCertificate { authority: String, cause: String },
    #[error(
        "{authority} offers only outdated TLS versions or ciphers ({cause}); update its firmware, \
         or use `agent: fence_redfish`"
    )]
    OutdatedTlsOnBmc { authority: String, cause: String },
    #[error("the BMC links to `{path}`, which is on another host")]
    PathOnOtherHost { path: String },
    #[error("`{path}`: {cause}")]
    InvalidPath { path: String, cause: UrlParseError },
    #[error("the BMC redirects to {origin}; if you trust that host with the password, set `url` to it")]
    RedirectToOtherHost { origin: String },
    #[error("the BMC redirects more than {} times, last to `{path}`", MAX_REDIRECTS)]
    TooManyRedirects { path: String },
    #[error("the response is not a list of systems; check that the address is a Redfish service")]
    NotRedfish,
    #[error("the BMC lists no systems")]
    NoSystems,
    #[error(
        "the BMC has {} systems; set `system` to one of them: {}", system_paths.len(), format_system_ids(system_paths)
    )]
    SeveralSystems { system_paths: Vec<String> },
    #[error("several systems are named `{name}`; set `system` to the id of one")]
    AmbiguousSystemName { name: String },
    #[error("there is no system `{name}`; the BMC has {}", format_system_ids(system_paths))]
    NoSystemWithName { name: String, system_paths: Vec<String> },
    #[error("there is no system at `{path}`; the BMC has {}", format_system_ids(system_paths))]
    NoSystemAtPath { path: String, system_paths: Vec<String> },
    #[error("system `{path}` does not support power control (no reset action)")]
    NoResetAction { path: String },
    #[error(
        "system `{path}` does not support `{}`, only {}", requested_power.reset_type(), allowed_reset_types.join(", ")
    )]
    ResetTypeNotAllowed { path: String, requested_power: PowerState, allowed_reset_types: Vec<String> },
    #[error("the BMC refused `{}`, and the power state is `{state}`: {cause}", requested_power.reset_type())]
    ResetRefused { requested_power: PowerState, state: String, cause: Box<PermanentError> },
}

/// An error after which a retry may succeed: there was no connection, or the BMC was busy.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransientError {
    #[error("{authority} does not respond")]
    NoAnswer { authority: String },
    #[error("cannot connect to {authority}: {cause}")]
    NoConnection { authority: String, cause: String },
    #[error(transparent)]
    Status(StatusError),
    #[error("system `{path}` does not report its power state")]
    NoPowerState { path: String },
    #[error("the BMC accepted `{}`, but the power state is not `{}`", .0.reset_type(), .0.power_state())]
    ResetHadNoEffect(PowerState),
}

/// An HTTP status that is not a success.
#[derive(Debug, thiserror::Error)]
#[error("HTTP {} for `{path}`{message}", status.as_u16())]
pub(super) struct StatusError {
    pub status: StatusCode,
    pub path: String,
    pub message: BmcErrorMessage,
}

/// The BMC's own explanation of an error, if it gave one. It is displayed after a colon.
#[derive(Debug)]
pub(super) struct BmcErrorMessage(pub Option<String>);

impl fmt::Display for BmcErrorMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(message) => write!(f, ": {message}"),
            None => Ok(()),
        }
    }
}

/// reqwest exports the type `Url`, but not its error.
type UrlParseError = <reqwest::Url as std::str::FromStr>::Err;

/// Why the parameters of a device do not describe a BMC.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("the BMC address is missing; set `ip` or `url`")]
    NoAddress,
    #[error("`{url}` is not a valid BMC address: {cause}")]
    InvalidUrl { url: String, cause: UrlParseError },
    #[error("`{url}` is not a valid BMC address: use `https://HOST`")]
    NotHttp { url: String },
    #[error("failed to read certificates from `{path}` (`ca`): {cause}")]
    ReadCertificates { path: String, cause: CertificateFileError },
    #[error("failed to set up TLS: {0}")]
    Tls(Box<dyn std::error::Error + Send + Sync>),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateFileError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("the file contains no PEM certificates")]
    Empty,
}

fn format_system_ids(system_paths: &[String]) -> String {
    if system_paths.is_empty() {
        return "none".to_owned();
    }
    let ids: Vec<&str> = system_paths.iter().take(MAX_SYSTEMS_IN_MESSAGE).map(|path| system_id(path)).collect();
    match system_paths.len() - ids.len() {
        0 => ids.join(", "),
        omitted_count => format!("{} and {omitted_count} more", ids.join(", ")),
    }
}
