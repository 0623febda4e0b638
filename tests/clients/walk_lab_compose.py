"""Runs the lab on compose files: the commands of the guides, and what a user's project may hold.

raft-drill and raft-node must be on the PATH, tests/manual on the PYTHONPATH, and the image
raft-node must exist.
"""

import json
import os
import re
import select
import shlex
import shutil
import signal
import socket
import subprocess
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from labs import (
    docker,
    failures,
    in_own_folder,
    run,
    start_until,
    things_of,
    wrap_docker,
)
from pages import ROOT, block, record, type_in

EXAMPLES = ROOT / "examples/lab"
ELECTION = "raft-drill lab run --compose compose.yml --service app --leads :8000/leader"
ORDERS = "--write ':8000/orders/$LAB_NUMBER' --read :8000/orders"


def copy_of_election(folder, override=None):
    shutil.copy(EXAMPLES / "compose.yml", folder)
    shutil.copytree(EXAMPLES / "election", folder / "election")
    if override:
        (folder / "more.yml").write_text(textwrap.dedent(override))


def careless_service(folder):
    (folder / "examples").symlink_to(ROOT / "examples")
    [command] = block("docs/lab-etcd.md", "--compose")
    output = run(command, folder, 1)
    assert "The lab's cluster replaces etcd:2379." in output, output
    assert "FAILED two-leaders: app-1 and app-2, at fault 2" in output, output
    assert re.search(r"\| app-\d: lease/keepalive", output), "no output of a container"
    assert "Failed: 5 failovers" in output, output


def careful_service(folder):
    copy_of_election(folder)
    [command] = block("docs/lab.md", "raft-drill lab run --compose")
    assert "Passed: 5 failovers" in run(command, folder, 0, PROGRAM="careful")
    secured = f"{command} {ORDERS} --tls --login --scenario isolate,cold-start,lose-request"
    assert "none lost" in run(secured, folder, 0, PROGRAM="careful")


def docker_alone(folder):
    copy_of_election(folder)
    [command] = block("docs/lab.md", "deploy/lab/compose.yml")
    typed = command.replace("CLONE", str(ROOT))
    without_socket = re.sub(r"--volume \S+", "", typed)
    assert "--volume /var/run/docker.sock" in type_in(without_socket, folder, 2)
    assert failures(run(f"{typed} --scenario isolate", folder, 1)) == {"two-leaders"}
    assert "two-leaders" in (folder / "lab-report/report.html").read_text()
    (folder / ".env").write_text("NODE_IMAGE=raft-node-test-absent\n")
    (folder / "more.yml").write_text('services: {a: {image: "$NODE_IMAGE", pull_policy: never}}')
    assert "raft-node-test-absent" in type_in(f"{typed} --compose more.yml", folder, 2)
    record(command)


def redis(folder):
    (folder / "examples").symlink_to(ROOT / "examples")
    page = (ROOT / "docs/lab.md").read_text()
    assert (EXAMPLES / "redis/lab.yml").read_text().partition("\n")[2] in page
    assert (EXAMPLES / "redis/writer.py").read_text().rpartition("\n\n")[2] in page
    for options in ["redis/lab.yml --scenario isolate", "redis/writer.yml --write-rate 500"]:
        [command] = block("docs/lab.md", options)
        output = run(command, folder, 1)
        assert "FAILED write-lost: redis1, at fault 1, isolate instance 1 (redis1)" in output, output
        assert "acknowledged writes while the others could not reach it" in output, output
        assert "never called the cluster" in output, output
        assert "+switch-master" in (folder / "lab-report/sentinel-1.log").read_text()
        assert "MASTER MODE enabled" in (folder / "lab-report/report.html").read_text()


def project_of_files(folder: Path, **more: dict) -> str:
    """Two instances without a server, whose probes share a folder. Returns the lab's command."""
    app = {"image": "debian:bookworm-slim", "command": ["sleep", "infinity"], "scale": 2}
    app |= {"volumes": ["./data:/data"]} | more.pop("app", {})
    (folder / "compose.yml").write_text(json.dumps({"services": {"app": app} | more}))
    probes = "--write 'echo $LAB_NUMBER >>/data/numbers' --read 'cat /data/numbers'"
    return f"raft-drill lab run --compose compose.yml --service app {probes}"


