//! `raft.v1.Survey`: members exchange reports of their data directories (`node::survey`).

use std::collections::BTreeMap;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::net::address::HostPort;
use crate::node::survey::{Ancestry, Answers, Force, Probe, Report, RestorePoint, legacy};
use crate::proto::raft as wire;
use crate::proto::raft::survey_client::SurveyClient;
use crate::proto::raft::survey_server::{Survey, SurveyServer};
use crate::raft::{DirectoryId, EntryId, Index, NodeId, Term};

use super::membership::{check_caller, parse_address};

/// The maximum report size: more than twice what the largest cluster needs.
const BYTES_MAX: usize = 64 << 10;
/// Maximum addresses accepted from a report, since each may be stored on disk and dialled.
const ADDRESSES_MAX: usize = 128;

/// The metadata key for a [`wire::ReportDetails`].
const DETAILS: &str = "details-bin";
/// Maximum encoded size of a survey report's `ReportDetails`, which must fit into a header as
/// base64. Above this size, the member list is left out.
const DETAILS_BYTES_MAX: usize = 8 << 10;

/// The metadata key for a [`wire::ReportAncestry`].
const ANCESTRY: &str = "ancestry-bin";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Request,
    Response,
}

/// The outcome of asking one peer address for the report on its data directory.
pub(crate) enum Answer {
    Report(Box<Report>),
    /// The peer runs release 0.1.0, which has no survey service.
    Unsupported,
    Silence,
}

/// A caller's report, and the channel for this member's reply.
pub(crate) type Call = (Report, oneshot::Sender<Report>);

/// Implements `raft.v1.Survey`.
pub(crate) struct SurveyService {
    calls: mpsc::Sender<Call>,
    /// The error message for the caller if this member drops the call without replying.
    refusal: &'static str,
}

impl SurveyService {
    /// Creates the gRPC server, which sends each incoming report to the channel `calls`.
    pub(crate) fn server(calls: mpsc::Sender<Call>, refusal: &'static str) -> SurveyServer<Self> {
        SurveyServer::new(Self { calls, refusal }).max_decoding_message_size(BYTES_MAX)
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
        let (reply, local_report) = oneshot::channel();
        self.calls
            .try_send((report, reply))
            .map_err(|_| Status::unavailable("too many surveys"))?;
        let local_report = local_report.await.map_err(|_| Status::unavailable(self.refusal))?;
        let mut metadata = MetadataMap::new();
        let local_report = encode(local_report, Direction::Response, &mut metadata);
        Ok(Response::from_parts(metadata, local_report, Extensions::new()))
    }
}

