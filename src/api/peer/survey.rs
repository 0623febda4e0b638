//! `raft.v1.Survey`: members exchange reports of their data directories (`node::survey`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::net::tls::PeerConnection;
use crate::node::survey::{Ancestry, Answers, Force, Probe, Report, RestorePoint};
use crate::proto::raft as wire;
use crate::proto::raft::survey_client::SurveyClient;
use crate::proto::raft::survey_server::{Survey, SurveyServer};
use crate::raft::{DirectoryId, EntryId, Index, NodeId, Term};

use super::callers::{Callers, check_caller, parse_address};

/// The maximum report size: more than twice what the largest cluster needs.
const BYTES_MAX: usize = 64 << 10;

/// The metadata key for a [`wire::ReportDetails`].
const DETAILS: &str = "details-bin";
/// The maximum encoded size of the details, which must fit into a header as base64. Larger details
/// leave their members to the message's list of addresses, as `ID=ADDRESS`.
const DETAILS_BYTES_MAX: usize = 8 << 10;

/// The metadata key for a [`wire::ReportAncestry`].
const ANCESTRY: &str = "ancestry-bin";

/// The outcome of asking one peer address for the report on its data directory.
pub(crate) enum Answer {
    Report(Box<Report>),
    /// A gRPC server runs there, but it has no survey, or one side cannot decode the other's
    /// report. The value says why.
    Unreadable(String),
    Silence,
}

/// A peer's request.
pub(crate) struct Call {
    pub(crate) report: Report,
    /// The host from which the request came, with the port that the caller advertises.
    pub(crate) origin: String,
    pub(crate) reply: oneshot::Sender<Report>,
}

/// Implements `raft.v1.Survey`.
pub(crate) struct SurveyService {
    calls: mpsc::Sender<Call>,
    /// The error message for the caller if this member drops the call without replying.
    refusal: &'static str,
    callers: Callers,
}

impl SurveyService {
    /// Creates the gRPC server, which sends each incoming report to the channel `calls`.
    pub(crate) fn server(
        calls: mpsc::Sender<Call>,
        refusal: &'static str,
        callers: Callers,
    ) -> SurveyServer<Self> {
        SurveyServer::new(Self { calls, refusal, callers }).max_decoding_message_size(BYTES_MAX)
    }
}

#[tonic::async_trait]
impl Survey for SurveyService {
    async fn exchange(
        &self,
        request: Request<wire::DirectoryReport>,
    ) -> Result<Response<wire::DirectoryReport>, Status> {
        let (metadata, extensions, report) = request.into_parts();
        let report = decode(report, &metadata)?;
        check_caller(&extensions, report.id.get(), || Some(report.address.clone()))?;
        let is_member = self.callers.is_member(report.id.get(), &metadata, &extensions);
        let port = parse_address(&report.address)?.port();
        let from = extensions.get::<PeerConnection>().and_then(|connection| connection.address);
        let origin = from.map(|from| SocketAddr::new(from.ip().to_canonical(), port).to_string());
        let origin = origin.unwrap_or_else(|| report.address.clone());
        let (reply, local_report) = oneshot::channel();
        self.calls
            .try_send(Call { report, origin, reply })
            .map_err(|_| Status::unavailable("too many surveys"))?;
        let mut local_report = local_report.await.map_err(|_| Status::unavailable(self.refusal))?;
        // Only a member gets the checksum of an entry, because a short or guessable value can be
        // computed from that checksum.
        local_report.probe.take_if(|_| !is_member);
        let mut metadata = MetadataMap::new();
        let local_report = encode(local_report, &mut metadata);
        Ok(Response::from_parts(metadata, local_report, Extensions::new()))
    }
}

