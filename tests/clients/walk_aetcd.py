"""The calls of the Python client `aetcd`, and the death of the leader under them.

    walk_aetcd.py BINARY
"""

import asyncio
import io
import sys

import aetcd

from cluster import MEMBERS, PATIENCE_S, Cluster


async def keys(client):
    assert await client.get(b"a") is None
    await client.put(b"a", b"1")
    assert (await client.put(b"a", b"2", prev_kv=True)).prev_kv.value == b"1"
    got = await client.get(b"a")
    assert (got.value, got.version) == (b"2", 2)
    assert await client.replace(b"a", b"2", b"3") and not await client.replace(b"a", b"2", b"4")
    await client.put(b"b", b"1")
    assert [kv.key for kv in await client.get_prefix(b"a")] == [b"a"]
    assert [kv.key for kv in await client.get_range(b"a", b"c")] == [b"a", b"b"]
    is_, do = client.transactions, client.transactions
    succeeded, responses = await client.transaction(
        compare=[is_.value(b"a") == b"0", is_.version(b"a") > 0],
        success=[do.put(b"c", b"1")],
        failure=[do.get(b"a"), do.delete(b"b"), do.put(b"d", b"1")],
    )
    assert not succeeded and responses[0][0][0] == b"3", responses
    assert (await client.delete(b"d", prev_kv=True)).prev_kv.value == b"1"
    assert (await client.delete_prefix(b"a")).deleted == 1


async def watches(client):
    events = await client.watch_prefix(b"w/", prev_kv=True)
    await client.put(b"w/1", b"1")
    await client.put(b"w/1", b"2")
    await client.delete(b"w/1")
    seen = []
    async for event in events:
        seen.append((event.kind, event.kv.value, event.prev_kv and event.prev_kv.value))
        if len(seen) == 3:
            break
    await events.cancel()
    assert [event[0] for event in seen] == ["PUT", "PUT", "DELETE"], seen
    assert [event[2] or b"" for event in seen] == [b"", b"1", b"2"], seen


async def leases(client):
    lease = await client.lease(60)
    await client.put(b"leased", b"", lease=lease)
    assert await lease.granted_ttl() == 60 and 0 < await lease.remaining_ttl() <= 60
    assert list(await lease.keys()) == [b"leased"]
    assert (await lease.refresh()).TTL == 60
    await lease.revoke()
    assert await client.get(b"leased") is None


async def locks(client, other):
    async with client.lock(b"lock", ttl=60) as lock:
        assert await lock.is_acquired()
        waiting = other.lock(b"lock", ttl=60)
        assert not await waiting.acquire(timeout=1)
        taken = asyncio.create_task(waiting.acquire(timeout=PATIENCE_S))
    assert await taken, "a lock that is released goes to the one that waits"
    assert await waiting.release()


async def maintenance(cluster, client):
    members = [member async for member in client.members()]
    assert len(members) == len(MEMBERS), members
    status = await client.status()
    assert status.leader.name == cluster.name(cluster.leader()) and status.raft_index > 0
    put = await client.put(b"last", b"")
    await client.compact(put.header.revision)
    await client.defragment()
    snapshot = io.BytesIO()
    await client.snapshot(snapshot)
    assert len(snapshot.getvalue()) % 512 == 32, len(snapshot.getvalue())


async def surely(what, call):
    """Calls until it is acknowledged."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + PATIENCE_S
    while True:
        try:
            return await call()
        except aetcd.exceptions.ClientError:
            assert loop.time() < deadline, f"{PATIENCE_S} s without {what}"
            await asyncio.sleep(0.02)


async def failover(cluster, client):
    """A lease and a watch outlive the leader, and every write is seen once."""
    events = await client.watch_prefix(b"f/")
    lease = await client.lease(60)
    await client.put(b"held", b"", lease=lease)
    leader = cluster.leader()
    values = [str(count).encode() for count in range(20)]
    for count, value in enumerate(values):
        if count == 5:
            cluster.kill(leader)
        await surely(f"the write of {value}", lambda: client.put(b"f/" + value, value))
    seen = []
    async for event in events:
        # A write that was tried again may have happened twice.
        if event.kv.value not in seen[-1:]:
            seen.append(event.kv.value)
        if seen[-1] == values[-1]:
            break
    await events.cancel()
    assert seen == values, seen
    assert (await lease.refresh()).TTL == 60
    assert await client.get(b"held") is not None


async def walk(cluster):
    ports = [cluster.ports[member] for member in MEMBERS if member != cluster.leader()]
    async with aetcd.Client(port=ports[0], timeout=10) as client:
        async with aetcd.Client(port=ports[1], timeout=10) as other:
            await keys(client)
            await watches(client)
            await leases(client)
            await locks(client, other)
            await maintenance(cluster, client)
            await failover(cluster, client)


with Cluster(sys.argv[1]) as cluster:
    asyncio.run(walk(cluster))