impl From<Result<Report, Status>> for Answer {
    fn from(exchanged: Result<Report, Status>) -> Self {
        match exchanged {
            Ok(report) => Self::Report(Box::new(report)),
            Err(status) if status.code() == Code::Unimplemented => Self::Unsupported,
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
    let local_report = encode(local_report, Direction::Request, &mut metadata);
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

fn decode_ancestry(ancestry: &wire::ReportAncestry) -> Ancestry {
    let force = |&wire::ClusterForce { left, by, first, at_ms }| {
        let first = first.map(decode_entry).unwrap_or_default();
        Some(Force { left, by: NodeId::new(by)?, first, at_ms })
    };
    let restore = |wire::RestorePoint { hash, revision }| RestorePoint { hash, revision };
    let forgotten = ancestry.forces.len().saturating_sub(Ancestry::FORCES_MAX);
    Ancestry {
        restore: ancestry.restore.map(restore),
        forces: ancestry.forces[forgotten..].iter().filter_map(force).collect(),
    }
}

fn attachment<M: Message + Default>(metadata: &MetadataMap, key: &str) -> Option<M> {
    M::decode(metadata.get_bin(key)?.to_bytes().ok()?).ok()
}

fn encode(
    report: Report,
    direction: Direction,
    metadata: &mut MetadataMap,
) -> wire::DirectoryReport {
    let ancestry = encode_ancestry(&report).encode_to_vec();
    metadata.insert_bin(ANCESTRY, BinaryMetadataValue::from_bytes(&ancestry));
    let mut forces = report.ancestry.forces;
    forces.retain(|force| {
        direction == Direction::Response || legacy::is_shown_in_request(force, report.id)
    });
    let member = |(id, address): (NodeId, String)| wire::Address { id: id.get(), address };
    let mut details = wire::ReportDetails {
        targets: report.targets.into_iter().map(NodeId::get).collect(),
        founder: report.is_initial_member,
        forced_at: forces.last().map(|force| encode_entry(force.first)),
        has_leader: report.has_leader == Some(true),
        starting: report.is_starting,
        members: report.members.into_iter().map(member).collect(),
    };
    if details.encoded_len() > DETAILS_BYTES_MAX {
        details.members.clear();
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
        left: forces.iter().map(|force| force.left).collect(),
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
        addresses: report.addresses.into_iter().collect(),
        started: report.started.into_iter().map(NodeId::get).collect(),
        removed: report.removed.into_iter().map(NodeId::get).collect(),
    }
}

fn decode(report: wire::DirectoryReport, metadata: &MetadataMap) -> Result<Report, Status> {
    let ids = |ids: Vec<u64>| ids.into_iter().filter_map(NodeId::new).collect();
    let is_address = |address: &String| address.parse::<HostPort>().is_ok();
    parse_address(&report.address)?;
    let details: Option<wire::ReportDetails> = attachment(metadata, DETAILS);
    let has_leader = details.as_ref().map(|details| details.has_leader);
    let id = NodeId::new(report.id).ok_or_else(|| Status::invalid_argument("id is 0"))?;
    let details = details.unwrap_or(wire::ReportDetails {
        founder: legacy::is_initial_member(report.family),
        ..Default::default()
    });
    let extension: Option<wire::ReportAncestry> = attachment(metadata, ANCESTRY);
    let first = details.forced_at.map(decode_entry).unwrap_or_default();
    let ancestry = match &extension {
        Some(extension) => decode_ancestry(extension),
        None => Ancestry { restore: None, forces: legacy::forces(id, &report.left, first) },
    };
    let extension = extension.unwrap_or_default();
    let members = details.members.into_iter().filter(|member| is_address(&member.address));
    let members = members.filter_map(|member| Some((NodeId::new(member.id)?, member.address)));
    let mut directories = BTreeMap::new();
    let mut acknowledged = BTreeMap::new();
    let mut answers = BTreeMap::new();
    for peer in report.peers {
        let Some(id) = NodeId::new(peer.id) else { continue };
        directories.insert(id, DirectoryId(peer.directory));
        acknowledged.extend(peer.acknowledged.map(|held| (id, decode_entry(held))));
        if peer.answers > 0 {
            answers.insert(id, Answers { process: peer.process, count: peer.answers });
        }
    }
    Ok(Report {
        id,
        address: report.address,
        cluster_id: report.cluster,
        targets: ids(details.targets),
        family: report.family,
        is_initial_member: details.founder,
        ancestry,
        names_backup: extension.names_backup,
        revision: extension.revision,
        voters: ids(extension.voters),
        reached: ids(extension.reached),
        has_leader,
        is_starting: details.starting,
        members: members.take(ADDRESSES_MAX).collect(),
        directory: DirectoryId(report.directory),
        process: report.process,
        founded_ms: report.origin_ms,
        superseded_by: report.superseded_by,
        is_rolled_back: report.rolled_back,
        is_unused: report.unused,
        leads: report.leads,
        last: report.last.map(decode_entry).unwrap_or_default(),
        committed: report.committed.map(decode_entry).unwrap_or_default(),
        probe: report
            .probe
            .map(|id| Probe { id: decode_entry(id), checksum: report.probe_checksum }),
        addresses: report.addresses.into_iter().filter(is_address).take(ADDRESSES_MAX).collect(),
        directories,
        started: ids(report.started),
        removed: ids(report.removed),
        acknowledged,
        answers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
            has_leader: Some(true),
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
            addresses: ["node2:5001".to_owned()].into(),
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
        let sent = encode(report(), Direction::Request, &mut metadata);
        assert_eq!(decode(sent, &metadata).expect("valid"), report());
    }

    #[test]
    fn survey_report_from_an_older_release_gets_defaults_for_missing_fields() {
        let sent = encode(report(), Direction::Request, &mut MetadataMap::new());
        let read = decode(sent, &MetadataMap::new()).expect("valid");
        assert_eq!(
            (read.has_leader, read.is_initial_member, read.is_starting),
            (None, true, false)
        );
        assert!(read.targets.is_empty() && read.members.is_empty());
    }

    #[test]
    fn old_format_survey_request_lists_only_clusters_forced_by_its_sender() {
        for (direction, expected) in
            [(Direction::Request, &[9][..]), (Direction::Response, &[6, 9])]
        {
            let sent = encode(report(), direction, &mut MetadataMap::new());
            let forces = decode(sent, &MetadataMap::new()).expect("valid").ancestry.forces;
            assert_eq!(forces.iter().map(|force| force.left).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn malformed_member_addresses_are_dropped_from_a_received_survey_report() {
        let (mut local_report, mut metadata) = (report(), MetadataMap::new());
        let malformed = "node3:5001\nemptied".to_owned();
        local_report.addresses.insert(malformed.clone());
        local_report.members.insert(local_report.id, malformed);
        let mut sent = encode(local_report, Direction::Request, &mut metadata);
        assert_eq!(decode(sent.clone(), &metadata).expect("valid"), report());
        sent.address = "no address".to_owned();
        decode(sent, &metadata).expect_err("the sender's address is malformed");
    }
}
