//! The test script commands that change the cluster's membership.

use goldenscript::ArgumentConsumer;

use crate::raft::testing::durable::Durable;

use super::super::super::{Change, Configuration, DirectoryId, Role, TargetRole, Term};
use super::super::member::Member;
use super::super::{config, id, show};
use super::{Outcome, Script, list};

impl Script {
    /// Runs a membership command:
    ///
    /// - `join 4 …` starts new members with empty disks.
    /// - `members [1]` prints the membership as each member sees it.
    /// - `change 1 [add=4] [learner=5] [replace=6:2] [promote=5] [remove=1] [move=3] [rejoin=3:1]`
    ///   submits the changes to member 1, as one request.
    /// - `lose 3 1` crashes member 3, and gives it an empty disk with the number 1.
    /// - `return 3 2` starts member 3 with its new disk, in term 2.
    /// - `reached 1 3=moved3:5001` reports that member 1 has connected to 3 at that address.
    pub(super) fn membership(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Outcome {
        match name {
            "join" => {
                while let Some(raw) = args.next_pos() {
                    let config = config(raw.parse()?, 7);
                    self.roles.insert(config.id, Role::Follower);
                    self.members.push(Member::new(config, Durable::new(Configuration::default())));
                }
            }
            "reached" => {
                let at = self.member(args)?;
                while let Some((peer, address)) = args.next_key() {
                    let (peer, address) = (id(peer.parse()?), address.to_owned());
                    self.act(at, |node| node.peer_reached(peer, Some(address)));
                }
            }
            "lose" => {
                let at = self.member(args)?;
                let disk = args.next_pos().ok_or("missing disk")?.parse()?;
                self.members[at].lose_disk(DirectoryId::new(1, disk));
                self.checker.crashed(self.members[at].config.id, &self.members[at].durable);
            }
            "return" => {
                let at = self.member(args)?;
                let term = Term(args.next_pos().ok_or("missing term")?.parse()?);
                self.members[at].rejoined_in = Some(term);
                self.members[at].start();
            }
            "change" => {
                let at = self.member(args)?;
                let mut changes = Vec::new();
                while let Some((what, raw)) = args.next_key() {
                    changes.push(change(what, raw)?);
                }
                let request = self.next_request(at);
                self.act(at, |node| node.change_membership(request, changes));
            }
            _ => {
                let selected = args.next_pos().map(str::parse).transpose()?.map(id);
                for at in 0..self.members.len() {
                    let member = &self.members[at];
                    if selected.is_none_or(|selected| selected == member.config.id)
                        && let Some(node) = &member.node
                    {
                        let gone = if node.is_removed() { "; it was removed" } else { "" };
                        let text = show::configuration(node.membership());
                        self.say(at, &format!("{text}{gone}"));
                    }
                }
            }
        }
        Ok(())
    }
}

fn change(what: &str, raw: &str) -> Result<Change, Box<dyn std::error::Error>> {
    let (raw, other) = raw.split_once(':').unwrap_or((raw, ""));
    let member = id(raw.parse()?);
    let address = format!("host{raw}:5001");
    Ok(match what {
        "add" => Change::Add { id: member, address, role: TargetRole::Voter { replaces: None } },
        "learner" => Change::Add { id: member, address, role: TargetRole::Learner },
        "replace" => {
            let replaces = list(other)?.first().copied();
            Change::Add { id: member, address, role: TargetRole::Voter { replaces } }
        }
        "promote" => Change::Promote(member),
        "remove" => Change::Remove(member),
        "rejoin" => Change::Rejoin { id: member, directory: DirectoryId::new(0, other.parse()?) },
        "move" => Change::UpdateAddress { id: member, address: format!("moved{raw}:5001") },
        other => return Err(format!("unknown change {other}").into()),
    })
}
