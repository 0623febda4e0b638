"""An election that survives every fault of the lab, on etcd's JSON gateway and without a library.

    raft-drill lab run --strict --instances 2 \\
        --leads 'http://127.0.0.1:800$LAB_INSTANCE/leader' -- python3 careful.py

The service listens on the port of its argument (8000) plus LAB_INSTANCE. /leader says whether this
instance leads, and /ready whether it reaches the cluster. The lab may have --tls and --login.
"""

import base64
import http.client
import json
import os
import ssl
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

KEY = base64.b64encode(b"scheduler/leader").decode()
TTL_S = 6
DEADLINE_S = 1
INTERVAL_S = 0.5


class Cluster:
    """Calls one member, and the next member after any failure."""

    def __init__(self) -> None:
        self.members = os.environ["ETCD_ENDPOINTS"].split(",")
        self.token = ""

    def call(self, path: str, request: dict[str, Any]) -> Any:
        try:
            if "ETCDCTL_USER" in os.environ and not self.token:
                name, password = os.environ["ETCDCTL_USER"], os.environ["ETCDCTL_PASSWORD"]
                login = self.post("auth/authenticate", {"name": name, "password": password})
                self.token = login["token"]
            return self.post(path, request)
        except (OSError, ValueError, http.client.HTTPException) as error:
            self.members.append(self.members.pop(0))
            self.token = ""
            raise ConnectionError(f"{path}: {error}") from error

    def post(self, path: str, request: dict[str, Any]) -> Any:
        link = http.client.HTTPConnection(self.members[0], timeout=DEADLINE_S)
        if ca := os.environ.get("ETCDCTL_CACERT"):
            trust = ssl.create_default_context(cafile=ca)
            link = http.client.HTTPSConnection(self.members[0], timeout=DEADLINE_S, context=trust)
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


class Contender:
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


contender = Contender()


class Probes(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        until = contender.leads_until if self.path == "/leader" else contender.ready_until
        self.send_response_only(200 if time.monotonic() < until else 503)
        self.end_headers()


port = int(sys.argv[1] if len(sys.argv) > 1 else 8000) + int(os.environ.get("LAB_INSTANCE", "0"))
server = ThreadingHTTPServer((os.environ.get("LISTEN", "127.0.0.1"), port), Probes)
threading.Thread(target=server.serve_forever, daemon=True).start()
while True:
    try:
        contender.campaign()
    except ConnectionError as error:
        print(error)
    time.sleep(INTERVAL_S)
