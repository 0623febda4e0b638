//! Refuses the volume of another member. The peers would look for each member at an address where
//! another one answers, and elect no leader.

use crate::backup::data_dir::DataDir;
use crate::config::NodeConfig;
use crate::start::error::StartError;

use super::refusal;

/// The name and the peer address of a member.
pub(super) type Place<'a> = (&'a str, &'a str);

/// The one of the `others` that the `settings` describe in place of the `owner` of the data. A new
/// name or a stale address alone is no evidence: etcd accepts both.
fn decide<'a>(settings: Place, owner: Place, others: &[Place<'a>]) -> Option<Place<'a>> {
    let (name, address) = settings;
    let has_name = |other: &&Place| other.0 == name;
    if owner.1 == address || (owner.0 == name && !others.iter().any(|other| has_name(&other))) {
        return None;
    }
    let by_name = || others.iter().find(has_name).filter(|_| owner.0 != name);
    others.iter().find(|other| other.1 == address).or_else(by_name).copied()
}

/// Why the data of `owner` are not those of the member with these settings.
pub(super) fn fault(config: &NodeConfig, owner: Place, others: &[Place]) -> Option<String> {
    let other = decide((&config.node_name, config.peer_advertise.as_str()), owner, others)?;
    Some(format!(
        "the data belong to the member {:?} at {}, but the settings are those of {:?} at {}. \
         Mount each member's own volume",
        owner.0, owner.1, other.0, other.1
    ))
}

pub(super) fn check(config: &NodeConfig, etcd: &DataDir) -> Result<(), StartError> {
    let places = |is_own: bool| {
        let members = etcd.members().iter();
        let members = members.filter(move |member| (member.id == etcd.offer().member_id) == is_own);
        members.map(|member| (member.name.as_str(), member.address()))
    };
    let others: Vec<_> = places(false).collect();
    let found = places(true).find_map(|owner| fault(config, owner, &others));
    found.map_or(Ok(()), |why| Err(refusal(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_settings_of_another_member_are_refused() {
        let (named, unnamed) = ([("a", "a:1"), ("b", "b:1")], [("x", "a:1"), ("x", "b:1")]);
        for ([owner, other], settings, is_crossed) in [
            (named, ("a", "a:1"), false),
            (named, ("new", "a:1"), false),
            (named, ("b", "a:1"), false),
            (named, ("a", "b:1"), false),
            (named, ("new", "localhost:1"), false),
            (named, ("b", "b:1"), true),
            (named, ("b", "localhost:1"), true),
            (named, ("new", "b:1"), true),
            (unnamed, ("x", "localhost:1"), false),
            (unnamed, ("x", "b:1"), true),
        ] {
            assert_eq!(decide(settings, owner, &[other]).is_some(), is_crossed, "{settings:?}");
        }
    }
}
