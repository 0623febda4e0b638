"""Runs the manual's commands for plain hosts, with real systemd, sudo and ssh.

    run.py NODE_FOLDER ETCD_FOLDER

NODE_FOLDER has raft-node, and ETCD_FOLDER has etcd, etcdctl and etcdutl. tests/manual must be on
the PYTHONPATH. Each step continues from the state that the step before has left.
"""

import json
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import machines
import recovery
from machines import Machine
from pages import ROOT, block
from recovery import PRODUCTION

SECURITY = "docs/security.md"
NODE_FOLDER, ETCD_FOLDER = map(Path, sys.argv[1:])


def production_cluster_starts(workstation: Machine, hosts: list[Machine]) -> None:
    _build, *distribution = block(PRODUCTION, "hosts.sh")
    workstation.run("mkdir -p target/dist", "cp /usr/local/bin/raft-node target/dist")
    workstation.run(*distribution)
    for host in hosts:
        recovery.install_member(host)
    output = workstation.retry(*block(PRODUCTION, "endpoint health"))
    assert output.count("is healthy") == 3 and "OK\n" in output and "ok\n" in output, output
    for host in hosts:
        host.run(*block(PRODUCTION, "RAFT_BOOTSTRAP=never"))
        host.run("sudo grep -x RAFT_BOOTSTRAP=never /etc/raft-node.env")
        host.retry("sudo raft-node doctor")
    recovery.assert_greeting(workstation, hosts)


def renewed_certificates_load_without_restart(workstation: Machine, hosts: list[Machine]) -> None:
    serial = "openssl x509 -noout -serial"
    old_serial = workstation.run(f"{serial} -in certificates/node1/cert.pem")
    _build, *distribution = block(PRODUCTION, "hosts.sh")
    workstation.run(*distribution)
    assert workstation.run(f"{serial} -in certificates/node1/cert.pem") != old_serial
    setup = block(PRODUCTION, "systemctl enable")
    copying = [line for line in setup if line.startswith(("sudo cp", "sudo chown", "sudo chmod"))]
    for host in hosts:
        host.run(f"id={host.number}", *copying)
        issued = workstation.run(f"{serial} -in certificates/node{host.number}/cert.pem")
        workstation.retry(f"openssl s_client 10.0.0.{host.number}:2379 | {serial} | grep {issued}")


def backup_restores_into_etcd_and_etcd_is_replaced(
    workstation: Machine, hosts: list[Machine]
) -> None:
    recovery.run_on_all(hosts, recovery.STOP)
    workstation.exports.clear()
    flags = "--data-dir /home/admin/default.etcd"
    workstation.run(f"etcdutl snapshot restore saved.db {flags}")
    workstation.run(f"sudo systemd-run --unit=etcd --uid=admin etcd {flags}")
    workstation.retry("etcdctl get greeting | grep -x hello")
    check, stop, start = block("README.md", "FLAGS")
    workstation.run(check, stop, placeholders={"FLAGS": flags})
    workstation.start(start, placeholders={"FLAGS": flags})
    workstation.retry("etcdctl get greeting | grep -x hello")
    assert "# HELP raft_node_" in workstation.run(*block("docs/metrics.md", "curl"))
    workstation.reset()


def voter_and_replica_join(workstation: Machine, hosts: list[Machine]) -> None:
    peers = "RAFT_PEERS=1=node1:5001,2=node2:5001,3=node3:5001 RAFT_PEER_LISTEN=0.0.0.0:5001"
    for page, is_learner in (("docs/membership.md", "false"), ("docs/sites.md", "true")):
        for host in hosts:
            host.start(f"RAFT_NODE_ID={host.number} {peers} raft-node")
        hosts[0].retry("raft-node health")
        [join] = block(page, "RAFT_JOIN=")
        workstation.start(join)
        workstation.retry("raft-node health", f"etcdctl member list | grep '^4,.* {is_learner}$'")
        for machine in [workstation, *hosts]:
            machine.reset()


def json_gateway_and_logins_work(workstation: Machine, _: list[Machine]) -> None:
    workstation.start("raft-node")
    workstation.retry("raft-node health")
    put, get = block("docs/clients.md", "curl")
    workstation.run(put)
    assert json.loads(workstation.run(get))["kvs"][0]["value"] == "YmFy"
    for command in block(SECURITY, "auth enable"):
        workstation.run_in_terminal(command, password="secret")
    assert workstation.run("etcdctl --user ann:secret get /app/key") == "/app/key\nvalue\n"
    assert "permission denied" in workstation.run("! etcdctl --user ann:secret get foo")
    workstation.reset()


def client_and_browser_certificates_are_accepted(workstation: Machine, _: list[Machine]) -> None:
    workstation.run(
        "cp certificates/{ca,ca-key}.pem certificates/node1/{cert,key}.pem .",
        "cp certificates/client/cert.pem client.pem",
        "cp certificates/client/key.pem client-key.pem",
    )
    start, put = block(SECURITY, "RAFT_TLS_CERT_FILE=")
    workstation.start(start)
    workstation.retry(put)
    for command in block(SECURITY, "pkcs12"):
        workstation.run_in_terminal(command, password="secret")
    curl = "curl --fail --cacert ca.pem https://localhost:2379/"
    workstation.run(f"{curl} --cert-type P12 --cert browser.p12:secret")
    workstation.run(f"! {curl}")
    workstation.reset()


STEPS = [
    production_cluster_starts,
    renewed_certificates_load_without_restart,
    recovery.lost_disk_is_rebuilt,
    recovery.younger_of_two_histories_is_kept,
    recovery.survivor_is_forced_and_old_machine_rejoins,
    recovery.volumes_of_all_members_are_rolled_back,
    recovery.volume_of_one_member_is_rolled_back,
    recovery.writes_of_a_contradicted_member_are_saved,
    recovery.cloned_machine_joins_as_a_new_member,
    recovery.backup_is_restored_and_old_machine_rejoins,
    recovery.second_cluster_is_given_up,
    recovery.restore_is_rehearsed_beside_the_cluster,
    backup_restores_into_etcd_and_etcd_is_replaced,
    voter_and_replica_join,
    json_gateway_and_logins_work,
    client_and_browser_certificates_are_accepted,
]


def main() -> None:
    # Turn SIGTERM into an exception, so that an interrupted run removes its containers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ExitStack() as cleanup:
        machines.prepare(cleanup)
        *hosts, workstation = (Machine(cleanup, number) for number in (1, 2, 3, 4))
        workstation.upload(ROOT / "deploy", "/home/admin")
        workstation.upload(NODE_FOLDER / "raft-node", "/usr/local/bin")
        for program in ("etcd", "etcdctl", "etcdutl"):
            workstation.upload(ETCD_FOLDER / program, "/usr/local/bin")
        for step in STEPS:
            try:
                step(workstation, hosts)
            except AssertionError:
                for machine in [*hosts, workstation]:
                    print(machine.run("sudo journalctl --lines=20 -u raft-node -u example -u etcd"))
                raise
            print(f"    {step.__name__}", flush=True)


if __name__ == "__main__":
    main()
