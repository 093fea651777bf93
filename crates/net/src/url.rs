//! The URLs of listeners and members, in etcd's spellings.

const NO_SCHEME: &str = "it does not begin with https:// or http://";

/// A valid URL.
///
/// TCP has the form `http://host:port`. A Unix socket has the form `unix:///absolute/path`,
/// `unix://path` or `unix:path`. The schemes `https` and `unixs` select TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Url<'a> {
    /// True if connections use TLS.
    pub is_tls: bool,
    /// The socket that the URL names.
    pub address: Address<'a>,
}

/// The address in a [`Url`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address<'a> {
    /// A host and a port. An IPv6 address keeps its brackets.
    Tcp(&'a str, u16),
    /// The path of a Unix socket.
    Unix(&'a str),
}

impl<'a> Url<'a> {
    /// Parses a URL, and ignores trailing slashes. The error is a clause with the reason.
    pub fn parse(text: &'a str) -> Result<Self, &'static str> {
        let address = match text.split_once(':') {
            Some(("unix" | "unixs", rest)) => parse_unix(rest)?,
            Some(("http" | "https", rest)) => {
                let address = rest.strip_prefix("//").ok_or(NO_SCHEME)?;
                parse_tcp(address.trim_end_matches('/'))?
            }
            Some(_) | None => return Err(NO_SCHEME),
        };
        Ok(Self { is_tls: is_tls_url(text), address })
    }

    /// Returns the host that the server's certificate must have. As in etcd, that of a Unix socket
    /// is its file name, without a port. If the file name is not a host name, it is `localhost`.
    pub fn host(&self) -> &'a str {
        match self.address {
            Address::Tcp(host, _) => host.trim_matches(['[', ']']),
            Address::Unix(path) => socket_host(path),
        }
    }

    /// Returns the scheme and the authority of HTTP requests to this URL.
    pub fn http_url(&self) -> String {
        let scheme = if self.is_tls { "https" } else { "http" };
        match self.address {
            Address::Tcp(host, port) => format!("{scheme}://{host}:{port}"),
            Address::Unix(_) => format!("{scheme}://{}", self.host()),
        }
    }
}

/// Returns true if the scheme of `url` selects TLS.
pub fn is_tls_url(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs:")
}

fn socket_host(path: &str) -> &str {
    let file_name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    let host = file_name.rsplit_once(':').map_or(file_name, |(host, _)| host);

    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || ".-_".contains(letter);
    if !host.is_empty() && host.chars().all(is_allowed) { host } else { "localhost" }
}

fn parse_unix(address: &str) -> Result<Address<'_>, &'static str> {
    let path = address.strip_prefix("//").unwrap_or(address).trim_end_matches('/');
    if path.is_empty() || path.contains(char::is_control) {
        return Err("it has no valid path of a socket");
    }
    Ok(Address::Unix(path))
}

fn parse_tcp(address: &str) -> Result<Address<'_>, &'static str> {
    let (host, port) = address.rsplit_once(':').ok_or("it has no port")?;
    if host.is_empty() {
        return Err("it has no host");
    }
    if address.contains('/') {
        return Err("it has a path");
    }
    if host.contains(char::is_whitespace) {
        return Err("it contains whitespace");
    }

    let has_brackets = host.starts_with('[') && host.ends_with(']');
    if host.contains(':') && !has_brackets {
        return Err("its IPv6 address is not in brackets");
    }

    let port = port.parse().map_err(|_| "its port is not a number from 0 to 65535")?;
    Ok(Address::Tcp(host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_has_its_address_and_http_url() {
        for (text, address, http_url) in [
            ("http://h:0/", Address::Tcp("h", 0), "http://h:0"),
            ("https://[::1]:1", Address::Tcp("[::1]", 1), "https://[::1]:1"),
            ("unix://h:1", Address::Unix("h:1"), "http://h"),
            ("unixs:///run/e.sock", Address::Unix("/run/e.sock"), "https://e.sock"),
            ("unix:/run/a b", Address::Unix("/run/a b"), "http://localhost"),
            ("unixs:d/127.0.0.1:1", Address::Unix("d/127.0.0.1:1"), "https://127.0.0.1"),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!(url.address, address, "{text}");
            assert_eq!(url.http_url(), http_url, "{text}");
        }

        for bad in ["unix:", "unix://", "unix:///", "unix:a\0", "http:h:1", "http://", "h:1"] {
            assert!(Url::parse(bad).is_err(), "{bad}");
        }
    }
}
