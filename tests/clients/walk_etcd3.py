"""The calls of the Python client `etcd3`, and the death of the leader under them.

    walk_etcd3.py BINARY
"""

import io
import sys
import time

import etcd3
from etcd3.events import DeleteEvent, PutEvent

from cluster import MEMBERS, Cluster, eventually


def keys(client):
    assert client.get("a") == (None, None)
    client.put("a", "1")
    assert client.put("a", "2", prev_kv=True).prev_kv.value == b"1"
    value, metadata = client.get("a")
    assert (value, metadata.version) == (b"2", 2)
    assert not client.put_if_not_exists("a", "3") and client.put_if_not_exists("b", "1")
    assert client.replace("b", "1", "2") and not client.replace("b", "1", "3")
    ascending = [(metadata.key, value) for value, metadata in client.get_range("a", "c")]
    assert ascending == [(b"a", b"2"), (b"b", b"2")], ascending
    descending = client.get_all(sort_order="descend", sort_target="key")
    assert [metadata.key for _, metadata in descending] == [b"b", b"a"]
    is_, do = client.transactions, client.transactions
    succeeded, responses = client.transaction(
        compare=[is_.value("a") == "2", is_.version("b") > 1, is_.create("c") == 0],
        success=[do.put("c", "1"), do.get("a"), do.delete("b")],
        failure=[do.put("d", "1")],
    )
    assert succeeded and responses[1][0][0] == b"2", responses
    assert client.delete("c") and not client.delete("c")
    assert client.delete_prefix("a").deleted == 1


def watches(client):
    events, cancel = client.watch_prefix("w/")
    for count in range(3):
        client.put(f"w/{count}", str(count))
    client.delete("w/0")
    seen = [next(events) for _ in range(4)]
    cancel()
    assert [event.key for event in seen] == [b"w/0", b"w/1", b"w/2", b"w/0"], seen
    assert [type(event) for event in seen] == [PutEvent] * 3 + [DeleteEvent]


def leases(client):
    lease = client.lease(60)
    client.put("leased", "", lease=lease)
    assert lease.granted_ttl == 60 and 0 < lease.remaining_ttl <= 60
    assert lease.keys == [b"leased"]
    assert lease.refresh()[0].TTL == 60
    lease.revoke()
    assert client.get("leased") == (None, None)
    client.put("short", "", lease=client.lease(2))
    # The time that is left, not the event, ends it.
    eventually("a lease to expire", lambda: client.get("short") == (None, None))


def maintenance(cluster, client):
    names = {(member.name, len(list(member.client_urls))) for member in client.members}
    assert len(names) == len(MEMBERS), names
    status = client.status()
    assert status.leader.name == cluster.name(cluster.leader()) and status.raft_index > 0
    assert not list(client.list_alarms()) and list(client.create_alarm())
    assert list(client.disarm_alarm()) and not list(client.list_alarms())
    client.compact(client.put("last", "").header.revision)
    client.defragment()
    snapshot = io.BytesIO()
    client.snapshot(snapshot)
    assert len(snapshot.getvalue()) % 512 == 32, len(snapshot.getvalue())
    # etcd takes a few seconds to trust its connections.
    member = eventually("a new member", lambda: client.add_member(["http://127.0.0.1:9"]))
    assert len(list(client.members)) == len(MEMBERS) + 1
    member.remove()
    assert len(list(client.members)) == len(MEMBERS)


def failover(cluster, client):
    """A lock, a lease and a watch outlive the leader, and every write is seen once."""
    events, cancel = client.watch_prefix("f/")
    lock = client.lock("lock", ttl=60)
    assert lock.acquire(timeout=10)
    leader = cluster.leader()
    began = time.monotonic()
    for count in range(20):
        if count == 5:
            cluster.kill(leader)
        value = str(count)
        put = lambda: client.put(f"f/{count}", value)  # noqa: E731
        eventually(f"the write of {value}", put)
    print(f"    20 writes, the leader's death between them: {time.monotonic() - began:.2f} s")
    seen = []
    while not seen or seen[-1] != b"19":
        value = next(events).value
        # A write that was tried again may have happened twice.
        if not seen or seen[-1] != value:
            seen.append(value)
    cancel()
    assert seen == [str(count).encode() for count in range(20)], seen
    assert lock.is_acquired() and lock.refresh()[0].TTL == 60
    assert lock.release()
    cluster.start(leader)


with Cluster(sys.argv[1]) as cluster:
    port = cluster.ports[cluster.follower()]
    client = etcd3.client(host="127.0.0.1", port=port, timeout=10)
    keys(client)
    watches(client)
    leases(client)
    maintenance(cluster, client)
    failover(cluster, client)