def runner_and_copies(folder: Path) -> None:
    """The first process reaps no orphan, and each health check leaves one."""
    (folder / "data").mkdir()
    for name in ["data/kept", "a.conf"]:
        (folder / name).write_text("original\n")
        os.chown(folder / name, 7, 7)
    os.chown(folder / "data", 7, 7)
    mounts = ["./data:/data", "./a.conf:/a.conf", "./data/kept:/kept:ro"]
    check = {"test": ["CMD-SHELL", "sleep 600 & true"], "interval": "1h"}
    app = {"user": "7", "read_only": True, "volumes": mounts, "healthcheck": check}
    verify = (
        "test $(id -u) = 7 && echo changed | tee -a /data/kept >>/a.conf && grep -q changed /kept"
        " && grep -q original /a.conf && test $(ls -d /proc/[0-9]* | wc -l) -lt 20"
    )
    command = f"{project_of_files(folder, app=app)} --verify '{verify}'"
    path = wrap_docker(folder, f'test "$1" != exec || echo >>{folder}/calls')
    output = run(f"{command} --scenario kill-instance:1:3s", folder, 0, PATH=path)
    assert f'private copies of "{folder}/a.conf", "{folder}/data"' in output, output
    assert (folder / "calls").read_text() == "\n" * 3, "one call for each start of a container"
    files = [folder / "a.conf", *(folder / "data").iterdir()]
    assert [file.read_text() for file in files] == ["original\n"] * 2
    run(f"{command} --scenario kill-instance:1:3s --allow-mounts", folder, 0)
    assert (folder / "a.conf").read_text() == "original\nchanged\n"


def stalled_runner(folder: Path) -> None:
    """The way to the surviving instance is blocked for longer than the user's limit."""
    command = f"{project_of_files(folder)} --max-downtime-s 3 --scenario kill-instance:1:15s"
    lab, project = start_until(command, folder, "fault 1 of 1")
    [survivor] = docker("ps", "--quiet", f"--filter=name={project}-app-2")
    [carrier] = subprocess.check_output(["pgrep", "-f", f"docker exec .* {survivor}"]).split()
    os.kill(int(carrier), signal.SIGSTOP)
    # The stall is the test's input, and lasts twice the limit. A longer stall has the same result.
    time.sleep(6)
    os.kill(int(carrier), signal.SIGCONT)
    output = lab.communicate()[0]
    assert lab.returncode == 75 and "own probes were delayed" in output, output


def client_from_an_image(folder: Path) -> None:
    """The instances have no shell, and the client runs a script of the project's folder."""
    (folder / "writer").write_text('while read n; do echo $n >>/tmp/n && echo $n; done\n')
    node = {"image": "raft-node", "entrypoint": ["raft-drill", "lab", "relay"], "stdin_open": True}
    node |= {"scale": 2, "healthcheck": {"disable": True}}
    (folder / "compose.yml").write_text(json.dumps({"services": {"app": node}}))
    command = "raft-drill lab run --compose compose.yml --service app --scenario kill-instance:1:3s"
    command += " --writer 'sh writer' --read 'cat /tmp/n' --ready 'getent hosts $LAB_HOST'"
    assert "none lost" in run(f"{command} --client debian:bookworm-slim", folder, 0)
    assert "no service \"ap\"" in type_in(f"{command} --client ap", folder, 2)


def failed_init_container(folder: Path) -> None:
    setup = {"image": "debian:bookworm-slim", "command": ["sh", "-c", "echo no schema; exit 3"]}
    command = f"{project_of_files(folder, setup=setup)} --scenario kill-instance:1:3s"
    named = "setup-1 has failed with the exit code 3 (its last line is: no schema)"
    assert f"The container {named}" in run(command, folder, 0), "the service does not need it"
    assert f"Void: the container {named}" in run(f"{command} --leads false", folder, 75)


def skipped_fault(folder: Path) -> None:
    """The service has no etcd, so the lab cannot cut it off from the cluster."""
    app = {"command": ["python3", "-m", "http.server"]}
    copy_of_election(folder, json.dumps({"services": {"app": app}}))
    command = ELECTION.replace("--leads :8000/leader", "--compose more.yml --write true")
    output = run(f"{command} --scenario kill-instance:1:2s,cut-off", folder, 75)
    assert "Void: the fault cut-off of --scenario was skipped" in output, output


def own_members(folder):
    """The members' image has no shell."""
    command = (
        f"raft-drill lab run --compose {ROOT}/docker-compose.yml --service node1,node2,node3 "
        "--leads 'raft-node health leader' --write 'etcdctl put n/$LAB_NUMBER $LAB_NUMBER' "
        "--read 'etcdctl get --prefix n/ --print-value-only'"
    )
    output = run(command, folder, 0)
    assert re.search(r"Passed: 4 failovers.* none lost", output), output


