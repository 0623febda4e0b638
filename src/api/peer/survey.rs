//! `raft.v1.Survey`: members exchange reports of their data directories (`node::survey`).

use std::collections::BTreeMap;

use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::net::address::HostPort;
use crate::node::survey::{Answers, Probe, Report};
use crate::proto::raft as wire;
use crate::proto::raft::survey_client::SurveyClient;
use crate::proto::raft::survey_server::{Survey, SurveyServer};
use crate::raft::{DirectoryId, EntryId, Index, NodeId, Term};

use super::membership::{check_caller, parse_address};

/// The maximum report size: more than twice what the largest cluster needs.
const BYTES_MAX: usize = 64 << 10;
/// Maximum addresses in a report. They may be written to the disk, and dialled.
const ADDRESSES_MAX: usize = 128;

/// The metadata with a [`wire::ReportDetails`].
const DETAILS: &str = "details-bin";
/// In base64 it has to fit into the headers. A larger one goes without its members.
const DETAILS_BYTES_MAX: usize = 8 << 10;

/// The outcome of a survey of one address.
pub(crate) enum Answer {
    Report(Box<Report>),
    /// The process there is of release 0.1.0.
    Unsupported,
    Silence,
}

/// A caller's report, and the channel for this member's reply.
pub(crate) type Call = (Report, oneshot::Sender<Report>);

/// The implementation of the service.
pub(crate) struct SurveyService(mpsc::Sender<Call>);

impl SurveyService {
    /// The service, which passes its calls to `calls`.
    pub(crate) fn server(calls: mpsc::Sender<Call>) -> SurveyServer<Self> {
        SurveyServer::new(Self(calls)).max_decoding_message_size(BYTES_MAX)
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
        let (reply, own) = oneshot::channel();
        self.0.try_send((report, reply)).map_err(|_| Status::unavailable("too many surveys"))?;
        let own = own.await.map_err(|_| Status::unavailable("stopping"))?;
        let mut metadata = MetadataMap::new();
        let own = encode(own, &mut metadata);
        Ok(Response::from_parts(metadata, own, Extensions::new()))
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

/// Sends `own` with `metadata`, and returns the report of the other side.
pub(crate) async fn exchange(
    channel: Channel,
    mut metadata: MetadataMap,
    own: Report,
) -> Result<Report, Status> {
    let mut client = SurveyClient::new(channel).max_decoding_message_size(BYTES_MAX);
    let own = encode(own, &mut metadata);
    let request = Request::from_parts(metadata, Extensions::new(), own);
    let (metadata, report, _) = client.exchange(request).await?.into_parts();
    decode(report, &metadata)
}

fn encode(report: Report, metadata: &mut MetadataMap) -> wire::DirectoryReport {
    let entry = |id: EntryId| wire::EntryId { term: id.term.0, index: id.index.0 };
    let member = |(id, address): (NodeId, String)| wire::Address { id: id.get(), address };
    let mut details = wire::ReportDetails {
        targets: report.targets.into_iter().map(NodeId::get).collect(),
        founder: report.is_founder,
        forced_at: report.forced_at.map(entry),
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
            acknowledged: report.acknowledged.get(id).copied().map(entry),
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
        left: report.left,
        directory: report.directory.0,
        process: report.process,
        origin_ms: report.founded_ms,
        superseded_by: report.superseded_by,
        rolled_back: report.is_rolled_back,
        unused: report.is_unused,
        leads: report.leads,
        last: Some(entry(report.last)),
        committed: Some(entry(report.committed)),
        probe: report.probe.map(|probe| entry(probe.id)),
        probe_checksum: report.probe.map_or(0, |probe| probe.checksum),
        addresses: report.addresses.into_iter().collect(),
        started: report.started.into_iter().map(NodeId::get).collect(),
        removed: report.removed.into_iter().map(NodeId::get).collect(),
    }
}

fn decode(report: wire::DirectoryReport, metadata: &MetadataMap) -> Result<Report, Status> {
    let entry = |id: wire::EntryId| EntryId { term: Term(id.term), index: Index(id.index) };
    let ids = |ids: Vec<u64>| ids.into_iter().filter_map(NodeId::new).collect();
    let is_address = |address: &String| address.parse::<HostPort>().is_ok();
    parse_address(&report.address)?;
    let details = metadata.get_bin(DETAILS).and_then(|value| value.to_bytes().ok());
    let details = details.and_then(|bytes| wire::ReportDetails::decode(bytes).ok());
    let has_leader = details.as_ref().map(|details| details.has_leader);
    // In earlier releases only founders have a family.
    let founder = report.family.is_some();
    let details = details.unwrap_or(wire::ReportDetails { founder, ..Default::default() });
    let members = details.members.into_iter().filter(|member| is_address(&member.address));
    let members = members.filter_map(|member| Some((NodeId::new(member.id)?, member.address)));
    let (mut directories, mut acknowledged, mut answers) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for peer in report.peers {
        let Some(id) = NodeId::new(peer.id) else { continue };
        directories.insert(id, DirectoryId(peer.directory));
        acknowledged.extend(peer.acknowledged.map(|held| (id, entry(held))));
        if peer.answers > 0 {
            answers.insert(id, Answers { process: peer.process, count: peer.answers });
        }
    }
    Ok(Report {
        id: NodeId::new(report.id).ok_or_else(|| Status::invalid_argument("id is 0"))?,
        address: report.address,
        cluster_id: report.cluster,
        targets: ids(details.targets),
        family: report.family,
        is_founder: details.founder,
        forced_at: details.forced_at.map(entry),
        has_leader,
        is_starting: details.starting,
        members: members.take(ADDRESSES_MAX).collect(),
        left: report.left,
        directory: DirectoryId(report.directory),
        process: report.process,
        founded_ms: report.origin_ms,
        superseded_by: report.superseded_by,
        is_rolled_back: report.rolled_back,
        is_unused: report.unused,
        leads: report.leads,
        last: report.last.map(entry).unwrap_or_default(),
        committed: report.committed.map(entry).unwrap_or_default(),
        probe: report.probe.map(|id| Probe { id: entry(id), checksum: report.probe_checksum }),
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
            is_founder: false,
            forced_at: Some(entry(4)),
            has_leader: Some(true),
            is_starting: true,
            members: [(two, "node2:5001".to_owned())].into(),
            left: vec![9],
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
    fn report_round_trips() {
        let mut metadata = MetadataMap::new();
        let sent = encode(report(), &mut metadata);
        assert_eq!(decode(sent, &metadata).expect("valid"), report());
    }

    #[test]
    fn report_of_earlier_release_has_no_details() {
        let sent = encode(report(), &mut MetadataMap::new());
        let read = decode(sent, &MetadataMap::new()).expect("valid");
        assert_eq!((read.has_leader, read.is_founder, read.is_starting), (None, true, false));
        assert!(read.targets.is_empty() && read.members.is_empty());
    }

    #[test]
    fn malformed_addresses_do_not_pass() {
        let (mut own, mut metadata) = (report(), MetadataMap::new());
        let malformed = "node3:5001\nemptied".to_owned();
        own.addresses.insert(malformed.clone());
        own.members.insert(own.id, malformed);
        let mut sent = encode(own, &mut metadata);
        assert_eq!(decode(sent.clone(), &metadata).expect("valid"), report());
        sent.address = "no address".to_owned();
        decode(sent, &metadata).expect_err("it names no sender");
    }
}
