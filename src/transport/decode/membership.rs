//! Decodes configurations of the cluster and requests to change them.

use std::collections::BTreeSet;

use super::{Error, bounded, node_id, request_id};
use crate::proto::raft as wire;
use crate::raft::types::{Attributes, Configuration, DirectoryId, NodeId};
use crate::raft::{
    ADDRESS_BYTES_MAX, ATTRIBUTE_BYTES_MAX, Change, MEMBERS_MAX, REMOVED_MAX, TargetRole,
};

/// Maximum number of members in one configuration: voters, outgoing voters and learners.
const LISTED_MAX: usize = 3 * MEMBERS_MAX;

/// Decodes a configuration.
pub(crate) fn config(frame: &wire::Configuration) -> Result<Configuration, Error> {
    let voters = node_ids("voters", &frame.voters)?;
    let outgoing = node_ids("outgoing voters", &frame.outgoing)?;
    let learners = node_ids("learners", &frame.learners)?;
    if voters.is_empty() {
        return Err(Error::Missing("voter"));
    }
    if let Some(both) = voters.intersection(&learners).next() {
        return Err(Error::OutOfBounds { what: "voter and learner", value: both.get() });
    }
    for (what, count) in [
        ("learners to promote", frame.promoting.len()),
        ("addresses", frame.addresses.len()),
        ("attributes", frame.attributes.len()),
        ("data directories", frame.directories.len()),
    ] {
        bounded(what, count, LISTED_MAX)?;
    }
    bounded("removed members", frame.removed.len(), REMOVED_MAX)?;
    let removed = frame.removed.iter().map(|id| node_id("removed member", *id));
    let promoting = frame.promoting.iter().map(|learner| {
        Ok((node_id("learner to promote", learner.id)?, NodeId::new(learner.replaces)))
    });
    let addresses = frame.addresses.iter().map(|member| {
        Ok((node_id("member's address", member.id)?, address(member.address.clone())?))
    });
    Ok(Configuration {
        voters,
        outgoing,
        learners,
        promoting: promoting.collect::<Result<_, Error>>()?,
        removed: removed.collect::<Result<_, Error>>()?,
        removed_upto: frame.removed_upto,
        addresses: addresses.collect::<Result<_, Error>>()?,
        attributes: frame.attributes.iter().map(attributes).collect::<Result<_, Error>>()?,
        directories: frame.directories.iter().map(directory).collect::<Result<_, Error>>()?,
        request: frame.request.map(|id| request_id(Some(id))).transpose()?,
    })
}

/// Decodes a change of the configuration.
pub(crate) fn change_in(frame: wire::Change) -> Result<Change, Error> {
    Ok(match frame.change.ok_or(Error::Missing("change"))? {
        wire::change::Change::Add(add) => {
            let replaces = NodeId::new(add.replaces);
            let role = if add.votes { TargetRole::Voter { replaces } } else { TargetRole::Learner };
            Change::Add { id: node_id("new member", add.id)?, address: address(add.address)?, role }
        }
        wire::change::Change::Promote(id) => Change::Promote(node_id("learner", id)?),
        wire::change::Change::Remove(id) => Change::Remove(node_id("member", id)?),
        wire::change::Change::UpdateAddress(to) => {
            Change::UpdateAddress { id: node_id("member", to.id)?, address: address(to.address)? }
        }
        wire::change::Change::Publish(frame) => {
            let (id, attributes) = attributes(&frame)?;
            Change::Publish { id, attributes }
        }
        wire::change::Change::Rejoin(renewed) => {
            let (id, directory) = directory(&renewed)?;
            Change::Rejoin { id, directory }
        }
    })
}

fn directory(frame: &wire::Directory) -> Result<(NodeId, DirectoryId), Error> {
    if frame.directory_id == 0 {
        return Err(Error::OutOfBounds { what: "data directory", value: 0 });
    }
    Ok((node_id("member with a new data directory", frame.id)?, DirectoryId(frame.directory_id)))
}

fn attributes(frame: &wire::Attributes) -> Result<(NodeId, Attributes), Error> {
    let id = node_id("publishing member", frame.id)?;
    for text in [&frame.name, &frame.client_address] {
        bounded("bytes of a name or address", text.len(), ATTRIBUTE_BYTES_MAX)?;
    }
    let (name, client_addr) = (frame.name.clone(), frame.client_address.clone());
    Ok((id, Attributes { name, client_addr }))
}

fn address(raw: String) -> Result<String, Error> {
    bounded("bytes of an address", raw.len(), ADDRESS_BYTES_MAX)?;
    if raw.is_empty() { Err(Error::Missing("address")) } else { Ok(raw) }
}

fn node_ids(what: &'static str, raw: &[u64]) -> Result<BTreeSet<NodeId>, Error> {
    bounded(what, raw.len(), MEMBERS_MAX)?;
    raw.iter().map(|id| node_id(what, *id)).collect()
}