impl From<Result<Report, Status>> for Answer {
    fn from(exchanged: Result<Report, Status>) -> Self {
        match exchanged {
            Ok(report) => Self::Report(Box::new(report)),
            Err(status) if status.code() == Code::Unimplemented => {
                Self::Unreadable("the address is not a raft-node peer port".to_owned())
            }
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::OutOfRange) => {
                Self::Unreadable(status.message().to_owned())
            }
            Err(_) => Self::Silence,
        }
    }
}

/// Sends `local_report` with `metadata`, and returns the peer's report.
pub(crate) async fn exchange(
    channel: Channel,
    mut metadata: MetadataMap,
    local_report: Report,
) -> Result<Report, Status> {
    let mut client = SurveyClient::new(channel).max_decoding_message_size(BYTES_MAX);
    let local_report = encode(local_report, &mut metadata);
    let request = Request::from_parts(metadata, Extensions::new(), local_report);
    let (metadata, report, _) = client.exchange(request).await?.into_parts();
    decode(report, &metadata)
}

fn encode_entry(id: EntryId) -> wire::EntryId {
    wire::EntryId { term: id.term.0, index: id.index.0 }
}

fn decode_entry(id: wire::EntryId) -> EntryId {
    EntryId { term: Term(id.term), index: Index(id.index) }
}

fn encode_ancestry(report: &Report) -> wire::ReportAncestry {
    let force = |&Force { left, by, first, at_ms }| wire::ClusterForce {
        left,
        by: by.get(),
        first: Some(encode_entry(first)),
        at_ms,
    };
    let restore = |RestorePoint { hash, revision }| wire::RestorePoint { hash, revision };
    wire::ReportAncestry {
        forces: report.ancestry.forces.iter().map(force).collect(),
        restore: report.ancestry.restore.map(restore),
        names_backup: report.names_backup,
        revision: report.revision,
        voters: report.voters.iter().copied().map(NodeId::get).collect(),
        reached: report.reached.iter().copied().map(NodeId::get).collect(),
    }
}

fn decode_id(raw: u64) -> Result<NodeId, Status> {
    NodeId::new(raw).ok_or_else(|| Status::invalid_argument("the report has a member id of 0"))
}

fn decode_ids(raw: Vec<u64>) -> Result<BTreeSet<NodeId>, Status> {
    raw.into_iter().map(decode_id).collect()
}

fn decode_ancestry(ancestry: &wire::ReportAncestry) -> Result<Ancestry, Status> {
    if ancestry.forces.len() > Ancestry::FORCES_MAX {
        return Err(Status::invalid_argument("the report has too many forces"));
    }
    let force = |&wire::ClusterForce { left, by, first, at_ms }| {
        let first = first.map_or_default(decode_entry);
        Ok(Force { left, by: decode_id(by)?, first, at_ms })
    };
    let restore = |wire::RestorePoint { hash, revision }| RestorePoint { hash, revision };
    Ok(Ancestry {
        restore: ancestry.restore.map(restore),
        forces: ancestry.forces.iter().map(force).collect::<Result<_, Status>>()?,
    })
}

/// The message in the header `key`.
fn attachment<M: Message + Default>(metadata: &MetadataMap, key: &str) -> Result<M, Status> {
    let message = metadata.get_bin(key).and_then(|value| M::decode(value.to_bytes().ok()?).ok());
    message
        .ok_or_else(|| Status::invalid_argument(format!("the header {key} is missing or damaged")))
}

/// Reads an `ID=ADDRESS` from a report's list of addresses. `None` for a plain address.
fn overflowed_member(text: &str) -> Option<wire::Address> {
    let (id, address) = text.split_once('=')?;
    Some(wire::Address { id: id.parse().ok()?, address: address.to_owned() })
}

