"""gRPC's own `round_robin` without a retry policy, for walk_rotation.py. With TLS, its certificate
names its user."""

import os
import sys
import threading
import time
from pathlib import Path

import grpc
from aetcd import rpc

WORKERS = 4
CALL = {"timeout": 30, "metadata": [("hasleader", "true")]}
OPTIONS = [
    ("grpc.lb_policy_name", "round_robin"),
    ("grpc.ssl_target_name_override", "localhost"),
    # A member must be back in the rotation before it is ready.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
]


def watch_one_event(key, revision):
    create = rpc.WatchCreateRequest(key=key, start_revision=revision)
    watch = rpc.WatchStub(channel).Watch(iter([rpc.WatchRequest(create_request=create)]), **CALL)
    try:
        next(response for response in watch if response.events)
    except grpc.RpcError as error:
        # No stream outlives its member's process.
        if error.details() != "etcdserver: server stopped":
            raise
    watch.cancel()


def work(worker):
    key, kv = f"grpc/{worker}".encode(), rpc.KVStub(channel)
    range_stream = channel.unary_stream("/etcdserverpb.KV/RangeStream")
    while True:
        revision = kv.Put(rpc.PutRequest(key=key), **CALL).header.revision
        get = rpc.RangeRequest(key=key)
        assert kv.Range(get, **CALL).kvs[0].version == rounds[worker] + 1
        assert key in b"".join(range_stream(get.SerializeToString(), **CALL))
        watch_one_event(key, revision)
        rounds[worker] += 1
        time.sleep(0.01)


def fail(failure):
    print(" ".join(repr(failure.exc_value).split()), flush=True)
    os._exit(1)


target = "ipv4:" + ",".join(endpoint.split("//")[1] for endpoint in sys.argv[1:])
if "PASSWORD" in os.environ:
    files = [Path(name).read_bytes() for name in ("ca.pem", "root.key", "root.pem")]
    channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(*files), OPTIONS)
else:
    channel = grpc.insecure_channel(target, OPTIONS)
threading.excepthook = fail
rounds = [0] * WORKERS
for worker in range(WORKERS):
    threading.Thread(target=work, args=[worker], daemon=True).start()
for _ in sys.stdin:
    goals = [done + 2 for done in rounds]
    while any(done < goal for done, goal in zip(rounds, goals, strict=True)):
        time.sleep(0.001)
    print("ok", flush=True)
