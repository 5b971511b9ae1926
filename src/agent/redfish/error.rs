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
    #[error("401: the BMC refuses the user name or the password of `{user}`{message}")]
    Unauthorized { user: String, message: BmcErrorMessage },
    #[error("403: `{user}` may not do this on the BMC{message}")]
    Forbidden { user: String, message: BmcErrorMessage },
    #[error(transparent)]
    Status(StatusError),
    #[error(
        "the certificate of {authority} is not trusted ({cause}); name its file in `ca`, or set `insecure: \"true\"`"
    )]
    UntrustedCertificate { authority: String, cause: String },
    #[error(
        "{authority} offers only old ciphers or versions of TLS ({cause}); update its firmware, or use `agent: fence_redfish`"
    )]
    OutdatedTlsOnBmc { authority: String, cause: String },
    #[error("the BMC names `{path}`, which is not on itself")]
    PathOnOtherHost { path: String },
    #[error("`{path}`: {cause}")]
    InvalidPath { path: String, cause: UrlParseError },
    #[error("the BMC redirects to {origin}; if that may get the password, set `url` to it")]
    RedirectToOtherHost { origin: String },
    #[error("the BMC redirects more than {} times, last to `{path}`", MAX_REDIRECTS)]
    TooManyRedirects { path: String },
    #[error("its answer is no list of systems: is this a Redfish service?")]
    NotRedfish,
    #[error("the BMC lists no systems")]
    NoSystems,
    #[error("the BMC has {} systems, so `system` must name one: {}", system_paths.len(), format_system_ids(system_paths))]
    SeveralSystems { system_paths: Vec<String> },
    #[error("several systems are called `{name}`: name one by its id")]
    AmbiguousSystemName { name: String },
    #[error("there is no system `{name}`; the BMC has {}", format_system_ids(system_paths))]
    NoSystemWithName { name: String, system_paths: Vec<String> },
    #[error("there is no system at `{path}`; the BMC has {}", format_system_ids(system_paths))]
    NoSystemAtPath { path: String, system_paths: Vec<String> },
    #[error("system `{path}` offers no way to change its power")]
    NoResetAction { path: String },
    #[error("system `{path}` cannot do `{}`, only {}", requested_power.reset_type(), allowed_reset_types.join(", "))]
    ResetTypeNotAllowed { path: String, requested_power: PowerState, allowed_reset_types: Vec<String> },
    #[error("`{}` was refused, and the system reads `{state}`: {cause}", requested_power.reset_type())]
    ResetRefused { requested_power: PowerState, state: String, cause: Box<PermanentError> },
}

/// An error after which a retry may succeed: there was no connection, or the BMC was busy.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransientError {
    #[error("{authority} does not answer")]
    NoAnswer { authority: String },
    #[error("no connection to {authority}: {cause}")]
    NoConnection { authority: String, cause: String },
    #[error(transparent)]
    Status(StatusError),
    #[error("system `{path}` does not say whether it is on")]
    NoPowerState { path: String },
    #[error("`{}` was accepted, but the system does not read `{}`", .0.reset_type(), .0.power_state())]
    ResetHadNoEffect(PowerState),
}

/// An HTTP status that is not a success.
#[derive(Debug, thiserror::Error)]
#[error("{} for `{path}`{message}", status.as_u16())]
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
    #[error("neither `ip` nor `url` says where the BMC is")]
    NoAddress,
    #[error("`{url}` is no address of a BMC: {cause}")]
    InvalidUrl { url: String, cause: UrlParseError },
    #[error("`{url}` is no address of a BMC: write `https://HOST`")]
    NotHttp { url: String },
    #[error("failed to read certificates from `{path}` (`ca`): {cause}")]
    ReadCertificates { path: String, cause: CertificateFileError },
    #[error("failed to prepare TLS: {0}")]
    Tls(Box<dyn std::error::Error + Send + Sync>),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateFileError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("there are none in PEM")]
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
