"""Steps that the tests of several files share."""

import contextlib
import os
import re
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from namespace import Namespace, Writer, attempt
from parent import make_parent

OUR_IMAGE = "--set=etcd.raftNodeImage=raft-node:etcd"
SCRATCH = Path(tempfile.mkdtemp(dir=os.environ["KUBELET_DIR"]))


def parent_chart(space: Namespace, name: str) -> str:
    space.name = "store-etcd"
    return make_parent(name, SCRATCH / f"{space.namespace}-{name}")


@contextlib.contextmanager
def under_load(space: Namespace) -> Iterator[None]:
    """Checks afterwards that no acknowledged write is missing."""
    with Writer(lambda number: attempt(f"{space.client()} put load/{number} x")[0] == 0) as writer:
        yield
        writer.progress()
    found = set(space.etcdctl("get load/ --prefix --keys-only").split())
    assert {f"load/{number}" for number in writer.acknowledged} <= found


def assert_commands_work(execute: Callable[[str], tuple[int, str]]) -> None:
    health = execute("raft-node health")
    assert health == (0, "SERVING"), health
    code, output = execute("raft-node inspect")
    assert code == 0, output
    # A busy machine can earn advice.
    _, output = execute("raft-node doctor")
    assert re.match(r"\S+ sees ", output), output