def patroni(folder):
    (folder / "examples").symlink_to(ROOT / "examples")
    [command] = block("docs/lab-patroni.md", "--compose")
    output = run(command, folder, 1)
    assert "replaces etcd1:2379, etcd2:2379, etcd3:2379" in output, output
    assert failures(output) == {"write-lost"} and "Failed: 3 failovers" in output, output
    assert re.search(r"write-lost: .*, at fault 3, isolate", output), output


# The service exits when it stops leading.
CONTROLLER = """
    services:
      app:
        restart: "${POLICY}"
        command:
          - sh
          - -c
          - >
            python3 /careful.py & leads() { python3 -c "import urllib.request as r;
            r.urlopen('http://localhost:8000/leader')" 2>/dev/null; };
            until leads; do sleep 0.3; done; while leads; do sleep 0.3; done; exit 3
"""


def exiting_service(folder):
    copy_of_election(folder, CONTROLLER)
    command = f"{ELECTION} --compose more.yml --scenario cut-off,isolate"
    assert "exited by themselves: 2" in run(command, folder, 0, POLICY="always")
    assert "leaves it down" in run(command, folder, 75, POLICY="no")


def busy_health_check(folder):
    """A freeze ends even if it meets a starting health check, and holds the lab's probes back."""
    check = {"test": ["CMD", "true"], "interval": "10ms"}
    copy_of_election(folder, json.dumps({"services": {"app": {"healthcheck": check}}}))
    freezes = ",".join(["freeze-instance"] * 4)
    has_gap = shlex.quote("awk 'NR > 1 && $1 > last + 4 {gap = 1} {last = $1} END {exit !gap}' /at")
    probes = f"--ready 'date +%s >>/at' --verify {has_gap}"
    command = f"timeout 10m {ELECTION} --compose more.yml --scenario {freezes} {probes}"
    assert "Passed: 4 failovers" in run(command, folder, 0, PROGRAM="careful")


def refused_freezer(folder):
    """An engine that forbids --pid=host loses only the freeze."""
    copy_of_election(folder)
    refuse = 'case "$*" in *--pid=host*) echo forbidden >&2; exit 125;; esac'
    command = f"PATH={wrap_docker(folder, refuse)} PROGRAM=careful {ELECTION} --scenario"
    assert "leave freeze-instance out" in run(f"{command} freeze-instance", folder, 75)
    assert "Passed: 1 failover" in run(f"{command} kill-instance", folder, 0)


def lost_container(folder):
    """The service never starts again after a crash, and an older image has its name."""
    script = "test ! -e /pid || exec ls /stale-pid; touch /pid; exec python3 /careful.py"
    app = {"restart": "on-failure:2", "image": "raft-node-test-stale"}
    more = {"services": {"app": app | {"command": ["sh", "-c", script]}}}
    copy_of_election(folder, json.dumps(more))
    docker("tag", "raft-node", app["image"])
    try:
        output = run(f"{ELECTION} --compose more.yml --scenario kill-instance", folder, 1)
        assert docker("images", "-q", app["image"]) == docker("images", "-q", "raft-node")
    finally:
        docker("rmi", app["image"])
    assert failures(output) == {"not-ready"} and "Its last line is: ls: " in output, output


ORDINARY = """
    services:
      etcd: {container_name: raft-node-test-etcd, image: raft-node, command: !reset null,
             networks: [back]}
      setup:
        image: raft-node
        entrypoint: [etcdctl, --endpoints, "raft-node-test-etcd:2379", put, a, b]
        depends_on: {etcd: {condition: service_healthy}}
        networks: [back]
      app:
        profiles: [full]
        env_file: app.env
        depends_on: {setup: {condition: service_completed_successfully}}
        networks: [back, front]
        volumes: ["kept:/kept"]
      front: {build: election, command: [sleep, infinity], init: true, ports: ["127.0.0.1::80"],
              container_name: raft-node-test-front, volumes: ["kept:/kept"], networks: [front]}
    networks: {back: {internal: true, name: raft-node-test-back}, front: {}}
    volumes: {kept: {name: raft-node-test-kept}}
"""


