"""Runs a program of examples/clients against a new cluster, and compares its output.

    walk_tour.py BINARY COMMAND...
"""

import subprocess
import sys

from cluster import Cluster

EXPECTED = "created: true\nwrote under the lock: true\nPUT services/web\nDELETE services/web\n"

with Cluster(sys.argv[1]) as cluster:
    endpoints = [f"127.0.0.1:{port}" for port in cluster.ports.values()]
    printed = subprocess.check_output([*sys.argv[2:], *endpoints], text=True)
    assert printed == EXPECTED, printed
