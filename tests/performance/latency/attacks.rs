//! The floods that the tests and the benchmark send.

use harness::Client;
use raft_node::proto::etcdserverpb as pb;

use crate::frames::{self, Attack, frame, stream};

const LARGE: &str = "large";
const LARGE_BYTES: usize = 1 << 20;

const WATCH: &str = "/etcdserverpb.Watch/Watch";
const HEALTH: &str = "/grpc.health.v1.Health/Watch";

fn nothing() -> Vec<u8> {
    Vec::new()
}

fn silence(_: u32) -> Vec<u8> {
    Vec::new()
}

fn pings(_: u32) -> Vec<u8> {
    frame(frames::PING, 0, 0, &[7; 8]).repeat(1000)
}

/// `SETTINGS` frames that resize every stream's window. They alternate between two sizes, because
/// h2 ignores a setting that changes nothing.
fn settings(_: u32) -> Vec<u8> {
    [frames::window(1000), frames::window(1001)].concat().repeat(500)
}

fn idle_streams(path: &str, count: u32) -> Vec<u8> {
    (0..count).flat_map(|number| frames::call(stream(number), path)).collect()
}

/// Requests that are cancelled at once.
fn resets(round: u32) -> Vec<u8> {
    let reset = |number| {
        let cancel = frame(frames::RESET, 0, stream(number), &8_u32.to_be_bytes());
        [frames::call(stream(number), "/etcdserverpb.KV/Range"), cancel].concat()
    };
    (round * 100..(round + 1) * 100).flat_map(reset).collect()
}

fn headers_without_end() -> Vec<u8> {
    frame(frames::HEADERS, 0, 1, &[])
}

fn continuations(_: u32) -> Vec<u8> {
    // The payload is a header field with an empty name and value.
    frame(frames::CONTINUATION, 0, 1, &[0, 0, 0]).repeat(1000)
}

/// An invalid frame (`DATA` on stream 0). The server closes the connection, and the flood
/// reconnects.
fn misplaced() -> Vec<u8> {
    frame(frames::DATA, 0, 0, &[])
}

/// Incomplete requests of a megabyte each. The bytes sent for all of them fit into the initial
/// flow-control window of a connection.
fn requests_without_end(path: &str) -> Vec<u8> {
    let request = |number| {
        let head = [&[0][..], &(1_u32 << 20).to_be_bytes(), &[7; 500]].concat();
        let call = frames::call(stream(number), path);
        [call, frame(frames::DATA, 0, stream(number), &head)].concat()
    };
    (0..100).flat_map(request).collect()
}

/// Reads of a large value, by a client whose flow-control window is zero.
fn unread_responses() -> Vec<u8> {
    [frames::window(0), large_reads(100)].concat()
}

/// Builds requests for a large value. The flow-control windows are large, so the responses fill the
/// socket buffer.
fn responses_in_the_socket() -> Vec<u8> {
    let widen = frame(frames::WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes());
    [frames::window(1 << 30), widen, large_reads(3)].concat()
}

