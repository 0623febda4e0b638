//! What members send about themselves in the metadata of calls and responses, once per stream.
//!
//! | key | in | content |
//! |---|---|---|
//! | `raft-instance` | both | the sender's [`DirectoryId`] |
//! | `raft-receiver-instance` | calls | the receiver's directory id, if the sender knows it |
//! | `raft-met-instances` | calls | the directory ids of other members that the sender has met |
//! | `raft-address-token` | calls | see `net::address_token` |
//! | `raft-address-token-hash` | responses | see `net::address_token` |
//! | `raft-unreached` | calls | no peer has dialled the sender yet |
//! | `raft-residence` | calls | the sender's [`Residence`], as `INDEX ADDRESS` |
//! | `raft-secret` | calls | the secret of the cluster, if there is one |
//! | `raft-rejected` | permanent refusals | the reason |
//!
//! A member that returns under its old id with an empty directory has another directory id, and is
//! rejected. It has lost its votes and acknowledgements, so it could contradict them.
//!
//! A member answers only callers that prove to be members, and these include a leader that joined
//! while the member was down, and a peer that the member cannot dial. Such a caller shows a
//! directory id that only members know: the receiver's, or that of a member which both have met.

use std::collections::BTreeMap;

use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status};

use crate::proto::{DIRECTORY_ID_KEY as DIRECTORY_ID, VACANT_KEY};
use crate::raft::address_list::Residence;
use crate::raft::types::{DirectoryId, Index, NodeId};

use super::occupancy::Answer;
use super::{AddressToken, Config, TokenHash};
pub(crate) use crate::raft::peer_claim::PeerRejection;

// `instance` is the protocol's name for a directory id, in all releases.
const RECEIVER_DIRECTORY_ID: &str = "raft-receiver-instance";
const MET_DIRECTORY_IDS: &str = "raft-met-instances";
const REJECTED: &str = "raft-rejected";
const RESIDENCE: &str = "raft-residence";
const UNREACHED: &str = "raft-unreached";

/// The maximum number of other members' directory ids in a call.
const MET_MAX: usize = 8;

/// Builds a request with this member's credentials. Send it only to a member's address.
pub(crate) fn signed<T>(message: T, config: &Config) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    add_directory_id(metadata, DIRECTORY_ID, config.directory_id);
    config.address_token.add_to(metadata);
    if let Some(secret) = &config.secret {
        secret.sign(metadata);
    }
    request
}

/// Adds the sender's `directory` to a call that is made outside the transport.
pub(crate) fn add_sender_directory(metadata: &mut MetadataMap, directory: Option<DirectoryId>) {
    add_directory_id(metadata, DIRECTORY_ID, directory.unwrap_or_default().0);
}

/// Adds `known` to a call: the data directory id that this member has recorded for the receiver.
pub(crate) fn add_receiver_directory(metadata: &mut MetadataMap, known: Option<DirectoryId>) {
    add_directory_id(metadata, RECEIVER_DIRECTORY_ID, known.unwrap_or_default().0);
}

/// Adds the directory ids of the first members in `met` to a call, as `ID=DIRECTORY,…`.
pub(super) fn add_met_directories(
    metadata: &mut MetadataMap,
    met: impl Iterator<Item = (NodeId, DirectoryId)>,
) {
    let met = met.filter(|(_, directory)| !directory.is_vacant()).take(MET_MAX);
    let met: Vec<_> = met.map(|(id, directory)| format!("{id}={:016x}", directory.0)).collect();
    metadata.insert(MET_DIRECTORY_IDS, met.join(",").try_into().expect("digits are ASCII"));
}

/// The directory ids of other members that a call shows. Each member counts once, because every
/// entry is a guess.
pub(super) fn met_directories(
    metadata: &MetadataMap,
) -> impl Iterator<Item = (NodeId, DirectoryId)> + use<> {
    let entry = |text: &str| {
        let (id, directory) = text.split_once('=')?;
        Some((NodeId::new(id.parse().ok()?)?, DirectoryId::parse(directory)?))
    };
    let text = metadata.get(MET_DIRECTORY_IDS).and_then(|value| value.to_str().ok());
    let met = text.unwrap_or_default().split(',').take(MET_MAX).filter_map(entry);
    met.collect::<BTreeMap<_, _>>().into_iter()
}

pub(crate) fn add_unreached(metadata: &mut MetadataMap) {
    metadata.insert(UNREACHED, MetadataValue::from_static("1"));
}

/// Whether the sender of a call says that no peer has dialled it yet.
pub(crate) fn is_unreached(metadata: &MetadataMap) -> bool {
    metadata.contains_key(UNREACHED)
}

pub(super) fn add_residence(metadata: &mut MetadataMap, Residence { index, address }: &Residence) {
    if let Ok(value) = format!("{} {address}", index.0).try_into() {
        metadata.insert(RESIDENCE, value);
    }
}

pub(super) fn residence(metadata: &MetadataMap) -> Option<Residence> {
    let (index, address) = metadata.get(RESIDENCE)?.to_str().ok()?.split_once(' ')?;
    Some(Residence { index: Index(index.parse().ok()?), address: address.to_owned() })
}

/// The process that has made a call, by the hash of its address token.
pub(super) fn calling_process(metadata: &MetadataMap) -> Option<TokenHash> {
    AddressToken::read(metadata).map(AddressToken::hash)
}

