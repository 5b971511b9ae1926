//! Detects passwords in URLs, so that they are kept out of git and off command lines.

/// Whether the text contains a URL with a password: `SCHEME://USER:PASSWORD@HOST`.
pub fn has_url_password(text: &str) -> bool {
    text.split("://").skip(1).any(begins_with_user_and_password)
}

/// Whether the text that follows the `://` of a URL begins with `USER:PASSWORD@`.
fn begins_with_user_and_password(text: &str) -> bool {
    let url_end = text.find(|c: char| c.is_whitespace() || matches!(c, '"' | '\'')).unwrap_or(text.len());
    let url = &text[..url_end];
    let (authority, path_and_query) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
    let (user_info, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    if user_info.split_once(':').is_some_and(|(_, password)| !password.is_empty()) {
        return true;
    }

    // An unescaped `/`, `?` or `#` in a password ends the authority early. `USER:PASS/WORD@HOST` then reads as the host
    // `USER` with the port `PASS`, and its `@` seems to be in the path. Database URLs may list several hosts.
    path_and_query.contains('@') && hosts.split(',').any(has_invalid_port)
}

/// Whether `HOST[:PORT]` has a colon that is followed by something other than a port number.
pub(super) fn has_invalid_port(host_and_port: &str) -> bool {
    let is_ipv6 = host_and_port.starts_with('[');
    !is_ipv6 && host_and_port.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_may_contain_the_delimiters_of_urls() {
        for url in [
            "https://bob:s3cret@host/repo.git",
            "https://bob:s3/cret@host/x",
            "https://bob:/s3//cret@host",
            "https://bob:s3?cret@host",
            "https://bob:s3#cret@host",
            "https://bob:123456/x@host",
            "https://bob@corp:s3/cret@host",
            "--mirror https://host/ --db postgres://bob:s3/cret@db:5432/shop",
        ] {
            assert!(has_url_password(url), "{url}");
        }
    }

    #[test]
    fn an_at_sign_after_the_host_is_no_password() {
        for text in [
            "https://bob@host/repo.git",
            "git@host:repo.git",
            "https://host/a:b@c",
            "https://host:8443?mail=bob@corp",
            "https://[2001:db8::1]:8443/@bob",
            "mongodb://db1:27017,db2:27017/shop?user=bob@corp",
            "ssh://git@host:22/repo@v1",
            "ssh://host:repo/x\nbob@corp",
            r#"{"url":"ssh://host:repo/x","mail":"bob@corp"}"#,
            "https://bob:@host/",
        ] {
            assert!(!has_url_password(text), "{text}");
        }
    }
}