/// Each round opens a stream, and nearly fills its window with watch requests. The server stops
/// reading them once flow control blocks its responses.
fn unread_requests(round: u32) -> Vec<u8> {
    const STREAMS: u32 = 120;
    if round >= STREAMS {
        return Vec::new();
    }
    let create = pb::WatchCreateRequest { key: vec![b'w'; 4000].into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let request = frames::data(stream(round), 0, &pb::WatchRequest { request_union });
    [frames::call(stream(round), WATCH), request.repeat(60)].concat()
}

/// Sets the client's window to zero, and acknowledges the server's settings, so that the server's
/// window sizes take effect.
fn closed_window() -> Vec<u8> {
    const ACK: u8 = 1;
    [frames::window(0), frame(frames::SETTINGS, ACK, 0, &[])].concat()
}

fn large_reads(count: u32) -> Vec<u8> {
    let range = pb::RangeRequest { key: LARGE.into(), ..Default::default() };
    let read = |number| {
        let call = frames::call(stream(number), "/etcdserverpb.KV/Range");
        [call, frames::data(stream(number), frames::END_STREAM, &range)].concat()
    };
    (0..count).flat_map(read).collect()
}

/// Returns an invalid TLS record, which makes the server close the connection after it has sent its
/// `ServerHello`.
fn no_record(_: u32) -> Vec<u8> {
    vec![0; 1 << 14]
}

/// The baseline, which sends nothing. The other attacks take their default fields from it.
pub const NONE: Attack = Attack {
    name: "none",
    at_peer_port: false,
    connections: 0,
    greeting: frames::preface,
    awaits_window: false,
    opening: nothing,
    burst: silence,
    reads: true,
    reaches: None,
};

pub const AT_CLIENT_PORT: [Attack; 10] = [
    Attack { name: "pings", connections: 16, burst: pings, ..NONE },
    Attack {
        name: "pings whose answers are not read",
        connections: 16,
        burst: pings,
        reads: false,
        ..NONE
    },
    Attack {
        name: "settings",
        connections: 8,
        opening: || idle_streams(WATCH, 1000),
        burst: settings,
        ..NONE
    },
    Attack { name: "requests cancelled at once", connections: 16, burst: resets, ..NONE },
    Attack {
        name: "headers without end",
        connections: 8,
        opening: headers_without_end,
        burst: continuations,
        ..NONE
    },
    Attack {
        name: "idle streams",
        connections: 200,
        opening: || idle_streams(WATCH, 200),
        reaches: Some("raft_node_streams_refused_total"),
        ..NONE
    },
    Attack {
        name: "requests without end",
        connections: 50,
        opening: || requests_without_end("/etcdserverpb.KV/Put"),
        reaches: Some("raft_node_calls_refused_total"),
        ..NONE
    },
    Attack { name: "unread responses", connections: 50, opening: unread_responses, ..NONE },
    Attack { name: "connections", connections: 1000, ..NONE },
    Attack { name: "connections that fail at once", connections: 8, opening: misplaced, ..NONE },
];

/// Floods that fill connection buffers. Nothing but the member's overall memory limit bounds these
/// buffers.
pub const OF_BUFFERS: [Attack; 2] = [
    Attack {
        name: "unread requests",
        connections: 40,
        awaits_window: true,
        opening: closed_window,
        burst: unread_requests,
        ..NONE
    },
    Attack {
        name: "full sockets",
        connections: 50,
        opening: responses_in_the_socket,
        reads: false,
        ..NONE
    },
];

const TO_PEERS: Attack = Attack { at_peer_port: true, ..NONE };

pub const AT_PEER_PORT: [Attack; 5] = [
    Attack { name: "pings to peers", connections: 16, burst: pings, ..TO_PEERS },
    Attack { name: "cancelled calls to peers", connections: 16, burst: resets, ..TO_PEERS },
    Attack {
        name: "idle streams to peers",
        connections: 200,
        opening: || idle_streams(HEALTH, 200),
        ..TO_PEERS
    },
    Attack {
        name: "requests to peers without end",
        connections: 50,
        opening: || requests_without_end("/raft.v1.Raft/RequestVote"),
        ..TO_PEERS
    },
    Attack { name: "connections to peers", connections: 300, ..TO_PEERS },
];

const HANDSHAKE: Attack = Attack {
    name: "TLS handshakes",
    connections: 64,
    greeting: frames::tls_hello,
    burst: no_record,
    ..NONE
};

const HALF_HANDSHAKE: Attack = Attack {
    name: "unfinished TLS handshakes",
    connections: 300,
    greeting: || frames::tls_hello()[..100].to_vec(),
    ..NONE
};

pub const WITH_TLS: [Attack; 4] = [
    HANDSHAKE,
    HALF_HANDSHAKE,
    Attack { name: "TLS handshakes with peers", at_peer_port: true, ..HANDSHAKE },
    Attack { name: "unfinished TLS handshakes with peers", at_peer_port: true, ..HALF_HANDSHAKE },
];

/// Writes the value that [`unread_responses`] requests.
pub async fn prepare(client: &Client) {
    client.surely_put(LARGE, vec![b'x'; LARGE_BYTES]).await;
}
