//! Checks strings against the `format`s of hafen's JSON Schemas, such as `hafen-duration`.

use crate::findings::{Code, did_you_mean};
use crate::names::{NAME_PATTERN, is_name_char, is_valid_name};
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::window;
use hafen_model::{AgentRef, CalendarRange, FencingDevice, ParseError, ParseErrorKind, UnixTime, duration};
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;

/// The fence agents that are built into hafen, and so need no external program.
const BUILT_IN_FENCE_AGENTS: [&str; 2] = ["redfish", "watchdog"];
/// The limit of DNS.
const MAX_HOST_LEN: usize = 253;
/// A SHA-256 digest in base64url.
const THUMBPRINT_LEN: usize = 43;
const EXAMPLE_PORT: u16 = 8080;

/// The finding for a string that does not have the format of its field.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct FormatError {
    pub code: Code,
    pub message: String,
    pub help: String,
}

impl FormatError {
    fn new(code: Code, message: String, help: impl Into<String>) -> Self {
        Self { code, message, help: help.into() }
    }
}

impl From<ParseError> for FormatError {
    fn from(error: ParseError) -> Self {
        let code = match error.kind {
            ParseErrorKind::Agent => Code::BadAgent,
            ParseErrorKind::CalendarRange => Code::OutOfRange,
            ParseErrorKind::Size => Code::BadSize,
            ParseErrorKind::Duration(_)
            | ParseErrorKind::TimeOfDay
            | ParseErrorKind::TimeZone
            | ParseErrorKind::Timestamp => Code::BadDuration,
        };
        Self::new(code, error.message(), error.help())
    }
}

/// Whether a text is the path and query of a URL, without the characters that HAProxy's configuration treats specially.
pub fn is_url_path(text: &str) -> bool {
    text.starts_with('/') && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._~/?&=%+:,;@!*()".contains(c))
}

fn check_url_path(text: &str) -> Result<(), FormatError> {
    if is_url_path(text) {
        return Ok(());
    }
    let help = "write a path such as `/health`, and percent-encode special characters, as in `%20`";
    Err(FormatError::new(Code::BadCheckPath, format!("{text:?} is not the path of a URL"), help))
}

pub(super) fn parse_route_path(text: &str) -> Result<String, FormatError> {
    check_url_path(text)?;
    if text.contains(['?', '*']) {
        let help = "write only the beginning of the path, such as `/images`";
        return Err(FormatError::new(Code::BadCheckPath, format!("a route cannot select by `{text}`"), help));
    }
    Ok(text.to_owned())
}

pub(super) fn parse_host(text: &str) -> Result<String, FormatError> {
    let is_label = |label: &str| !label.is_empty() && !label.starts_with('-') && label.chars().all(is_name_char);
    if text.len() <= MAX_HOST_LEN && text.strip_prefix("*.").unwrap_or(text).split('.').all(is_label) {
        return Ok(text.to_owned());
    }
    let help = "write a name such as `api.example.org` or `\"*.example.org\"`, in ASCII and without a port";
    Err(FormatError::new(Code::BadName, format!("{text:?} is not a host name"), help))
}

pub(super) fn parse_thumbprint(text: &str) -> Result<String, FormatError> {
    if text.len() == THUMBPRINT_LEN && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        return Ok(text.to_owned());
    }
    let help = format!("write the {THUMBPRINT_LEN} letters, digits, `-` and `_` that your ACME client shows");
    Err(FormatError::new(Code::BadName, format!("{text:?} is not the thumbprint of an ACME account"), help))
}

/// Checks a string against a format. An unknown format accepts every string.
pub(super) fn check_format(format: &str, text: &str) -> Result<(), FormatError> {
    match format {
        "hafen-address" => check_address(text)?,
        "hafen-agent" => _ = text.parse::<AgentRef>()?,
        "hafen-duration" => _ = duration::parse(text)?,
        "hafen-fence-agent" => check_fence_agent(text)?,
        "hafen-host" => _ = parse_host(text)?,
        "hafen-integer" => check_quantity(text)?,
        "hafen-moment" => _ = text.parse::<UnixTime>()?,
        "hafen-name" => check_name(text)?,
        "hafen-path" => check_absolute_path(text)?,
        "hafen-range" => _ = text.parse::<CalendarRange>()?,
        "hafen-route-path" => _ = parse_route_path(text)?,
        "hafen-size" => _ = text.parse::<SizeMib>()?,
        "hafen-thumbprint" => _ = parse_thumbprint(text)?,
        "hafen-time-of-day" => _ = window::parse_time_of_day(text)?,
        "hafen-time-zone" => _ = window::parse_time_zone(text)?,
        "hafen-url-path" => check_url_path(text)?,
        _ => {}
    }
    Ok(())
}

