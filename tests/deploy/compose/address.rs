//! Tests moving a member to another address under load, with a compose override file.

use harness::compose::containers::Containers;
use harness::compose::traffic::Traffic;
use harness::eventually;
use raft_node::proto::etcdserverpb as pb;

/// Recreates a follower's container at an address that is not in the other members' variables.
pub async fn changed(containers: &mut Containers) {
    let lead = containers.begin_anew().await;
    let traffic = Traffic::start(containers).await;
    let mover = containers.others(lead.id)[0];
    let client = containers.client(lead.id);
    eventually("the new address to be known", async || {
        let peer_ur_ls = vec![format!("http://node{mover}.raft_peers:6001")];
        let request = pb::MemberUpdateRequest { id: mover, peer_ur_ls };
        let update = client.timely(client.members().member_update(request)).await;
        update.map_err(|status| status.to_string())
    })
    .await;
    containers.relocate(mover);
    let lead = containers.settled().await;
    containers.caught_up(mover, lead.id).await;
    for id in containers.others(mover) {
        containers.docker("restart", id);
        containers.settled().await;
    }
    traffic.acknowledged(100).await;
    traffic.judge(containers).await;
}
