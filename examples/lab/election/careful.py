"""An order service on etcd's JSON gateway that survives every fault of the lab.

    raft-drill lab run --strict --instances 2 \\
        --write 'http://127.0.0.1:800$LAB_INSTANCE/orders/$LAB_NUMBER' \\
        --read 'http://127.0.0.1:800$LAB_INSTANCE/orders' \\
        --leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- python3 careful.py

The service listens on the port of its argument (8000) plus LAB_INSTANCE. /leader says whether this
instance leads, and /ready whether it reaches the cluster. The lab may have --tls and --login.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import ssl
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


KEY = encoded("scheduler/leader")
ORDERS = {"key": encoded("orders/"), "range_end": encoded("orders0")}
TTL_S = 6
DEADLINE_S = 1
INTERVAL_S = 0.5


class Cluster:
    """Calls one member, and the next member after any failure."""

    def __init__(self) -> None:
        self.members = os.environ["ETCD_ENDPOINTS"].split(",")
        self.turn = 0
        self.token = ""

    def call(self, path: str, request: dict[str, Any]) -> Any:
        turn = self.turn
        member = self.members[turn % len(self.members)]
        try:
            if "ETCDCTL_USER" in os.environ and not self.token:
                name, password = os.environ["ETCDCTL_USER"], os.environ["ETCDCTL_PASSWORD"]
                login = {"name": name, "password": password}
                self.token = self.post(member, "auth/authenticate", login)["token"]
            return self.post(member, path, request)
        except (OSError, ValueError, http.client.HTTPException) as error:
            # Several threads may fail at the same member, and must not skip the next member.
            self.turn = max(self.turn, turn + 1)
            self.token = ""
            raise ConnectionError(f"{path}: {error}") from error

    def post(self, member: str, path: str, request: dict[str, Any]) -> Any:
        link = http.client.HTTPConnection(member, timeout=DEADLINE_S)
        if ca := os.environ.get("ETCDCTL_CACERT"):
            trust = ssl.create_default_context(cafile=ca)
            link = http.client.HTTPSConnection(member, timeout=DEADLINE_S, context=trust)
        try:
            headers = {"Authorization": self.token} if self.token else {}
            link.request("POST", f"/v3/{path}", json.dumps(request), headers)
            response = link.getresponse()
            answer = json.load(response)
        finally:
            link.close()
        if response.status != 200 or "error" in answer:
            raise OSError(answer)
        return answer.get("result", answer)


class Service:
    def __init__(self) -> None:
        self.cluster = Cluster()
        self.lease = ""
        # Both are deadlines and no flags, so they also pass while the instance is cut off or frozen.
        self.leads_until = self.ready_until = 0.0

    def campaign(self) -> None:
        # The cluster starts the lease's time later than this instance does.
        expiry = time.monotonic() + TTL_S
        if not self.lease or "TTL" not in self.cluster.call("lease/keepalive", {"ID": self.lease}):
            self.leads_until = 0
            self.lease = self.cluster.call("lease/grant", {"TTL": TTL_S})["ID"]
        # Only the key's lease shows the winner, because the reply to an earlier claim may be lost.
        claim = {
            "compare": [{"key": KEY, "target": "VERSION", "version": 0}],
            "success": [{"request_put": {"key": KEY, "lease": self.lease}}],
        }
        self.cluster.call("kv/txn", claim)
        found = self.cluster.call("kv/range", {"key": KEY}).get("kvs", [])
        self.leads_until = expiry if found and found[0].get("lease") == self.lease else 0
        self.ready_until = expiry

    def leads(self) -> bool:
        return time.monotonic() < self.leads_until

    def resign(self) -> None:
        """Stops leading, and only then frees the key, so that a successor need not wait."""
        self.leads_until = 0
        for _ in self.cluster.members:
            with contextlib.suppress(ConnectionError):
                self.cluster.call("lease/revoke", {"ID": self.lease})
                return

    def store(self, order: str) -> bool:
        # The comparison stops a deposed leader, and the order's own key makes a retry harmless.
        put = {"key": encoded(f"orders/{order}"), "value": encoded(order)}
        write = {
            "compare": [{"key": KEY, "target": "LEASE", "lease": self.lease}],
            "success": [{"request_put": put}],
        }
        return self.leads() and bool(self.cluster.call("kv/txn", write).get("succeeded"))

    def orders(self) -> bytes:
        found = self.cluster.call("kv/range", ORDERS).get("kvs", [])
        return b"\n".join(base64.b64decode(order["value"]) for order in found)


service = Service()


class Handler(BaseHTTPRequestHandler):
    def answer(self, is_success: bool, body: bytes = b"") -> None:
        with contextlib.suppress(ConnectionError):
            self.send_response_only(200 if is_success else 503)
            self.end_headers()
            self.wfile.write(body)

    def do_GET(self) -> None:
        if self.path == "/leader":
            self.answer(service.leads())
        elif self.path == "/orders":
            try:
                self.answer(True, service.orders())
            except ConnectionError:
                self.answer(False)
        else:
            self.answer(time.monotonic() < service.ready_until)

    def do_POST(self) -> None:
        try:
            self.answer(service.store(self.path.removeprefix("/orders/")))
        except ConnectionError:
            self.answer(False)


port = int(sys.argv[1] if len(sys.argv) > 1 else 8000) + int(os.environ.get("LAB_INSTANCE", "0"))
server = ThreadingHTTPServer((os.environ.get("LISTEN", "127.0.0.1"), port), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    while True:
        try:
            service.campaign()
        except ConnectionError as error:
            print(error)
        time.sleep(INTERVAL_S)
finally:
    service.resign()