def beside_the_original(folder):
    copy_of_election(folder, ORDINARY)
    (folder / "app.env").write_text("PRICE='$5'\n")
    compose = "docker compose -p raft-node-test-original -f compose.yml -f more.yml"
    state = ["inspect", "--format={{.State.StartedAt}}", "raft-node-test-front"]
    try:
        type_in(f"{compose} up --detach front", folder, 0)
        before = docker(*state)
        verify = """'touch /kept/by-the-lab && test "$PRICE" = \\$5'"""
        command = f"{ELECTION} --compose more.yml --scenario kill-instance --verify {verify}"
        assert "--verify passed" in run(command, folder, 0, PROGRAM="careful")
        assert docker(*state) == before
        assert docker("exec", "raft-node-test-front", "ls", "/kept") == []
    finally:
        type_in(f"{compose} down --volumes --rmi local", folder, 0)


# Before the service starts, it sends a datagram to the test's listener on each path to the host.
CALLER = """
import socket, sys
own = socket.gethostbyname(socket.gethostname())
for host in ["the-host", own.rsplit(".", 1)[0] + ".1", "255.255.255.255", "224.0.0.1"]:
    caller = socket.socket(type=socket.SOCK_DGRAM)
    caller.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    caller.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
    try:
        caller.sendto(b"out", (host, int(sys.argv[1])))
    except OSError:
        pass
"""


def closed_networks(folder: Path) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind(("", 0))
        listener.setblocking(False)
        script = f'python3 -c "$$CALLER" {listener.getsockname()[1]} && exec python3 /careful.py'
        app = {"command": ["sh", "-c", script], "environment": {"CALLER": CALLER}}
        app["extra_hosts"] = ["the-host:host-gateway"]
        copy_of_election(folder, json.dumps({"services": {"app": app}}))
        command = f"{ELECTION} --compose more.yml --scenario kill-instance"
        run(command, folder, 0)
        assert not select.select([listener], [], [], 0)[0], "a packet has left the copy"
        run(f"{command} --allow-network", folder, 0)
        assert [listener.recv(9), listener.recv(9)] == [b"out", b"out"]


def failed_start(folder: Path) -> None:
    copy_of_election(folder, 'services: {app: {command: ["false"], restart: "no"}}')
    command = f"{ELECTION} --compose more.yml"
    assert re.search("Void: .*give --allow-network", run(command, folder, 75))
    assert "give --allow-network" not in run(f"{command} --allow-network", folder, 75)


def mounted_socket(folder: Path) -> None:
    copy_of_election(folder, 'services: {app: {volumes: ["./a,b:/run/db:ro"]}}')
    (folder / "a,b/deep").mkdir(parents=True)
    command = f"{ELECTION} --compose more.yml --scenario kill-instance"
    run(command, folder, 0, PROGRAM="careful")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(folder / "a,b/deep/.s.5432"))
        assert 'a folder with the socket "deep/.s.5432"' in type_in(command, folder, 2)
        run(f"{command} --allow-mounts", folder, 0, PROGRAM="careful")


# Compose starts this project, but cannot read all of its own model again.
UNUSUAL = r"""
    include: [part/compose.yml]
    services:
      app:
        ulimits: {core: 0}
        memswap_limit: -1
        depends_on: {debugger: {condition: service_started, required: false}}
        environment: {TEXT: " a\n\tb: \n\n", NUMBER: "1e999"}
        secrets: [included]
        configs: [own]
        pre_stop: [{command: [sh, -c, "echo $$HOOK >>/hooks/log"], environment: {HOOK: stop}}]
        post_start: [{command: [sh, -c, "echo start >>/hooks/log"]}]
        volumes: ["hooks:/hooks"]
      worker: {image: unusual-app, command: [sleep, infinity], init: true, pull_policy: never}
      debugger: {image: raft-node-test-absent, profiles: [debug]}
    volumes: {hooks: {}}
    configs: {own: {environment: OF_TOP}}
"""
CHECK_OF_UNUSUAL = r"""
import os
assert (os.environ["TEXT"], os.environ["NUMBER"]) == (" a\n\tb: \n\n", "1e999")
assert open("/run/secrets/included").read() == "of-the-$part"
assert open("/own").read() == "of-the-$top"
assert open("/hooks/log").read().split() == ["start", "start", "stop", "start"]
"""


