//! What a client needs to reach the cluster.

use super::login;
use super::login::Passwords;
use super::proxy::tls::Tls;
use crate::lab::instances::Environment;
use std::net::SocketAddr;

pub struct Access {
    /// The advertised `host:port` of each member.
    pub endpoints: Vec<String>,
    pub balancer: String,
    /// The addresses at which a process on this host reaches the members and the load balancer.
    pub local_members: Vec<SocketAddr>,
    pub local_balancer: SocketAddr,
    /// A further load balancer, which the faults of clients do not affect.
    pub of_probes: SocketAddr,
    pub tls: Option<Tls>,
    pub passwords: Option<Passwords>,
}

impl Access {
    pub fn url(&self, endpoint: &str) -> String {
        format!("{}{endpoint}", if self.tls.is_some() { "https://" } else { "" })
    }

    /// The variables for a client that knows the cluster under these addresses.
    pub fn environment(&self, endpoints: &[String], balancer: &str) -> Environment {
        let urls: Vec<String> = endpoints.iter().map(|endpoint| self.url(endpoint)).collect();
        let mut all = vec![
            ("ETCDCTL_ENDPOINTS", urls.join(",")),
            ("ETCD_ENDPOINTS", endpoints.join(",")),
            ("ETCD_BALANCER", balancer.to_owned()),
        ];
        if let Some(Tls { ca, client: [cert, key], .. }) = &self.tls {
            let files = [("ETCDCTL_CACERT", ca), ("ETCDCTL_CERT", cert), ("ETCDCTL_KEY", key)];
            all.extend(files.map(|(name, file)| (name, file.display().to_string())));
        }
        if let Some(Passwords { user, .. }) = &self.passwords {
            all.extend([
                ("ETCDCTL_USER", login::USER.to_owned()),
                ("ETCDCTL_PASSWORD", user.clone()),
            ]);
        }
        all
    }
}
