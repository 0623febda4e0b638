//! `--ready`: asks the application whether it has started.

use super::application::Application;
use http::Uri;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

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
    pub async fn ask(&self, endpoints: &str) -> Result<(), String> {
        match self {
            Self::Script(script) => Application::shell(script, endpoints, true).await,
            Self::Url(url) => match timeout(ANSWER_WITHIN, get(url)).await {
                Ok(Ok(status)) if status.starts_with('2') => Ok(()),
                Ok(Ok(status)) => Err(format!("answered with the status {status}")),
                Ok(Err(why)) => Err(format!("gave no answer: {why}")),
                Err(_) => Err("gave no answer in time".to_owned()),
            },
        }
    }
}

/// The status of the response.
async fn get(url: &Uri) -> Result<String, Box<dyn Error>> {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_secure = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    if !is_secure {
        return exchange(stream, url).await;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer))
        .with_no_client_auth();
    let name = ServerName::try_from(host.to_owned())?;
    exchange(TlsConnector::from(Arc::new(config)).connect(name, stream).await?, url).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    url: &Uri,
) -> Result<String, Box<dyn Error>> {
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let (path, host) = (url.path(), url.authority().map_or("", |own| own.as_str()));
    let request =
        format!("GET {path}{query} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut head = *b"HTTP/1.1 200";
    stream.read_exact(&mut head).await?;
    if !head.starts_with(b"HTTP/") {
        return Err("the port speaks no HTTP".into());
    }
    Ok(head[9..].escape_ascii().to_string())
}

#[expect(deprecated, reason = "ring has no post-quantum algorithms, and is the only provider")]
fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// As for a kubelet's probe, any certificate will do: the request carries no secret, and an
/// application under test usually signs its own.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn only_a_success_is_ready() {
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
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream
            };
            assert_eq!(tokio::join!(url.ask(""), serve).0.is_ok(), is_ready, "{answer}");
        }
        let script: Readiness = r#"test "$ETCD_ENDPOINTS" = here"#.parse().unwrap();
        assert!(script.ask("here").await.is_ok() && script.ask("there").await.is_err());
        assert!("http://".parse::<Readiness>().is_err());
    }
}