/// Who has sent a response or a refusal with this `metadata`.
pub(super) fn answer(metadata: &MetadataMap) -> Answer<TokenHash> {
    match TokenHash::read(metadata) {
        Some(process) => Answer::Member(process),
        None if metadata.contains_key(VACANT_KEY) => Answer::Vacant,
        None => Answer::Nobody,
    }
}

/// Whether the sender of a call knows this member's data directory.
pub(crate) fn knows_our_directory(metadata: &MetadataMap, config: &Config) -> bool {
    read_directory_id(metadata, RECEIVER_DIRECTORY_ID) == Some(DirectoryId(config.directory_id))
}

/// Whether the sender of a call has recorded another data directory for this member.
pub(super) fn expects_another_directory(metadata: &MetadataMap, config: &Config) -> bool {
    metadata.contains_key(RECEIVER_DIRECTORY_ID) && !knows_our_directory(metadata, config)
}

/// Builds a response with this member's metadata. Send it only to a proven member, because the
/// directory id is a credential.
pub(crate) fn answered<T>(message: T, config: &Config) -> Response<T> {
    let mut response = Response::new(message);
    let metadata = response.metadata_mut();
    add_directory_id(metadata, DIRECTORY_ID, config.directory_id);
    config.address_token.hash().add_to(metadata);
    response
}

/// Adds a directory id, unless it is zero.
fn add_directory_id(metadata: &mut MetadataMap, key: &'static str, id: u64) {
    if id != 0 {
        let text = format!("{id:016x}");
        metadata.insert(key, MetadataValue::try_from(text).expect("digits are ASCII"));
    }
}

/// The directory id of the sender, if it is there.
pub(crate) fn directory_id(metadata: &MetadataMap) -> Option<DirectoryId> {
    read_directory_id(metadata, DIRECTORY_ID)
}

fn read_directory_id(metadata: &MetadataMap, key: &str) -> Option<DirectoryId> {
    DirectoryId::parse(metadata.get(key)?.to_str().ok()?)
}

/// A status that rejects the caller permanently.
pub(crate) fn rejection_status(why: PeerRejection, text: String) -> Status {
    let word = match why {
        PeerRejection::Removed => "removed",
        PeerRejection::OtherDirectory => "other-instance",
        PeerRejection::ClusterLeft => "cluster-left",
        PeerRejection::ClusterHasData => "cluster-has-data",
    };
    let mut metadata = MetadataMap::new();
    metadata.insert(REJECTED, MetadataValue::from_static(word));
    Status::with_metadata(Code::PermissionDenied, text, metadata)
}

/// The reason, if `status` rejects this member permanently.
pub(crate) fn rejected(status: &Status) -> Option<PeerRejection> {
    match status.metadata().get(REJECTED)?.to_str().ok()? {
        "removed" => Some(PeerRejection::Removed),
        "other-instance" => Some(PeerRejection::OtherDirectory),
        "cluster-left" => Some(PeerRejection::ClusterLeft),
        "cluster-has-data" => Some(PeerRejection::ClusterHasData),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(directory_id: u64) -> Config {
        Config { directory_id, ..Config::new(1, NodeId::new(1).unwrap()) }
    }

    fn signed_to(config: &Config, known: Option<DirectoryId>) -> Request<()> {
        let mut request = signed((), config);
        add_receiver_directory(request.metadata_mut(), known);
        request
    }

    #[test]
    fn data_directory_id_survives_a_round_trip_through_grpc_metadata() {
        for id in [1, u64::MAX] {
            let config = member(id);
            let response = answered((), &config);
            assert_eq!(directory_id(signed((), &config).metadata()), Some(DirectoryId(id)));
            assert_eq!(directory_id(response.metadata()), Some(DirectoryId(id)));
        }
        assert_eq!(directory_id(signed((), &member(0)).metadata()), None, "zero is not sent");
        let mut nonsense = MetadataMap::new();
        nonsense.insert(DIRECTORY_ID, MetadataValue::from_static("me"));
        assert_eq!(directory_id(&nonsense), None);
    }

    #[test]
    fn receiver_recognises_its_own_data_directory_id_in_the_metadata_of_a_call() {
        let (caller, receiver) = (member(7), member(8));
        let knows = |known| knows_our_directory(signed_to(&caller, known).metadata(), &receiver);
        assert!(knows(Some(DirectoryId(8))));
        assert!(!knows(Some(DirectoryId(7))) && !knows(None));
        let without = member(0);
        assert!(!knows_our_directory(signed_to(&caller, None).metadata(), &without));
    }

    #[test]
    fn call_shows_one_directory_id_of_each_member_and_no_placeholder() {
        let id = |raw| NodeId::new(raw).unwrap();
        let met =
            [(1, 7), (1, 8), (2, 1), (3, 9)].map(|(raw, known)| (id(raw), DirectoryId(known)));
        let mut metadata = MetadataMap::new();
        add_met_directories(&mut metadata, met.into_iter());
        assert_eq!(met_directories(&metadata).collect::<Vec<_>>(), [met[1], met[3]]);
    }

    #[test]
    fn reason_for_a_permanent_peer_rejection_is_recovered_from_the_grpc_status() {
        for why in [
            PeerRejection::Removed,
            PeerRejection::OtherDirectory,
            PeerRejection::ClusterLeft,
            PeerRejection::ClusterHasData,
        ] {
            assert_eq!(rejected(&rejection_status(why, "why".to_owned())), Some(why));
        }
        assert_eq!(rejected(&Status::permission_denied("not now")), None);
    }
}