fn encode(report: Report, metadata: &mut MetadataMap) -> wire::DirectoryReport {
    let ancestry = encode_ancestry(&report).encode_to_vec();
    metadata.insert_bin(ANCESTRY, BinaryMetadataValue::from_bytes(&ancestry));
    let member = |(id, address): (NodeId, String)| wire::Address { id: id.get(), address };
    let mut details = wire::ReportDetails {
        targets: report.targets.into_iter().map(NodeId::get).collect(),
        founder: report.is_initial_member,
        has_leader: report.has_leader,
        starting: report.is_starting,
        members: report.members.into_iter().map(member).collect(),
    };
    let mut addresses = Vec::new();
    if details.encoded_len() > DETAILS_BYTES_MAX {
        let members = details.members.drain(..);
        addresses.extend(members.map(|wire::Address { id, address }| format!("{id}={address}")));
    }
    metadata.insert_bin(DETAILS, BinaryMetadataValue::from_bytes(&details.encode_to_vec()));
    let peer = |(id, directory): (&NodeId, &DirectoryId)| {
        let answers = report.answers.get(id);
        wire::KnownPeer {
            id: id.get(),
            directory: directory.0,
            acknowledged: report.acknowledged.get(id).copied().map(encode_entry),
            process: answers.map_or(0, |answers| answers.process),
            answers: answers.map_or(0, |answers| answers.count),
        }
    };
    wire::DirectoryReport {
        peers: report.directories.iter().map(peer).collect(),
        id: report.id.get(),
        address: report.address,
        cluster: report.cluster_id,
        family: report.family,
        directory: report.directory.0,
        process: report.process,
        origin_ms: report.founded_ms,
        superseded_by: report.superseded_by,
        rolled_back: report.is_rolled_back,
        unused: report.is_unused,
        leads: report.leads,
        last: Some(encode_entry(report.last)),
        committed: Some(encode_entry(report.committed)),
        probe: report.probe.map(|probe| encode_entry(probe.id)),
        probe_checksum: report.probe.map_or(0, |probe| probe.checksum),
        addresses,
        started: report.started.into_iter().map(NodeId::get).collect(),
        removed: report.removed.into_iter().map(NodeId::get).collect(),
    }
}

