//! Translates the URLs to listen at, and TLS. In etcd the scheme of a URL turns TLS on, and files
//! for a port without https have no effect. In the node the files turn it on, so they are passed
//! only where a URL asks for them.

use super::translation::Translation;
use super::url::{self, Url};

const CLIENT_PORT: u16 = 2379;

pub(super) fn translate_clients(translation: &mut Translation) {
    let given = translation.urls("listen-client-urls");
    let mut listen = given.unwrap_or_else(|| vec![Url::http("localhost", CLIENT_PORT)]);
    listen.extend(translation.urls("listen-client-http-urls").unwrap_or_default());
    translation.set("RAFT_CLIENT_LISTEN", url::join(&listen));
    advertise(translation, &listen);
    if let Some(urls) = translation.urls("listen-metrics-urls") {
        translation.set("RAFT_METRICS_LISTEN", url::join(urls));
    }
    if listen.iter().any(|url| url.is_https) {
        client_tls(translation);
    }
}

fn advertise(translation: &mut Translation, listen: &[Url]) {
    const FLAG: &str = "advertise-client-urls";
    let Some(urls) = translation.urls(FLAG) else {
        if !translation.has("listen-client-urls") {
            translation
                .set("RAFT_CLIENT_ADVERTISE", Url::http("localhost", CLIENT_PORT).to_string());
        }
        return;
    };
    let mut advertised = Vec::new();
    for mut url in urls.into_iter().map(Url::dialable) {
        if listen.iter().all(|served| served.is_https != url.is_https) {
            url.is_https = !url.is_https;
            translation
                .warn(FLAG, &format!(": {url} is advertised, since only that scheme is served"));
        }
        advertised.push(url);
    }
    translation.set("RAFT_CLIENT_ADVERTISE", url::join(advertised));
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
    // Without a CA the node rejects these settings: a restriction is never dropped.
    translation.copy("client-crl-file", "RAFT_TLS_CRL_FILE");
    translation.copy("client-cert-allowed-cn", "RAFT_TLS_ALLOWED_CN");
    translation.copy("client-cert-allowed-hostname", "RAFT_TLS_ALLOWED_HOSTNAMES");
}

/// Chooses the `listen` URL that serves the `advertised` one.
pub(super) fn translate_peers(translation: &mut Translation, listen: &[Url], advertised: &Url) {
    let distance = |url: &&Url| {
        let is_elsewhere = url.is_loopback() != advertised.is_loopback();
        (url.port != advertised.port, !url.has_host_of(advertised), is_elsewhere)
    };
    let chosen = listen.iter().min_by_key(distance).expect("a list has an item");
    if listen.len() > 1 {
        translation.warn("listen-peer-urls", &format!(": only {chosen} is served"));
    }
    translation.set("RAFT_PEER_LISTEN", chosen.to_string());
    if chosen.is_https {
        peer_tls(translation);
    }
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
    translation.copy("peer-trusted-ca-file", "RAFT_PEER_TLS_CA_FILE");
    translation.copy("peer-crl-file", "RAFT_PEER_TLS_CRL_FILE");
    translation.copy("peer-cert-allowed-cn", "RAFT_PEER_TLS_ALLOWED_CN");
    translation.copy("peer-cert-allowed-hostname", "RAFT_PEER_TLS_ALLOWED_HOSTNAMES");
    // With a CA, members need certificates regardless of this flag, as in etcd.
    translation.is_on("peer-client-cert-auth");
}