/// What to write instead of a number or a boolean, where a string with this format is needed.
pub(super) fn help_for_unquoted(format: &str, text: &str) -> String {
    let port = text.parse::<NonZeroU16>().map_or(EXAMPLE_PORT, NonZeroU16::get);
    let units: &[&str] = match format {
        "hafen-host-port" => return format!("write `\"127.0.0.1:{port}\"`"),
        "hafen-url" => return format!("write `\"http://127.0.0.1:{port}/\"`"),
        "hafen-duration" => &["s", "ms"],
        "hafen-size" => &["MiB", "GiB"],
        _ => &[],
    };
    let mut values: Vec<String> = units.iter().map(|unit| format!("{text}{unit}")).collect();
    values.retain(|value| check_format(format, value).is_ok());
    if !values.is_empty() {
        return format!("write the unit: `{}`", values.join("` or `"));
    }
    match check_format(format, text) {
        Ok(()) => format!("write `\"{text}\"`"),
        Err(error) => error.help,
    }
}

fn check_name(text: &str) -> Result<(), FormatError> {
    if is_valid_name(text) {
        return Ok(());
    }
    Err(FormatError::new(
        Code::BadName,
        format!("`{text}` is not a valid name"),
        format!("a name must match `{NAME_PATTERN}`"),
    ))
}

fn check_absolute_path(text: &str) -> Result<(), FormatError> {
    if text.starts_with('/') {
        return Ok(());
    }
    Err(FormatError::new(Code::BadPath, format!("`{text}` is not an absolute path"), "begin it with `/`"))
}

fn check_quantity(text: &str) -> Result<(), FormatError> {
    if (1..=18).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit()) {
        return Ok(());
    }
    let help = "write a whole number from 0 to 999999999999999999, without a unit";
    Err(FormatError::new(Code::OutOfRange, format!("`{text}` is not a valid quantity"), help))
}

fn check_fence_agent(text: &str) -> Result<(), FormatError> {
    let is_program = text.strip_prefix("fence_").is_some_and(|name| !name.is_empty() && name.chars().all(is_name_char));
    let is_stonith_agent = text.starts_with(FencingDevice::STONITH_PREFIX) && text.parse::<AgentRef>().is_ok();
    if is_program || is_stonith_agent || BUILT_IN_FENCE_AGENTS.contains(&text) {
        return Ok(());
    }
    let help = did_you_mean(text, BUILT_IN_FENCE_AGENTS)
        .unwrap_or_else(|| "write the name of a fence agent (`fence_…`), `redfish` or `watchdog`".to_owned());
    Err(FormatError::new(Code::BadAgent, format!("`{text}` is not a fencing agent"), help))
}

fn check_address(text: &str) -> Result<(), FormatError> {
    const HELP: &str = "write an IPv4 or IPv6 address, such as `192.0.2.1` or `2001:db8::1`";
    let Ok(address) = text.parse::<IpAddr>() else {
        let help = match text.split_once(['/', '%']) {
            Some((host, _)) if host.parse::<Ipv6Addr>().is_ok_and(|host| host.is_unicast_link_local()) => {
                "a link-local address cannot be used here; write a global or unique local one, such as `fd00::1`"
                    .to_owned()
            }
            Some((host, _)) if host.parse::<IpAddr>().is_ok() => format!("write only `{host}`"),
            _ => HELP.to_owned(),
        };
        return Err(FormatError::new(Code::BadAddress, format!("`{text}` is not an IP address"), help));
    };
    if address.is_unspecified() || address.is_multicast() {
        return Err(FormatError::new(Code::BadAddress, format!("`{text}` is not a valid node address"), HELP));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_a_value_stays_in_the_message() {
        for (format, text) in [("hafen-agent", "ocf: Dummy"), ("hafen-duration", "1m; 2s")] {
            let error = check_format(format, text).unwrap_err();
            assert!(error.message.contains(&format!("`{text}`")), "{}", error.message);
        }
    }
}
