//! A command or URL by which the lab asks an instance.

use crate::lab::history::{InstanceId, NUMBER_VARIABLE};
use crate::lab::instances::command::{HOST_VARIABLE, WRITE_VARIABLE, expand, variables};
use http::Uri;

/// The host of a URL that names none.
const OWN_HOST: &str = "localhost";

#[derive(Clone, Debug)]
pub enum Probe {
    /// A URL, for which a 2xx status means yes. `$LAB_INSTANCE` in it is expanded as in a shell.
    Url(String),
    /// A shell script, for which exit code 0 means yes.
    Script(String),
    /// A shell script that stays, reads numbers, and prints those that were acknowledged.
    Writer(String),
    /// The instance's own health check.
    HealthCheck,
}

/// `text` as a whole URL, if it is meant as one. `:8000/leader` is short for that port of
/// [`OWN_HOST`].
fn as_url(text: &str) -> Option<String> {
    let scheme = ["http://", "https://"].into_iter().find(|scheme| text.starts_with(scheme));
    let rest = &text[scheme.unwrap_or_default().len()..];
    if rest.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit())) {
        return Some(format!("{}{OWN_HOST}{rest}", scheme.unwrap_or("http://")));
    }
    scheme.map(|_| text.to_owned())
}

impl std::str::FromStr for Probe {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the command is empty, and would always succeed".to_owned());
        }
        let Some(url) = as_url(text) else { return Ok(Self::Script(text.to_owned())) };
        let advice = || {
            format!(
                "the URL is not valid: write a URL such as \
                 'http://127.0.0.1:800${NUMBER_VARIABLE}/ready'"
            )
        };
        Some(Self::Url(url)).filter(|it| it.url(InstanceId::FIRST).is_some()).ok_or_else(advice)
    }
}

impl Probe {
    /// Reads the value of `--writer`.
    pub fn writer(text: &str) -> Result<Self, String> {
        match text.parse()? {
            Self::Script(script) => Ok(Self::Writer(script)),
            _ => Err("a writer is a command: give a URL to --write".to_owned()),
        }
    }

    /// The URL with these `variables`, if the probe is a valid URL.
    pub fn url_with(&self, variables: &[(&str, String)]) -> Option<Uri> {
        let Self::Url(template) = self else { return None };
        let text = expand(template, variables);
        let url: Uri =
            text.parse().ok().filter(|_| !text.contains(['{', '}']) || text.contains('?'))?;
        let (host, authority) = (url.host()?, url.authority()?.as_str());
        let has_valid_port = authority.ends_with(host) || url.port().is_some();
        (!host.is_empty() && !host.contains('$') && has_valid_port).then_some(url)
    }

    /// The URL for instance `id`, with stand-ins for the values that only a run knows.
    fn url(&self, id: InstanceId) -> Option<Uri> {
        let mut variables = variables(id, Some(1));
        variables.push((HOST_VARIABLE, format!("instance-{}", id.number())));
        self.url_with(&variables)
    }

    pub fn script(&self) -> Option<&str> {
        match self {
            Self::Script(script) | Self::Writer(script) => Some(script),
            Self::Url(_) | Self::HealthCheck => None,
        }
    }

    pub fn names_number(&self) -> bool {
        matches!(self, Self::Url(text) | Self::Script(text) if text.contains(WRITE_VARIABLE))
    }

    pub fn is_url_with_host_variable(&self) -> bool {
        matches!(self, Self::Url(text) if text.contains(HOST_VARIABLE))
    }

    /// Whether the probe is a URL of the host on which it is asked.
    pub fn is_loopback_url(&self) -> bool {
        let url = self.url(InstanceId::FIRST);
        url.is_some_and(|url| matches!(url.host(), Some(OWN_HOST | "127.0.0.1" | "[::1]")))
    }

    pub fn is_one_url(&self) -> bool {
        let [first, second] = [0, 1].map(|index| self.url(InstanceId::from_index(index)));
        first.is_some() && first == second
    }

    /// The host in the probe URL of instance `id`, if each instance has its own host. Otherwise
    /// `None`.
    pub fn own_host(&self, id: InstanceId) -> Option<String> {
        let host = |id| Some(self.url(id)?.host()?.trim_matches(['[', ']']).to_owned());
        host(id).filter(|name| host(InstanceId::from_index(id.index() + 1)).as_ref() != Some(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_without_a_host_names_the_instances_own_host() {
        for (text, expected) in [
            (":8000/leader", Some("http://localhost:8000/leader")),
            (":8000", Some("http://localhost:8000")),
            ("https://:8443/", Some("https://localhost:8443/")),
            ("http://app:1/", Some("http://app:1/")),
            (": a command", None),
            ("/leader", None),
        ] {
            assert_eq!(as_url(text).as_deref(), expected);
        }
        assert!(":80000/leader".parse::<Probe>().is_err());
    }

    #[test]
    fn instance_variable_is_expanded_in_a_probe_url() {
        for (text, is_one_url, host) in [
            ("http://127.0.0.1:8001/", true, None),
            ("http://127.0.0.1:800$LAB_INSTANCE/", false, None),
            ("https://app${LAB_INSTANCE}.test/leader", false, Some("app1.test")),
            ("http://$LAB_HOST:8000/", false, Some("instance-1")),
            ("curl http://127.0.0.1:8001/", false, None),
        ] {
            let probe: Probe = text.parse().unwrap();
            assert_eq!(probe.is_one_url(), is_one_url, "{text}");
            assert_eq!(probe.own_host(InstanceId::FIRST).as_deref(), host, "{text}");
        }
        for wrong in [" ", "http://", "http://a:800{n}/", "http://a:800$N/", "http://a/{instance}"]
        {
            assert!(wrong.parse::<Probe>().is_err(), "{wrong}");
        }
    }
}
