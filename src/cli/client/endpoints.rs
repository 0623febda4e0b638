//! The endpoints of a command, in the forms that etcdctl accepts.

use crate::net::address::HostPort;

/// One item of `--endpoints`.
#[derive(Debug)]
pub struct ParsedEndpoint {
    /// The address to dial.
    pub address: HostPort,
    /// Whether the scheme asks for TLS. None without a scheme.
    pub(crate) is_https: Option<bool>,
}

/// Reads `HOST:PORT`, with or without a scheme.
pub fn parse_endpoint(text: &str) -> Result<ParsedEndpoint, String> {
    let wrong = |cause: &str| {
        let forms = "--endpoints and ETCDCTL_ENDPOINTS take HOST:PORT or URLs, with commas";
        format!("{text:?} {cause}. {forms}")
    };
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let is_https = match scheme.to_ascii_lowercase().as_str() {
        "unix" | "unixs" => return Err(wrong("is a Unix socket, and this command needs TCP")),
        "" => None,
        "http" => Some(false),
        "https" => Some(true),
        _ => return Err(wrong("begins with neither http:// nor https://")),
    };
    // Treat an unspecified host as loopback, as Go does. Users rely on that when they copy a listen
    // address.
    let address = match rest.trim_end_matches('/').rsplit_once(':') {
        Some(("" | "0.0.0.0", port)) => format!("127.0.0.1:{port}").parse(),
        Some(("[::]", port)) => format!("[::1]:{port}").parse(),
        _ => rest.trim_end_matches('/').parse::<HostPort>(),
    };
    Ok(ParsedEndpoint { address: address.map_err(|why| wrong(&why.to_string()))?, is_https })
}

/// Parses a comma-separated list. Returns the addresses, and whether any scheme is `https` (`None`
/// if no endpoint has a scheme).
pub fn parse_endpoints(list: &str) -> Result<(Vec<HostPort>, Option<bool>), String> {
    let items = list.split(',').map(str::trim).filter(|item| !item.is_empty());
    let endpoints: Vec<ParsedEndpoint> = items.map(parse_endpoint).collect::<Result<_, _>>()?;
    if endpoints.is_empty() {
        return Err(format!("{list:?}: --endpoints and ETCDCTL_ENDPOINTS need an endpoint"));
    }
    let is_https = endpoints.iter().filter_map(|endpoint| endpoint.is_https).max();
    Ok((endpoints.into_iter().map(|endpoint| endpoint.address).collect(), is_https))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_https_endpoint_turns_tls_on() {
        for (list, expected) in [
            ("a:1", Some((1, None))),
            ("http://a:1/, b:2,", Some((2, Some(false)))),
            ("HTTPS://a:1,http://b:2", Some((2, Some(true)))),
            ("unix://a:1", None),
            ("a", None),
            (",", None),
        ] {
            let parsed = parse_endpoints(list).ok();
            assert_eq!(parsed.map(|(all, is_https)| (all.len(), is_https)), expected, "{list}");
        }
    }

    #[test]
    fn endpoint_with_an_empty_or_wildcard_host_resolves_to_loopback() {
        for (text, expected) in [
            (":2379", "127.0.0.1:2379"),
            ("0.0.0.0:2379", "127.0.0.1:2379"),
            ("https://0.0.0.0:2379/", "127.0.0.1:2379"),
            ("http://[::]:2379", "[::1]:2379"),
            ("10.0.0.0:2379", "10.0.0.0:2379"),
        ] {
            assert_eq!(parse_endpoint(text).expect(text).address.as_str(), expected);
        }
    }
}
