//! Variables for TLS on both ports and for the peers' secret. Only the names of files are handled
//! here.

use std::num::NonZeroU64;
use std::path::PathBuf;

use crate::net::tls::{ClientAuth, PeerIdentity, Settings};

use super::{Reader, value};

/// What is said about who may connect.
pub(super) struct Security {
    pub(super) clients: Option<Settings>,
    pub(super) peers: Option<Settings>,
    pub(super) peer_secret_file: Option<PathBuf>,
}

/// The variables of one port.
struct Names {
    prefix: &'static str,
    cert: &'static str,
    key: &'static str,
    ca: &'static str,
    crl: &'static str,
    allowed_cn: &'static str,
    allowed_hostnames: &'static str,
    min_version: &'static str,
}

const CLIENTS: Names = Names {
    prefix: "RAFT_TLS_",
    cert: "RAFT_TLS_CERT_FILE",
    key: "RAFT_TLS_KEY_FILE",
    ca: "RAFT_TLS_CA_FILE",
    crl: "RAFT_TLS_CRL_FILE",
    allowed_cn: "RAFT_TLS_ALLOWED_CN",
    allowed_hostnames: "RAFT_TLS_ALLOWED_HOSTNAMES",
    min_version: "RAFT_TLS_MIN_VERSION",
};

const PEERS: Names = Names {
    prefix: "RAFT_PEER_TLS_",
    cert: "RAFT_PEER_TLS_CERT_FILE",
    key: "RAFT_PEER_TLS_KEY_FILE",
    ca: "RAFT_PEER_TLS_CA_FILE",
    crl: "RAFT_PEER_TLS_CRL_FILE",
    allowed_cn: "RAFT_PEER_TLS_ALLOWED_CN",
    allowed_hostnames: "RAFT_PEER_TLS_ALLOWED_HOSTNAMES",
    min_version: "RAFT_PEER_TLS_MIN_VERSION",
};

const CLIENT_AUTH: &str = "RAFT_TLS_CLIENT_AUTH";

/// `id` is this member's, which its certificate for the others names.
pub(super) fn read(reader: &mut Reader, id: Option<NonZeroU64>) -> Security {
    Security {
        clients: clients(reader),
        peers: peers(reader, id),
        peer_secret_file: reader.raw("RAFT_PEER_SECRET_FILE").map(PathBuf::from),
    }
}

fn clients(reader: &mut Reader) -> Option<Settings> {
    let asked = reader.get(CLIENT_AUTH, value::client_auth);
    let mut settings = port(reader, &CLIENTS);
    let has_ca = reader.is_set(CLIENTS.ca);
    match asked {
        Some(ClientAuth::None) if has_ca => {
            let expected = "optional or required: RAFT_TLS_CA_FILE is there to verify clients";
            reader.fault(CLIENT_AUTH, expected);
        }
        Some(ClientAuth::Optional | ClientAuth::Required) if !has_ca => {
            reader.fault(CLIENT_AUTH, "RAFT_TLS_CA_FILE beside it, to verify clients by");
        }
        Some(_) | None => {}
    }
    if !has_ca {
        for name in [CLIENTS.crl, CLIENTS.allowed_cn, CLIENTS.allowed_hostnames] {
            if reader.is_set(name) && reader.is_set(CLIENTS.cert) {
                reader.fault(name, "RAFT_TLS_CA_FILE beside it, to verify clients by");
            }
        }
    }
    if let Some(settings) = &mut settings {
        let by_default = if has_ca { ClientAuth::Required } else { ClientAuth::None };
        settings.client_auth = asked.unwrap_or(by_default);
    }
    settings
}

/// Members always show each other certificates.
fn peers(reader: &mut Reader, id: Option<NonZeroU64>) -> Option<Settings> {
    let settings = port(reader, &PEERS);
    if settings.is_some() && !reader.is_set(PEERS.ca) {
        reader.fault(PEERS.ca, "the authority of all members' certificates");
    }
    let identity = reader.get("RAFT_PEER_TLS_IDENTITY", peer_identity)?;
    settings.map(|settings| Settings { member: id.map(NonZeroU64::get), identity, ..settings })
}

fn peer_identity(raw: &str) -> Result<PeerIdentity, String> {
    match raw.to_ascii_lowercase().as_str() {
        "id" => Ok(PeerIdentity::Id),
        "host" => Ok(PeerIdentity::Host),
        _ => Err("id or host".to_owned()),
    }
}

/// What both ports have in common; nothing without a certificate.
fn port(reader: &mut Reader, names: &Names) -> Option<Settings> {
    let min_version = reader.get(names.min_version, value::tls_version);
    let allowed_cn = reader.get(names.allowed_cn, value::common_names);
    let allowed_hostnames = reader.get(names.allowed_hostnames, value::host_list);
    let [cert_file, key_file, ca_file, crl_file] = [names.cert, names.key, names.ca, names.crl]
        .map(|name| reader.raw(name).map(PathBuf::from));
    let (Some(cert_file), Some(key_file)) = (cert_file, key_file) else {
        let (cert, key) = (names.cert, names.key);
        match (reader.is_set(cert), reader.is_set(key)) {
            (true, _) => reader.fault(key, format!("the file with the key of {cert}")),
            (false, true) => reader.fault(cert, format!("the file with the certificate of {key}")),
            (false, false) => {
                let rest =
                    [names.ca, names.crl, names.allowed_cn, names.allowed_hostnames, CLIENT_AUTH];
                for name in rest.into_iter().filter(|name| name.starts_with(names.prefix)) {
                    if reader.is_set(name) {
                        reader.fault(name, format!("{cert} and {key} beside it: there is no TLS"));
                    }
                }
            }
        }
        return None;
    };
    Some(Settings {
        variables: names.prefix,
        cert_file,
        key_file,
        ca_file,
        crl_file,
        client_auth: ClientAuth::Required,
        allowed_cn: allowed_cn.unwrap_or_default(),
        allowed_hostnames: allowed_hostnames.unwrap_or_default(),
        member: None,
        identity: PeerIdentity::Id,
        min_version: min_version?,
    })
}
