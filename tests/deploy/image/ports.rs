//! Tests the environment variables that change which host ports the containers publish.

use std::net::TcpListener;

use harness::compose::containers::Containers;
use harness::compose::docker::compose_in;
use harness::{eventually, free_port, http};

pub async fn moved(containers: &mut Containers) {
    const UP: [&str; 3] = ["up", "-d", "--no-build"];
    containers.clear().expect("the old containers are removed");
    let taken = [2379, 5001].map(|port| TcpListener::bind(("127.0.0.1", port)).expect("a port"));
    compose_in(&[], &UP).expect_err("node1's ports are taken");

    let (client_port, peer_port) = (free_port(), free_port());
    let variables = [format!("NODE1_PORT={client_port}"), format!("NODE1_PEER_PORT={peer_port}")];
    compose_in(&variables, &UP).unwrap_or_else(|error| panic!("{error}"));
    let address = format!("127.0.0.1:{client_port}");
    eventually("node1 to advertise its new port", async || {
        let list = http::request(&address, "POST", "/v3/cluster/member/list").await;
        let body = list.map_err(|error| error.to_string())?.body;
        if body.contains(&format!("\"http://{address}\"")) { Ok(()) } else { Err(body) }
    })
    .await;
    drop(taken);
    containers.begin_anew().await;
}
