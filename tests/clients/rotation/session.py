"""A client with one endpoint and two long streams, for walk_rotation.py. It never reopens its
stream of keep-alives, and reopens its watch only when the member has stopped forwarding. The line
`served by ID` waits until that member answers both streams."""

import os
import queue
import sys
from pathlib import Path

import grpc
from aetcd import rpc

KEY = b"session"
TTL_S = 60


class Stream:
    def __init__(self, method):
        self.requests = queue.SimpleQueue()
        self.responses = method(iter(self.requests.get, None))

    def ask(self, request):
        self.requests.put(request)
        return next(self.responses)


class Session:
    def __init__(self, channel):
        self.channel = channel
        leases = rpc.LeaseStub(channel)
        self.lease = leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=TTL_S)).ID
        self.keep_alives = Stream(leases.LeaseKeepAlive)
        self.version, self.revision = 0, 0
        self.open_watch()

    def open_watch(self):
        self.watch = Stream(rpc.WatchStub(self.channel).Watch)
        create = rpc.WatchCreateRequest(key=KEY, start_revision=self.revision + 1)
        assert self.watch.ask(rpc.WatchRequest(create_request=create)).created

    def next_change(self):
        try:
            return next(self.watch.responses)
        except grpc.RpcError as error:
            if "stopped forwarding" not in error.details():
                raise
        self.open_watch()
        return next(self.watch.responses)

    def round(self):
        """Returns the members that have answered the two streams."""
        renewal = self.keep_alives.ask(rpc.LeaseKeepAliveRequest(ID=self.lease))
        assert renewal.TTL == TTL_S
        rpc.KVStub(self.channel).Put(rpc.PutRequest(key=KEY, lease=self.lease))
        change = self.next_change()
        self.version += 1
        assert [event.kv.version for event in change.events] == [self.version]
        self.revision = change.events[0].kv.mod_revision
        return {renewal.header.member_id, change.header.member_id}


def connect(target):
    if "PASSWORD" not in os.environ:
        return grpc.insecure_channel(target)
    files = [Path(name).read_bytes() for name in ("ca.pem", "root.key", "root.pem")]
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(*files))


try:
    session = Session(connect(sys.argv[1].split("//")[1]))
    for line in sys.stdin:
        members = session.round()
        while line.startswith("served by") and members != {int(line.split()[-1])}:
            members = session.round()
        print("ok", flush=True)
except (grpc.RpcError, AssertionError) as error:
    print(" ".join(repr(error).split()), flush=True)
    os._exit(1)
