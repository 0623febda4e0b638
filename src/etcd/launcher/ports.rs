//! Translates the listen URLs and the TLS settings.
//!
//! In etcd, an https URL enables TLS, and certificate files have no effect without one. In
//! raft-node, the certificate files enable TLS. So the files are passed on only for ports with an
//! https URL.

use super::translation::Translation;
use super::url::Url;

const CLIENT_PORT: u16 = 2379;

pub(super) fn translate_clients(translation: &mut Translation) {
    let given = translation.parse("listen-client-urls", Url::parse_with_sockets);
    let (mut listen, mut sockets) =
        given.unwrap_or_else(|| (vec![Url::http("localhost", CLIENT_PORT)], Vec::new()));
    if let Some((http_urls, http_sockets)) =
        translation.parse("listen-client-http-urls", Url::parse_with_sockets)
    {
        listen.extend(http_urls);
        sockets.extend(http_sockets);
    }
    let metrics = translation.urls("listen-metrics-urls").unwrap_or_default();
    let has_tls = listen.iter().chain(&metrics).any(|url| url.is_https)
        || sockets.iter().any(|url| url.starts_with("unixs:"));
    translation.set_list("RAFT_CLIENT_LISTEN", listen.iter().map(Url::to_string).chain(sockets));
    translation.set_list("RAFT_METRICS_LISTEN", metrics);
    advertise(translation, &listen);
    if has_tls {
        client_tls(translation);
    }
}

fn advertise(translation: &mut Translation, listen: &[Url]) {
    const FLAG: &str = "advertise-client-urls";
    let Some((urls, sockets)) = translation.parse(FLAG, Url::parse_with_sockets) else {
        if !translation.has("listen-client-urls") {
            translation
                .set("RAFT_CLIENT_ADVERTISE", Url::http("localhost", CLIENT_PORT).to_string());
        }
        return;
    };
    let is_served = |is_https: bool| listen.iter().any(|served| served.is_https == is_https);
    let mut advertised = Vec::new();
    // Skip URLs with port 0: the node advertises the port that it actually binds.
    for mut url in urls.into_iter().filter(|url| url.port != 0).map(Url::dialable) {
        if !is_served(url.is_https) && (url.is_https || is_served(true)) {
            url.is_https = !url.is_https;
            translation.warn(
                FLAG,
                &format!(": advertising {url} instead, to match the scheme of the listen URLs"),
            );
        }
        advertised.push(url.to_string());
    }
    translation.set_list("RAFT_CLIENT_ADVERTISE", advertised.into_iter().chain(sockets));
}

fn client_tls(translation: &mut Translation) {
    translation.copy("cipher-suites", "RAFT_TLS_CIPHER_SUITES");
    translation.copy("tls-min-version", "RAFT_TLS_MIN_VERSION");
    translation.copy("tls-max-version", "RAFT_TLS_MAX_VERSION");
    if !translation.has("cert-file") && translation.is_on("auto-tls") {
        return translation.set("RAFT_TLS_SELF_SIGNED", "true");
    }
    translation.copy("cert-file", "RAFT_TLS_CERT_FILE");
    translation.copy("key-file", "RAFT_TLS_KEY_FILE");
    let names_users = translation.is_on("client-cert-auth");
    if translation.has("trusted-ca-file") {
        translation.copy("trusted-ca-file", "RAFT_TLS_CA_FILE");
        translation.set("RAFT_TLS_CERT_USERS", names_users.to_string());
    } else if names_users {
        let reason = "it needs --trusted-ca-file; the system's CAs are not used for clients";
        translation.refuse("client-cert-auth", reason);
    }
    // Copy these restrictions on client certificates even without a CA, so that the node rejects
    // the configuration instead of silently dropping them.
    translation.copy("client-crl-file", "RAFT_TLS_CRL_FILE");
    translation.copy("client-cert-allowed-cn", "RAFT_TLS_ALLOWED_CN");
    translation.copy("client-cert-allowed-hostname", "RAFT_TLS_ALLOWED_HOSTNAMES");
}

/// Translates the peer listen URLs and peer TLS. The `listen` URL that best matches the
/// `advertised` URL becomes the primary one. Returns whether that URL is https.
pub(super) fn translate_peers(
    translation: &mut Translation,
    listen: &[Url],
    advertised: &Url,
) -> bool {
    let distance = |url: &&Url| {
        let is_elsewhere = url.is_loopback() != advertised.is_loopback();
        (url.port != advertised.port, !url.has_host_of(advertised), is_elsewhere)
    };
    let chosen = listen.iter().min_by_key(distance).expect("there is at least one listen URL");
    let (served, others): (Vec<&Url>, Vec<&Url>) =
        listen.iter().filter(|url| *url != chosen).partition(|url| url.is_https == chosen.is_https);
    for url in others {
        translation.warn(
            "listen-peer-urls",
            &format!(": {url} is not served: peers use either http or https, not both"),
        );
    }
    translation.set_list("RAFT_PEER_LISTEN", [chosen].into_iter().chain(served));
    if chosen.is_https {
        peer_tls(translation);
    }
    chosen.is_https
}

fn peer_tls(translation: &mut Translation) {
    translation.copy("cipher-suites", "RAFT_PEER_TLS_CIPHER_SUITES");
    translation.copy("tls-min-version", "RAFT_PEER_TLS_MIN_VERSION");
    translation.copy("tls-max-version", "RAFT_PEER_TLS_MAX_VERSION");
    if !translation.has("peer-cert-file") && translation.is_on("peer-auto-tls") {
        return translation.set("RAFT_PEER_TLS_SELF_SIGNED", "true");
    }
    translation.set("RAFT_PEER_TLS_IDENTITY", "host");
    translation.copy("peer-cert-file", "RAFT_PEER_TLS_CERT_FILE");
    translation.copy("peer-key-file", "RAFT_PEER_TLS_KEY_FILE");
    translation.copy("peer-client-key-file", "RAFT_PEER_TLS_CLIENT_KEY_FILE");
    if let Some(file) = translation.text("peer-client-cert-file") {
        translation.set("RAFT_PEER_TLS_CLIENT_CERT_FILE", file);
        // Host names in peer certificates are optional by default, because etcd checks the hosts in
        // a caller's certificate only if the certificate lists any.
        let is_skipped = translation.is_on("peer-skip-client-san-verification");
        translation
            .set("RAFT_PEER_TLS_CALLER_NAMES", if is_skipped { "ignored" } else { "optional" });
    }
    translation.copy("peer-trusted-ca-file", "RAFT_PEER_TLS_CA_FILE");
    translation.copy("peer-crl-file", "RAFT_PEER_TLS_CRL_FILE");
    translation.copy("peer-cert-allowed-cn", "RAFT_PEER_TLS_ALLOWED_CN");
    translation.copy("peer-cert-allowed-hostname", "RAFT_PEER_TLS_ALLOWED_HOSTNAMES");
    // Read this flag only to mark it as handled. As in etcd, a CA makes peer certificates mandatory
    // regardless of its value.
    translation.is_on("peer-client-cert-auth");
}