fn decode(report: wire::DirectoryReport, metadata: &MetadataMap) -> Result<Report, Status> {
    parse_address(&report.address)?;
    let details: wire::ReportDetails = attachment(metadata, DETAILS)?;
    let extension: wire::ReportAncestry = attachment(metadata, ANCESTRY)?;
    let overflowed = report.addresses.iter().filter_map(|text| overflowed_member(text));
    let members = details.members.into_iter().chain(overflowed);
    let members = members.map(|member| Ok((decode_id(member.id)?, member.address)));
    let members = members.collect::<Result<_, Status>>()?;
    let mut directories = BTreeMap::new();
    let mut acknowledged = BTreeMap::new();
    let mut answers = BTreeMap::new();
    for peer in report.peers {
        let id = decode_id(peer.id)?;
        directories.insert(id, DirectoryId(peer.directory));
        acknowledged.extend(peer.acknowledged.map(|held| (id, decode_entry(held))));
        if peer.answers > 0 {
            answers.insert(id, Answers { process: peer.process, count: peer.answers });
        }
    }
    Ok(Report {
        id: decode_id(report.id)?,
        address: report.address,
        cluster_id: report.cluster,
        targets: decode_ids(details.targets)?,
        family: report.family,
        is_initial_member: details.founder,
        ancestry: decode_ancestry(&extension)?,
        names_backup: extension.names_backup,
        revision: extension.revision,
        voters: decode_ids(extension.voters)?,
        reached: decode_ids(extension.reached)?,
        has_leader: details.has_leader,
        is_starting: details.starting,
        members,
        directory: DirectoryId(report.directory),
        process: report.process,
        founded_ms: report.origin_ms,
        superseded_by: report.superseded_by,
        is_rolled_back: report.rolled_back,
        is_unused: report.unused,
        leads: report.leads,
        last: report.last.map_or_default(decode_entry),
        committed: report.committed.map_or_default(decode_entry),
        probe: report
            .probe
            .map(|id| Probe { id: decode_entry(id), checksum: report.probe_checksum }),
        directories,
        started: decode_ids(report.started)?,
        removed: decode_ids(report.removed)?,
        acknowledged,
        answers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::MEMBERS_MAX;

    fn report() -> Report {
        let [one, two, three] = [1, 2, 3].map(|id| NodeId::new(id).expect("positive"));
        let entry = |index| EntryId { term: Term(2), index: Index(index) };
        Report {
            id: one,
            address: "node1:5001".to_owned(),
            cluster_id: 7,
            targets: [three].into(),
            family: Some(8),
            is_initial_member: false,
            ancestry: Ancestry {
                restore: Some(RestorePoint { hash: 21, revision: 22 }),
                forces: vec![
                    Force { left: 6, by: two, first: entry(3), at_ms: 23 },
                    Force { left: 9, by: one, first: entry(4), at_ms: 24 },
                ],
            },
            names_backup: true,
            revision: 25,
            voters: [one, two].into(),
            reached: [two].into(),
            has_leader: true,
            is_starting: true,
            members: [(two, "node2:5001".to_owned())].into(),
            directory: DirectoryId(10),
            process: 11,
            founded_ms: 12,
            superseded_by: Some(0),
            is_rolled_back: true,
            is_unused: true,
            leads: true,
            last: entry(15),
            committed: entry(14),
            probe: Some(Probe { id: entry(13), checksum: 16 }),
            directories: [(two, DirectoryId(17)), (three, DirectoryId(18))].into(),
            started: [two].into(),
            removed: [three].into(),
            acknowledged: [(two, entry(5))].into(),
            answers: [(two, Answers { process: 19, count: 20 })].into(),
        }
    }

    #[test]
    fn survey_report_is_unchanged_by_encoding_and_decoding() {
        let mut metadata = MetadataMap::new();
        let sent = encode(report(), &mut metadata);
        assert_eq!(decode(sent, &metadata).expect("valid"), report());
    }

    #[test]
    fn member_list_that_exceeds_the_header_arrives_whole() {
        for (host_bytes, fits_header) in [(100, true), (250, false)] {
            let member = |raw| (decode_id(raw).unwrap(), format!("{raw:a>host_bytes$}:5001"));
            let members: BTreeMap<_, _> = (1..=MEMBERS_MAX as u64).map(member).collect();
            let large = Report { members, ..report() };
            let mut metadata = MetadataMap::new();
            let sent = encode(large.clone(), &mut metadata);
            let details: wire::ReportDetails = attachment(&metadata, DETAILS).unwrap();
            assert_eq!(!details.members.is_empty(), fits_header);
            assert!(sent.encoded_len() < BYTES_MAX);
            assert_eq!(decode(sent, &metadata).expect("valid"), large);
        }
    }

    #[test]
    fn damaged_or_incomplete_report_is_unreadable() {
        type Damage = fn(&mut wire::DirectoryReport, &mut MetadataMap);
        fn garbage() -> BinaryMetadataValue {
            BinaryMetadataValue::from_bytes(&[0xff])
        }
        let damages: [Damage; 7] = [
            |_, metadata| drop(metadata.remove_bin(DETAILS)),
            |_, metadata| drop(metadata.remove_bin(ANCESTRY)),
            |_, metadata| drop(metadata.insert_bin(DETAILS, garbage())),
            |_, metadata| drop(metadata.insert_bin(ANCESTRY, garbage())),
            |sent, _| sent.removed.push(0),
            |sent, _| sent.peers[0].id = 0,
            |sent, _| sent.address = "no address".to_owned(),
        ];
        for (number, damage) in damages.into_iter().enumerate() {
            let mut metadata = MetadataMap::new();
            let mut sent = encode(report(), &mut metadata);
            damage(&mut sent, &mut metadata);
            assert!(matches!(decode(sent, &metadata).into(), Answer::Unreadable(_)), "{number}");
        }
    }
}
