# shellcheck shell=sh
# Writes the id of this pod's member to /data/member.env, once for each pod. An id is never reused,
# so a pod that returns after a scale-down cannot have its ordinal as its id again.

ordinal=${POD##*-}
RAFT_NODE_ID=0
# shellcheck source=/dev/null
[ ! -f /data/member.env ] || . /data/member.env

# record ID [INITIAL MEMBERS]
record() {
    printf 'export RAFT_NODE_ID=%s RAFT_PEERS=%s\n' "$1" "${2:-}" >/data/member.env.new
    sync /data/member.env.new
    mv /data/member.env.new /data/member.env
    sync /data
    echo "this pod is member $1"
}

# The data of a removed member is of no use to its successor. The last such directory is kept.
retire() {
    if [ -d /data/member ]; then
        rm -rf /data/removed
        mv /data/member /data/removed
        echo "member $RAFT_NODE_ID was removed; its data is now in /data/removed"
    fi
    rm -f /data/member.env
    RAFT_NODE_ID=0
}

while :; do
    if listed=$(members); then
        id=$(echo "$listed" | sed -n "s/ $ordinal\$//p")
        if [ -n "$id" ]; then
            # Ids count up, so a lower one comes from a list that is out of date.
            if [ $((0x$id)) -gt "$RAFT_NODE_ID" ]; then
                retire
                record $((0x$id))
            fi
            break
        fi
        # The leader refuses an address that is a member's, whatever the list said.
        if etcdctl member add "$POD" --peer-urls="$PEER_SCHEME://$POD.$DOMAIN:5001" >/dev/null; then
            retire
            continue
        fi
    elif [ "$RAFT_NODE_ID" -gt 0 ]; then
        echo "no member is ready; this pod remains member $RAFT_NODE_ID"
        break
    elif [ "$ordinal" -le "$INITIAL_REPLICAS" ]; then
        # The member itself finds out whether the cluster is new or only out of reach.
        record "$ordinal" "$(seq "$INITIAL_REPLICAS" | sed "s/.*/&=$NAME-&.$DOMAIN:5001/" |
            paste -sd,)"
        break
    fi
    echo "waiting for the cluster to add this pod"
    sleep 2
done