def unusual_project(folder: Path) -> None:
    copy_of_election(folder, UNUSUAL)
    (folder / "part").mkdir()
    (folder / ".env").write_text("OF_TOP='of-the-$top'")
    (folder / "part/compose.yml").write_text("secrets: {included: {environment: OF_PART}}")
    (folder / "part/.env").write_text("OF_PART='of-the-$part'")
    verify = shlex.quote(f"python3 -c {shlex.quote(CHECK_OF_UNUSUAL)}")
    command = f"{ELECTION} --compose more.yml --scenario stop-instance --verify {verify}"
    output = run(command, folder, 0, PROGRAM="careful", COMPOSE_PROJECT_NAME="unusual")
    assert "--verify passed" in output, output


TALKATIVE = """
    services:
      app:
        env_file: .env
        secrets: [key]
        command:
          - sh
          - -c
          - while sleep 1; do echo "told $$DB_PASSWORD $$(cat /run/secrets/key)"; done &
            exec python3 /careless.py >/dev/null 2>&1
    secrets: {key: {file: key}}
"""


def secrets_and_shared_variables(folder: Path) -> None:
    copy_of_election(folder, TALKATIVE)
    (folder / ".env").write_text("DB_PASSWORD='<leak>\"1'\nETCD_ADVERTISE_CLIENT_URLS=http://etcd\n")
    (folder / "key").write_text("leak-2\n")
    command = ELECTION.replace(":8000", "http://me:leak-3@localhost:8000")
    output = run(f"{command} --compose more.yml --scenario cut-off", folder, 1)
    assert "replaces etcd:2379" in output, output
    assert (folder / "lab-report/app-1.log").exists()
    for text in [output, *(file.read_text() for file in (folder / "lab-report").iterdir())]:
        assert "told [redacted] [redacted]" in text and "leak" not in text, text
    (folder / ".env").write_text('DB_PASSWORD="leak-4\n')
    assert "leak" not in type_in(command, folder, 2)
    assert "leak" not in type_in(command.replace("localhost", "[localhost"), folder, 2)


def interruptions(folder):
    copy_of_election(folder)
    command = f"{ELECTION} --scenario freeze-instance"
    for part in ["builds and starts", "instance 1 is", "fault 1 of 1"]:
        lab, project = start_until(command, folder, part)
        time.sleep(0.3)
        lab.send_signal(signal.SIGINT)
        lab.communicate()
        assert (lab.returncode, things_of(project)) == (75, []), part
    lab, project = start_until(command, folder, "fault 1 of 1")
    lab.kill()
    lab.wait()
    assert things_of(project)
    run(f"{ELECTION} --scenario kill-instance", folder, 0, PROGRAM="careful")
    assert not things_of(project)


def bad_input(folder):
    app = {"image": "raft-node", "entrypoint": ["etcdctl"], "scale": 2}
    with (folder / "huge").open("w") as huge:
        huge.truncate(2 << 30)
    (folder / "bare").mkdir()
    (folder / "bare/docker").write_text('#!/bin/sh\ntest "$1" != compose\n')
    (folder / "bare/docker").chmod(0o755)
    command = ELECTION.replace("raft-drill", shutil.which("raft-drill"))
    for change, variables, part in [
        ({"scale": 1}, {}, "at least two containers"),
        ({"image": "raft-node-test-absent", "pull_policy": "never"}, {}, "raft-node-test-absent"),
        ({"volumes": ["./huge:/data"]}, {}, "no more than 1 GiB"),
        ({"no_such_key": 1}, {}, "no_such_key"),
        ({}, {"NODE_IMAGE": "raft-node-test-absent"}, "never pulled"),
        ({}, {"PATH": str(folder)}, "needs docker"),
        ({}, {"PATH": str(folder / "bare")}, "needs Compose v2"),
    ]:
        (folder / "compose.yml").write_text(json.dumps({"services": {"app": app | change}}))
        assert part in type_in(command, folder, 2, **variables), part


# A lab removes what a killed lab has left, so the interruptions run alone. So do the walks whose
# probes are commands, which keep both cores busy.
for alone in [bad_input, interruptions, busy_health_check, own_members, patroni, docker_alone]:
    in_own_folder(alone)
with ThreadPoolExecutor(3) as pool:
    walks = [careful_service, careless_service, exiting_service, lost_container, redis]
    walks += [beside_the_original]
    walks += [refused_freezer, closed_networks, failed_start, mounted_socket, unusual_project]
    walks += [runner_and_copies, stalled_runner, client_from_an_image, failed_init_container]
    list(pool.map(in_own_folder, [*walks, skipped_fault, secrets_and_shared_variables]))
