//! Counts the operations of a transaction before it is decoded.
//!
//! An operation can be two bytes on the wire, but over a hundred bytes once decoded. Without this
//! check, decoding a request of the maximum size could allocate more than 100 MiB.

use prost::encoding::{WireType, decode_key, decode_varint};
use tonic::Status;

use crate::kv;

use super::error::to_status;

/// Maximum number of comparisons and operations in a transaction, including nested ones. A
/// transaction that etcd accepts stays below this limit if it is nested only one level deep.
const OPS_MAX: usize = 32 << 10;

/// Maximum nesting depth of transactions, counting the outermost. The protobuf decoder allows 100
/// nested messages, and each level uses two: the `RequestOp` and its content.
const DEPTH_MAX: usize = 50;

// Fields of `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
/// The field of `RequestOp` that contains a transaction.
const REQUEST_TXN: u32 = 4;

/// Refuses a `TxnRequest` that has too many operations or is malformed. The limits for each list of
/// operations are checked after it is decoded.
pub(crate) fn check(request: &[u8]) -> Result<(), Status> {
    let mut ops_left = OPS_MAX;
    check_txn(request, DEPTH_MAX, &mut ops_left)
}

fn check_txn(mut txn: &[u8], depth_max: usize, ops_left: &mut usize) -> Result<(), Status> {
    let too_many = || to_status(kv::Error::TooManyOps);
    let depth_left = depth_max.checked_sub(1).ok_or_else(too_many)?;
    while let Some((number, mut op)) = next_field(&mut txn)? {
        if ![COMPARE, SUCCESS, FAILURE].contains(&number) {
            continue;
        }
        *ops_left = ops_left.checked_sub(1).ok_or_else(too_many)?;
        if number == COMPARE {
            continue;
        }
        while let Some((number, inner)) = next_field(&mut op)? {
            if number == REQUEST_TXN {
                check_txn(inner, depth_left, ops_left)?;
            }
        }
    }
    Ok(())
}

/// Consumes `message` up to its next length-delimited field, and returns that field's number and
/// content. Fails if the field overruns `message`, which the decoder would detect only after
/// decoding the field.
fn next_field<'m>(message: &mut &'m [u8]) -> Result<Option<(u32, &'m [u8])>, Status> {
    let malformed = || Status::internal("the transaction is malformed");
    while !message.is_empty() {
        let (number, wire_type) = decode_key(message).map_err(|_| malformed())?;
        let length = match wire_type {
            WireType::Varint => decode_varint(message).map(|_| 0),
            WireType::SixtyFourBit => Ok(8),
            WireType::ThirtyTwoBit => Ok(4),
            WireType::LengthDelimited => decode_varint(message),
            // Skip protobuf group markers. A group's fields then count as fields of the message.
            WireType::StartGroup | WireType::EndGroup => Ok(0),
        };
        let length = length.ok().and_then(|length| usize::try_from(length).ok());
        let bytes = *message;
        let split = length.and_then(|length| bytes.split_at_checked(length));
        let (content, rest) = split.ok_or_else(malformed)?;
        *message = rest;
        if wire_type == WireType::LengthDelimited {
            return Ok(Some((number, content)));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use tonic::Code;

    use super::*;
    use crate::proto::etcdserverpb as pb;
    use crate::proto::etcdserverpb::request_op::Request;

    /// An operation without content, as a field of `TxnRequest`.
    const EMPTY: [u8; 2] = [0x12, 0];

    fn nested(inner: pb::TxnRequest) -> pb::TxnRequest {
        let op = pb::RequestOp { request: Some(Request::RequestTxn(inner)) };
        pb::TxnRequest { success: vec![op], ..Default::default() }
    }

    fn assert_too_many(request: &[u8]) {
        let refused = check(request).expect_err("too many");
        assert_eq!(refused.message(), "etcdserver: too many operations in txn request");
    }

    #[test]
    fn txn_operation_limit_includes_the_operations_of_nested_txns() {
        check(&EMPTY.repeat(OPS_MAX)).expect("exactly the limit is accepted");
        assert_too_many(&EMPTY.repeat(OPS_MAX + 1));
        let many = pb::TxnRequest::decode(&EMPTY.repeat(OPS_MAX)[..]).expect("decoded");
        assert_too_many(&nested(many).encode_to_vec());
        let compares = vec![pb::Compare::default(); OPS_MAX + 1];
        let request = pb::TxnRequest { compare: compares, ..Default::default() };
        assert_too_many(&request.encode_to_vec());
        // Operations also count inside a protobuf group, which the decoder skips.
        assert_too_many(&[&[0x7b], &EMPTY.repeat(OPS_MAX + 1)[..], &[0x7c]].concat());
    }

    #[test]
    fn txn_depth_check_accepts_the_same_nesting_as_the_protobuf_decoder() {
        let put = pb::RequestOp { request: Some(Request::RequestPut(pb::PutRequest::default())) };
        let innermost = pb::TxnRequest { success: vec![put], ..Default::default() };
        let of_depth = |depth| (1..depth).fold(innermost.clone(), |txn, _| nested(txn));
        let deepest = of_depth(DEPTH_MAX).encode_to_vec();
        check(&deepest).expect("not too deep");
        pb::TxnRequest::decode(&deepest[..]).expect("decoded");
        let deeper = of_depth(DEPTH_MAX + 1).encode_to_vec();
        assert_too_many(&deeper);
        pb::TxnRequest::decode(&deeper[..]).expect_err("too deep for the decoder");
    }

    #[test]
    fn txn_is_refused_when_a_protobuf_field_overruns_its_enclosing_message() {
        // The operation declares 3 bytes, but the transaction nested in it declares 1024.
        let request = [&[0x12, 3, 0x22, 0x80, 8][..], &EMPTY.repeat(512)].concat();
        assert_eq!(check(&request).expect_err("malformed").code(), Code::Internal);
        for cut in [&[0x12][..], &[0x12, 1], &[0x0d, 1, 2, 3], &[0x80]] {
            check(cut).expect_err("cut short");
        }
    }
}
