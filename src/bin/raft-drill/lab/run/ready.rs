//! `--ready`: asks the application whether it works.

use super::application::Launcher;
use http::{StatusCode, Uri};
use raft_node::net::dial::{Dialer, describe};
use raft_node::net::tls::Dialling;
use std::time::Duration;
use tokio::time::timeout;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub enum Readiness {
    /// Ready with a status of 2xx.
    Url(Uri),
    /// Ready with the exit code 0.
    Script(String),
}

impl std::str::FromStr for Readiness {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.starts_with("http://") && !text.starts_with("https://") {
            return Ok(Self::Script(text.to_owned()));
        }
        let url = text.parse::<Uri>().ok().filter(|url| url.host().is_some_and(|h| !h.is_empty()));
        url.map(Self::Url).ok_or_else(|| "write a URL such as http://127.0.0.1:8080/ready".into())
    }
}

impl Readiness {
    /// Asks once. The error is the answer of an application that is not ready.
    pub async fn ask(&self, launcher: &Launcher) -> Result<(), String> {
        match self {
            Self::Script(script) => launcher.probe(script).await,
            Self::Url(url) => match timeout(ANSWER_WITHIN, get(url)).await {
                Ok(Ok(status)) if status.is_success() => Ok(()),
                Ok(Ok(status)) => Err(format!("answered with the status {}", status.as_u16())),
                Ok(Err(why)) => Err(format!("gave no answer: {why}")),
                Err(_) => Err("gave no answer in time".to_owned()),
            },
        }
    }
}

/// The status of the response.
async fn get(url: &Uri) -> Result<StatusCode, String> {
    let (dialer, port) = match url.scheme_str() {
        // An application under test usually signs its own certificate.
        Some("https") => (Dialer::secured(Dialling::unverified()), 443),
        _ => (Dialer::plain(), 80),
    };
    let address = format!("{}:{}", url.host().unwrap_or_default(), url.port_u16().unwrap_or(port));
    let address = address.parse().map_err(|_| format!("{address} is no address"))?;
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{}{query}", url.path());
    dialer.status(&address, &path, ANSWER_WITHIN).await.map_err(|error| describe(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn only_a_success_is_ready() {
        let at = |endpoints: &str| Launcher {
            stage: crate::lab::stage::Stage::new(3, 0, true).into(),
            environment: vec![("ETCD_ENDPOINTS", endpoints.to_owned())],
            is_quiet: true,
        };
        let (here, there) = (at("here"), at("there"));
        for (answer, is_ready) in
            [("HTTP/1.1 204 OK", true), ("HTTP/1.0 503 No", false), ("SSH-2.0-x200", false)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url: Readiness =
                format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut line = [0; 14];
                stream.read_exact(&mut line).await.unwrap();
                assert_eq!(&line, b"GET / HTTP/1.1");
                stream.write_all(format!("{answer}\r\n\r\n").as_bytes()).await.unwrap();
                stream
            };
            assert_eq!(tokio::join!(url.ask(&here), serve).0.is_ok(), is_ready, "{answer}");
        }
        let script: Readiness = r#"test "$ETCD_ENDPOINTS" = here"#.parse().unwrap();
        assert!(script.ask(&here).await.is_ok() && script.ask(&there).await.is_err());
        assert!("http://".parse::<Readiness>().is_err());
    }
}
