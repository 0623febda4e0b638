//! Tests that a forwarded call has the limits and the secrecy of a direct one.

use raft_node::proto::etcdserverpb::watch_request::RequestUnion;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_of_requests_counts_each_forwarded_client_alone() {
    let mut cluster = forwarding(linked().env("RAFT_CLIENT_REQUESTS_PER_CONNECTION", "100")).await;
    let mut streams = Vec::new();
    for member in [2, 3, 3, 3] {
        let client = cluster.new_client(member);
        for _ in 0..75 {
            streams.push(watches::open(&client, watches::everything(1)).await.expect("a watch"));
        }
        let surplus = watches::open(&client, watches::everything(1)).await;
        assert_eq!(surplus.expect_err("too many watches").code(), Code::ResourceExhausted);
        client.put("key", "").await.expect("written");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_client_that_stops_reading_disturbs_no_other_client() {
    /// The unread responses of this many streams exceed the window of a client's connection.
    const STREAMS: usize = 1200;
    let mut cluster = forwarding(linked()).await;
    let socket = TcpStream::connect(&cluster.member(3).client_addr).await.expect("connected");
    let handshake = h2::client::Builder::new().initial_window_size(0).handshake(socket);
    let (mut stuck, connection) = handshake.await.expect("HTTP/2");
    tokio::spawn(connection);
    let create = Some(RequestUnion::CreateRequest(watches::everything(1)));
    let message = prost::Message::encode_to_vec(&pb::WatchRequest { request_union: create });
    let message = Bytes::from([&[0, 0, 0, 0, message.len() as u8], &message[..]].concat());
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        let request = http::Request::post("http://localhost/etcdserverpb.Watch/Watch")
            .header("content-type", "application/grpc");
        let (response, mut body) = stuck.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(message.clone(), true).expect("sent");
        streams.push(response.await.expect("a stream"));
    }
    let client = cluster.new_client(3);
    let mut watch = watches::open(&client, watches::everything(1)).await.expect("a watch");
    watch.message().await.expect("the watch is created");
    for _ in 0..10 {
        let revision = client.put("key", vec![0; 16 << 10]).await.expect("written");
        let response = tokio::time::timeout(TIMEOUT, watch.message()).await.expect("an event");
        assert_eq!(response.expect("no error").unwrap().header.unwrap().revision, revision);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_message_ends_a_forwarded_watch_like_a_direct_one() {
    let mut cluster = forwarding(linked()).await;
    for client in [2, 3].map(|member| cluster.new_client(member)) {
        let create =
            |bytes| pb::WatchCreateRequest { key: vec![1; bytes].into(), ..<_>::default() };
        let mut large = watches::open(&client, create(1 << 20)).await.expect("a stream");
        assert!(large.message().await.expect("no error").expect("no end").created);
        let status = match watches::open(&client, create(3 << 20)).await {
            Ok(stream) => watches::end(stream).await,
            Err(status) => status,
        };
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn token_in_use_through_a_forwarding_member_is_still_valid_when_that_member_recovers() {
    const TTL: std::time::Duration = std::time::Duration::from_secs(10);
    let options = linked().env("RAFT_AUTH_TOKEN_TTL_MS", TTL.as_millis().to_string());
    let (mut cluster, leader) = with_users(options).await;
    let root = login(&mut cluster, leader, "root").await;
    done(&mut cluster, leader, "maintenance/transfer-leadership", &root, r#"{"targetID":1}"#).await;
    keep_starting(&mut cluster).await;
    let idle = login(&mut cluster, 3, "root").await;
    let used = login(&mut cluster, 3, "ann").await;
    let expiry = tokio::time::Instant::now() + TTL;
    while expiry.elapsed().is_zero() {
        done(&mut cluster, 3, "kv/put", &used, PUT).await;
        tokio::time::sleep(TTL / 50).await;
    }
    cluster.net().heal();
    while !done(&mut cluster, 3, "kv/put", &used, PUT).await.contains(r#""member_id":"3""#) {
        assert!(expiry.elapsed() < TIMEOUT, "member 3 does not recover");
    }
    assert_eq!(call(&mut cluster, 3, "kv/put", &idle, PUT).await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_that_arrived_encrypted_is_not_forwarded_without_peer_tls() {
    let files = Files::new();
    let mut cluster = files.cluster(linked()).await;
    for id in cluster.ids() {
        for file in ["CERT", "KEY", "CA"] {
            cluster.member(id).unset(&format!("RAFT_PEER_TLS_{file}_FILE"));
        }
    }
    let mut cluster = started(cluster).await;
    cluster.lead_with(1, &[1, 2, 3]).await;
    keep_starting(&mut cluster).await;
    let client = cluster.new_client(3);
    client.put("key", "").await.expect("a call without a secret is forwarded");
    let login = pb::AuthenticateRequest { name: "ann".into(), password: "secret".into() };
    let mut with_token = Request::new(put("key", ""));
    with_token.metadata_mut().insert("token", "secret".parse().expect("text"));
    let (mut auth, mut kv) = (AuthClient::new(client.channel()), client.kv());
    let (login, write) = tokio::join!(auth.authenticate(login), kv.put(with_token));
    for refusal in [login.map(drop), write.map(drop)] {
        assert_eq!(refusal.expect_err("refused").code(), Code::Unavailable);
    }
}
