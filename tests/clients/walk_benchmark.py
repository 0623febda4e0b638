"""Each load of benches/compare/clientv3, briefly. The program checks counts and events itself.

walk_benchmark.py BINARY PROGRAM
"""

import json
import subprocess
import sys

from cluster import Cluster

with Cluster(sys.argv[1]) as cluster:
    endpoints = ",".join(f"127.0.0.1:{port}" for port in cluster.ports.values())
    options = [f"-endpoints={endpoints}", "-clients=4", "-keys=5000", "-duration-s=2", "-churn"]
    for load in ("put", "get", "update", "list", "event"):
        line = subprocess.run([sys.argv[2], *options, load], check=True, stdout=subprocess.PIPE)
        assert max(json.loads(line.stdout)["figures"].values()) > 0, line
