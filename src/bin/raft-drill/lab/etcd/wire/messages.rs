//! Finds etcd's messages in the body of a call, in gRPC or in JSON.

use bytes::{Buf as _, Bytes, BytesMut};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage};
use serde_json::Value;
use std::sync::LazyLock;

const FRAME_HEAD_BYTES: usize = 5;

static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(raft_node::proto::CLIENT_DESCRIPTORS);
    pool.expect("the descriptors were compiled with this code")
});

pub enum Payload {
    Protobuf(Bytes),
    Json(Value),
    Compressed,
}

impl Payload {
    /// Decodes the payload as the protobuf type `name`, whose package defaults to `etcdserverpb`.
    /// Unknown fields are ignored.
    pub fn decode<M: Message + Default>(&self, name: &str) -> Option<M> {
        match self {
            Self::Protobuf(bytes) => M::decode(bytes.clone()).ok(),
            Self::Json(value) => {
                let package = if name.contains('.') { "" } else { "etcdserverpb." };
                let descriptor = DESCRIPTORS.get_message_by_name(&format!("{package}{name}"))?;
                let value = value.get("result").unwrap_or(value);
                let lenient = DeserializeOptions::new().deny_unknown_fields(false);
                let message = DynamicMessage::deserialize_with_options(descriptor, value, &lenient);
                message.ok()?.transcode_to().ok()
            }
            Self::Compressed => None,
        }
    }

    /// The gRPC status code, if this payload is the error message of a JSON stream.
    pub fn error_code(&self) -> Option<u64> {
        let Self::Json(value) = self else { return None };
        let error = value.get("error")?;
        // etcd before 3.6 calls the field `grpc_code`.
        error.get("code").or(error.get("grpc_code"))?.as_u64()
    }
}

/// Splits one direction of a call into messages. The buffer needs no limit, because the member
/// aborts a call with an oversized message.
pub struct Messages {
    is_json: bool,
    buffer: BytesMut,
}

impl Messages {
    pub fn new(is_json: bool) -> Self {
        Self { is_json, buffer: BytesMut::new() }
    }

    /// Appends `bytes` to the buffer, and returns the messages that are now complete.
    pub fn read(&mut self, bytes: &[u8]) -> Vec<Payload> {
        self.buffer.extend_from_slice(bytes);
        if !self.is_json {
            return std::iter::from_fn(|| self.frame()).collect();
        }
        // Parse only if a message may have ended, to avoid reparsing a large message for each
        // piece.
        if !bytes.trim_ascii_end().ends_with(b"}") && !bytes.contains(&b'\n') {
            return Vec::new();
        }
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let whole = values.by_ref().map_while(Result::ok).map(Payload::Json).collect();
        let used = values.byte_offset();
        self.buffer.advance(used);
        whole
    }

    fn frame(&mut self) -> Option<Payload> {
        let [flags, length @ ..] = *self.buffer.first_chunk::<FRAME_HEAD_BYTES>()?;
        let length = FRAME_HEAD_BYTES + u32::from_be_bytes(length) as usize;
        let frame = (self.buffer.len() >= length).then(|| self.buffer.split_to(length))?;
        let message = frame.freeze().slice(FRAME_HEAD_BYTES..);
        Some(if flags == 0 { Payload::Protobuf(message) } else { Payload::Compressed })
    }
}
