"""Renders deploy/helm without a cluster, alone and as a dependency: rendering.py FOLDER

The manifests of the parents are left in FOLDER, for the validator.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from parent import CHART, make_parent

IMAGE = "registry.example.com/raft-node:etcd"
SCRATCH = tempfile.TemporaryDirectory()
PARENTS = {
    name: make_parent(name, Path(SCRATCH.name, name))
    for name in ("gateway", "vectors", "storage", "inference")
}


def helm(chart, values, verb=("template",)):
    command = ["helm", *verb, "store", str(chart), "--namespace=apps", "--values=-"]
    return subprocess.run(command, input=values, text=True, capture_output=True, check=False)


class Release:
    def __init__(self, chart, values="{}"):
        done = helm(chart, values)
        assert done.returncode == 0, f"{values}: {done.stderr}"
        self.text = done.stdout
        objects = filter(None, yaml.safe_load_all(self.text))
        self.objects = {f"{one['kind']}/{one['metadata']['name']}": one for one in objects}
        [self.set] = [one["spec"] for one in self.objects.values() if one["kind"] == "StatefulSet"]
        self.pod = self.set["template"]["spec"]
        self.container = self.pod["containers"][0]
        self.env = {one["name"]: one.get("value") for one in self.container["env"]}
        self.service = self.objects.get("Service/store-etcd")
        self.policy = self.objects.get("NetworkPolicy/store-etcd", {}).get("spec")
        self.claim = self.set["volumeClaimTemplates"][0]["spec"]


def dependency(values, parent="inference"):
    return Release(PARENTS[parent], f"etcd: {{{values}}}")


def parents_find_what_they_rely_on():
    full = "store-etcd.apps.svc.cluster.local"
    for name, host, replicas, variables in [
        ("gateway", full, 3, {"RAFT_AUTO_COMPACTION_RETENTION": "1h"}),
        ("vectors", "store-etcd-0.store-etcd-headless.apps.svc.cluster.local", 3,
         {"RAFT_QUOTA_BYTES": "4294967296", "RAFT_ELECTION_TIMEOUT_MIN_MS": "2500"}),
        ("storage", "store-etcd", 3,
         {"RAFT_AUTO_COMPACTION_MODE": "revision", "RAFT_AUTO_COMPACTION_RETENTION": "100"}),
        ("inference", full, 1, {"RAFT_BOOTSTRAP": "all"}),
    ]:  # fmt: skip
        release = dependency(f"raftNodeImage: '{IMAGE}'", name)
        Path(sys.argv[1], f"parent-{name}.yaml").write_text(release.text)
        reads = release.objects["ConfigMap/client"]["data"]
        service = release.objects["Service/store-etcd"]["spec"]
        assert (reads["host"], int(reads["port"])) == (host, service["ports"][0]["port"])
        assert "nodePort" not in service["ports"][0]
        assert (release.set["replicas"], release.set["ordinals"]["start"]) == (replicas, 0)
        assert release.set["serviceName"] == "store-etcd-headless"
        labels = {"name": "etcd", "instance": "store", "component": "etcd"}
        labels = {f"app.kubernetes.io/{key}": value for key, value in labels.items()}
        assert release.set["selector"]["matchLabels"] == labels
        assert release.container["image"] == IMAGE
        assert release.pod["securityContext"]["runAsUser"] == 1001
        assert variables.items() <= release.env.items(), release.env
        secret = release.objects.get(f"Secret/{reads.get('secret', 'store-etcd')}", {"data": {}})
        assert list(secret["data"]) == ["etcd-root-password"] * (name == "gateway")
    assert "Secret/store-etcd" in dependency("auth: {rbac: {rootPassword: a}}", "vectors").objects
    labels = dependency("", "storage").set["template"]["metadata"]["labels"]
    assert labels["app"] == "etcd"


def bitnamis_values_are_translated():
    default = dependency("").container["image"]
    assert default.startswith("raft-node:")
    for values, found, expected in [
        ("image: {repository: raft-node}", lambda one: one.container["image"], default),
        ("image: {registry: a.b, repository: raft-node, tag: etcd}",
         lambda one: one.container["image"], "a.b/raft-node:etcd"),
        ("resources: {requests: {memory: 4Gi}}",
         lambda one: one.container["resources"], {"requests": {"memory": "4Gi"}}),
        ("clusterDomain: a.b", lambda one: one.env["RAFT_CLUSTER_TOKEN"],
         "store-etcd-headless.apps.svc.a.b"),
        ("nameOverride: kv", lambda one: one.set["serviceName"], "store-kv-headless"),
        ("persistence: {storageClass: '-'}", lambda one: one.claim["storageClassName"], ""),
        ("auth: {rbac: {create: true, existingSecret: '{{ .Release.Name }}-root'}}",
         lambda one: one.pod["volumes"][1]["secret"]["secretName"], "store-root"),
        ("auth: {rbac: {create: true, rootPassword: 12345678}}",
         lambda one: one.objects["Secret/store-etcd"]["data"]["etcd-root-password"], "MTIzNDU2Nzg="),
        ("service: {enabled: false, type: LoadBalancer}",
         lambda one: one.objects["Service/store-etcd"]["spec"]["type"], "ClusterIP"),
        ("extraEnvVars: [{name: ETCD_HEARTBEAT_INTERVAL, value: '200'}]",
         lambda one: one.env["RAFT_ELECTION_TIMEOUT_MIN_MS"], "1000"),
        ("extraEnvVars: [{name: TZ, value: '{{ .Release.Name }}'}]",
         lambda one: one.env["TZ"], "store"),
        ("nodeSelector: 'disk: ssd'", lambda one: one.pod["nodeSelector"], {"disk": "ssd"}),
        ("nodeAffinityPreset: {type: hard, key: disk, values: [ssd]}",
         lambda one: list(one.pod["affinity"]), ["nodeAffinity", "podAntiAffinity"]),
        ("podSecurityContext: {enabled: true, fsGroup: 7}",
         lambda one: one.pod["securityContext"].keys() & {"enabled", "fsGroup"}, {"fsGroup"}),
        ("terminationGracePeriodSeconds: 30",
         lambda one: one.pod["terminationGracePeriodSeconds"], 604800),
        ("service: {type: LoadBalancer, loadBalancerSourceRanges: [10.0.0.0/8]}",
         lambda one: one.objects["Service/store-etcd"]["spec"]["loadBalancerSourceRanges"],
         ["10.0.0.0/8"]),
        ("networkPolicy: {allowExternal: false}",
         lambda one: one.objects["NetworkPolicy/store-etcd"]["spec"]["ingress"][2]["from"][1],
         {"podSelector": {"matchLabels": {"store-etcd-client": "true"}}}),
        (("networkPolicy: {allowExternal: false, ingressNSMatchLabels: {a: true}, "
          "ingressNSPodMatchLabels: {b: c}}"), lambda one: one.policy["ingress"][2]["from"][2],
         {"namespaceSelector": {"matchLabels": {"a": "true"}},
          "podSelector": {"matchLabels": {"b": "c"}}}),
        ("networkPolicy: {ingressNSMatchLabels: {a: b}}",
         lambda one: ("from" in one.policy["ingress"][2], "egress" in one.policy), (False, False)),
        ("networkPolicy: {allowExternalEgress: true}", lambda one: one.policy["egress"], [{}]),
        ("networkPolicy: {allowExternalEgress: false, extraEgress: '- ports: [{port: 443}]'}",
         lambda one: one.policy["egress"][2:], [{"ports": [{"port": 443}]}]),
        ("resourcesPreset: micro", lambda one: one.container["resources"]["limits"],
         {"cpu": "375m", "memory": "384Mi", "ephemeral-storage": "2Gi"}),
        ("resourcesPreset: micro, resources: {limits: {memory: 2Gi}}",
         lambda one: one.container["resources"], {"limits": {"memory": "2Gi"}}),
        ("volumePermissions: {enabled: true}, containerSecurityContext: {runAsUser: 1000650000}",
         lambda one: one.pod["initContainers"][0]["command"][2], "1000650000:1001"),
        ("volumePermissions: {enabled: false}", lambda one: "initContainers" in one.pod, False),
        ("autoCompactionMode: revision, autoCompactionRetention: 1h",
         lambda one: one.env["RAFT_AUTO_COMPACTION_RETENTION"], "0"),
        ("automountServiceAccountToken: true",
         lambda one: one.pod["automountServiceAccountToken"], True),
        ("service: {externalIPs: [192.0.2.1], clientPortNameOverride: grpc}",
         lambda one: (one.service["spec"]["externalIPs"], one.service["spec"]["ports"][0]["name"]),
         (["192.0.2.1"], "grpc")),
        ("commonAnnotations: {a: b}", lambda one: one.service["metadata"]["annotations"], {"a": "b"}),
        ("metrics: {useSeparateEndpoint: true}",
         lambda one: (one.env["RAFT_METRICS_LISTEN"], one.service["spec"]["ports"][2]["port"]),
         ("0.0.0.0:2381,0.0.0.0:9090", 9090)),
        ("metrics: {enabled: true, podMonitor: {enabled: true, interval: 5s}}",
         lambda one: one.objects["PodMonitor/store-etcd"]["spec"]["podMetricsEndpoints"],
         [{"port": "metrics", "interval": "5s"}]),
        ("auth: {client: {secureTransport: true, existingSecret: a, enableAuthentication: true}}",
         lambda one: (one.env["RAFT_TLS_CLIENT_AUTH"], "RAFT_TLS_CERT_USERS" in one.env),
         ("required", False)),
        ("auth: {client: {secureTransport: true, existingSecret: a, caFilename: ca.pem}}",
         lambda one: (one.env["RAFT_TLS_CLIENT_AUTH"], one.env["RAFT_TLS_CERT_USERS"]),
         ("required", "false")),
        ("auth: {client: {secureTransport: false, existingSecret: a}}",
         lambda one: "RAFT_TLS_CERT_FILE" in one.env, False),
        ("extraDeploy: [{apiVersion: v1, kind: ConfigMap, metadata: {name: more}}]",
         lambda one: "ConfigMap/more" in one.objects, True),
    ]:  # fmt: skip
        assert found(dependency(values)) == expected, values


def unsafe_values_fail_with_a_remedy():
    client = "secureTransport: true"
    mutual = f"auth: {{client: {{{client}, enableAuthentication: true}}}}"
    for refused, remedy, accepted in [
        (f"auth: {{client: {{{client}}}}}", "tls.client.existingSecret",
         f"auth: {{client: {{{client}}}}}, tls: {{client: {{existingSecret: a}}}}"),
        (mutual + ", tls: {client: {existingSecret: a}}", "clientAuth=required",
         mutual + ", tls: {client: {existingSecret: a, clientAuth: required}}"),
        (f"auth: {{peer: {{{client}}}}}", "tls.peer.existingSecret",
         f"auth: {{peer: {{{client}}}}}, tls: {{peer: {{issuerRef: {{name: a}}}}}}"),
        ("disasterRecovery: {enabled: true}", "backup.enabled", "disasterRecovery: {enabled: false}"),
        ("startFromSnapshot: {enabled: true}", "restore.file", "startFromSnapshot: {enabled: false}"),
        ("configuration: 'name: a'", "env or envFrom", "configuration: ''"),
        ("extraEnvVarsSecret: a", "env or envFrom", "envFrom: [{secretRef: {name: a}}]"),
        ("containerPorts: {peer: 7001}", "restore a backup", "containerPorts: {peer: 2380}"),
        ("extraEnvVars: [{name: ETCD_CLIENT_CERT_AUTH, value: 'true'}]", "use tls",
         "extraEnvVars: [{name: ETCD_CLIENT_CERT_AUTH, value: 'false'}]"),
        ("extraEnvVars: [{name: ETCD_ROOT_PASSWORD, valueFrom: {secretKeyRef: {name: a, key: b}}}]",
         "auth.rbac", "extraEnvVars: [{name: ETCD_SNAPSHOT_COUNT, value: '5'}]"),
        ("auth: {rbac: {allowNoneAuthentication: false}}", "set auth.rbac.create",
         "auth: {rbac: {allowNoneAuthentication: false, create: true}}"),
        ("replicaCount: 0", "kubectl scale", "replicaCount: 1"),
        ("resourcesPreset: huge", "choose none, 2xlarge", "resourcesPreset: none"),
        ("revertToEtcd: true, persistence: {enabled: false}", "Revert to etcd",
         "revertToEtcd: true"),
        ("replicaCount: 11", "at most 9", "replicaCount: 9"),
        ("backup: {enable: true}", "enable", "backup: {enabled: true}"),
    ]:  # fmt: skip
        done = helm(PARENTS["inference"], f"etcd: {{{refused}}}")
        assert done.returncode and remedy in done.stderr, (refused, done.stderr)
        dependency(accepted)


def named_templates_give_the_mounted_secret():
    names = ("secretName", "secretPasswordKey", "clientProtocol", "serviceAccountName")
    reads = {name: f'{{{{ include "etcd.{name}" .Subcharts.etcd }}}}' for name in names}
    for auth in [
        {"rbac": {"existingSecretPasswordKey": "unused"}},
        {"rbac": {"existingSecret": "{{ .Release.Name }}-root"}},
        {"rbac": {"existingSecret": "a", "existingSecretPasswordKey": "b"}},
        {"existingSecret": "a"},
        {"rootPassword": "a"},
    ]:
        release = Release(PARENTS["gateway"], yaml.dump({"reads": reads, "etcd": {"auth": auth}}))
        found, secret = release.objects["ConfigMap/client"]["data"], release.pod["volumes"][1]["secret"]
        expected = [secret["secretName"], secret["items"][0]["key"], "http", "default"]
        assert [found[name] for name in names] == expected, auth


def only_an_upgrade_refuses_the_revert_and_another_namespace():
    for name, value in [("revertToEtcd", "true"), ("namespaceOverride", "other")]:
        values = f"{name}: {value}"
        done = helm(PARENTS["inference"], f"etcd: {{{values}}}", ("template", "--is-upgrade"))
        assert done.returncode and name in done.stderr, done.stderr
        dependency(values)


def preflight_needs_the_cluster():
    done = helm(PARENTS["inference"], "etcd: {preflight: true}")
    assert done.returncode and "--dry-run=server" in done.stderr, done.stderr
    dependency("preflight: false, preflightClaims: []")


def openshift_assigns_only_the_default_ids():
    on_openshift = ("template", "--api-versions=security.openshift.io/v1")
    adapt = "global: {{compatibility: {{openshift: {{adaptSecurityContext: {}}}}}}}".format
    all_ids = {"runAsUser", "runAsGroup", "fsGroup"}
    for verb, values, expected in [
        (("template",), "{}", all_ids),
        (("template",), adapt("force"), set()),
        (on_openshift, "{}", set()),
        (on_openshift, adapt("disabled"), all_ids),
        (on_openshift, "podSecurityContext: {runAsUser: 1000650000}", {"runAsUser"}),
        (on_openshift, "podSecurityContext: null", set()),
    ]:
        objects = filter(None, yaml.safe_load_all(helm(CHART, values, verb).stdout))
        specs = [one["spec"] for one in objects if one["kind"] in ("Pod", "StatefulSet")]
        contexts = [spec.get("template", {"spec": spec})["spec"]["securityContext"] for spec in specs]
        assert [all_ids & set(one or {}) for one in contexts] == [expected] * 2, (verb, values)


def notes_list_ignored_values():
    values = "etcd: {extraEnvVars: [{name: ETCD_SNAPSHOT_COUNT, value: '5'}]}"
    verb = ("install", "--dry-run=client", "--render-subchart-notes")
    done = helm(PARENTS["vectors"], values, verb)
    ignored = (
        "ETCD_SNAPSHOT_COUNT in extraEnvVars, auth.token, image.repository, image.tag, "
        "livenessProbe, name, persistence.accessMode\n"
    )
    assert f"ignore these values: {ignored}" in done.stdout, done.stdout[-800:] + done.stderr


def own_values_keep_their_meaning():
    """Also in a dependency that is named `etcd`."""
    folder = Path(make_parent("inference", Path(SCRATCH.name, "own")))
    (folder / "values.yaml").write_text("etcd: {replicas: 1}")
    assert Release(folder).set["serviceName"] == "store-etcd-members"
    assert "replica" in helm(folder, "etcd: {replica: 3}").stderr
    assert "Set replicas" in helm(CHART, "replicaCount: 3").stderr
    assert "Secret/store-etcd" in Release(CHART, f"raftNodeImage: '{IMAGE}'").objects
    requests = {"cpu": "100m", "memory": "256Mi"}
    for values, expected in [
        ("{}", {"requests": requests, "limits": {"memory": "1Gi"}}),
        ("{limits: {cpu: 2}}", {"requests": requests, "limits": {"memory": "1Gi", "cpu": 2}}),
        ("{limits: {memory: null}}", {"requests": requests, "limits": {}}),
        ("{limits: null}", {"requests": requests}),
        ("null", {}),
    ]:
        assert Release(CHART, f"resources: {values}").container["resources"] == expected, values


def advice(cause, values):
    """The values that the chart's refusal of `values` tells the user to add."""
    done = helm(CHART, values)
    assert done.returncode and f"{cause} no longer exists" in done.stderr, (values, done.stderr)
    return yaml.safe_load(done.stderr.split("\n\n")[1])


def bitnami_enabled_fails_with_values_that_keep_the_claims():
    values = advice("bitnami.enabled", "bitnami: {enabled: true, clusterDomain: a.b}")
    release = Release(CHART, yaml.dump(values))
    assert "StatefulSet/store-raft-node" in release.objects
    assert (release.set["replicas"], release.set["ordinals"]["start"]) == (3, 0)
    domain = "store-raft-node-headless.apps.svc.a.b"
    assert {
        "RAFT_DATA_DIR": "/data/data/raft-node",
        "RAFT_CLUSTER_TOKEN": domain,
        "RAFT_PEER_ADVERTISE": f"$(POD).{domain}:2380",
        "RAFT_BOOTSTRAP": "never",
    }.items() <= release.env.items(), release.env
    assert "RAFT_ROOT_PASSWORD_FILE" not in release.env
    assert release.container["securityContext"]["runAsUser"] == 65532
    assert release.container["resources"] == Release(CHART).container["resources"]
    clients = release.objects["NetworkPolicy/store-raft-node"]["spec"]["ingress"][2]
    assert {"podSelector": {}} in clients["from"]

    enabled = "bitnami: {enabled: true}\n"
    own = "replicas: 5\nauth: {existingSecret: a}\npodSecurityContext: {runAsUser: 1001}"
    values = advice("bitnami.enabled", enabled + own)
    assert values["replicas"] == 5
    assert not values.keys() & {"auth", "networkPolicy", "containerSecurityContext"}
    values = advice("bitnami.enabled", f"{enabled}raftNodeImage: '{IMAGE}'")
    assert values == {"env": {"RAFT_BOOTSTRAP": "never"}}


def bitnami_cluster_domain_fails_with_its_successor():
    values = f"raftNodeImage: '{IMAGE}'\nbitnami: {{enabled: false, clusterDomain: a.b}}"
    assert advice("bitnami.clusterDomain", values) == {"clusterDomain": "a.b"}


def bitnami_without_an_effect_changes_nothing():
    for mode in ("replicas: 3", f"raftNodeImage: '{IMAGE}'\nauth: {{rootPassword: a}}"):
        for domain, bitnami in [
            ("cluster.local", "{enabled: false, clusterDomain: cluster.local}"),
            ("a.b", "{enabled: false, clusterDomain: cluster.local}"),
            ("a.b", "{enabled: false, clusterDomain: a.b}"),
            ("a.b", "null"),
        ]:
            values = f"{mode}\nclusterDomain: {domain}\n"
            carried = Release(CHART, f"{values}bitnami: {bitnami}")
            assert carried.text == Release(CHART, values).text, (mode, domain, bitnami)


def globals_count():
    values = "global: {storageClass: fast, imageRegistry: a.b, imagePullSecrets: [c]}\n"
    for release in (Release(CHART, values), Release(PARENTS["storage"], values)):
        assert release.container["image"].startswith("a.b/raft-node:")
        assert release.claim["storageClassName"] == "fast"
        assert release.pod["imagePullSecrets"] == [{"name": "c"}]
    release = Release(CHART, values + "persistence: {storageClass: own}\nimage: {repository: d.e/f}")
    assert release.claim["storageClassName"] == "own"
    assert release.container["image"].startswith("d.e/f:")


def scaling_changes_no_pod_and_no_immutable_object():
    three, five = Release(CHART), Release(CHART, "replicas: 5")
    assert three.set["template"] == five.set["template"]
    assert three.objects.keys() == five.objects.keys()
    assert not any(one.get("immutable") for one in five.objects.values())
    assert list(five.objects["Service/store-raft-node-last"]["spec"]["selector"].values()) == [
        "store-raft-node-5"
    ]


def tmp_is_mounted_once():
    for values in ("{}", "extraVolumeMounts: [{name: own, mountPath: /tmp/}]"):
        mounts = Release(CHART, values).container["volumeMounts"]
        assert sum(one["mountPath"].startswith("/tmp") for one in mounts) == 1


def open_client_port_admits_only_the_namespace():
    def sources(values):
        policy = Release(CHART, values).objects.items()
        [spec] = [one["spec"] for name, one in policy if name.startswith("NetworkPolicy/")]
        return spec["ingress"][2].get("from")

    namespace, other = [{"podSelector": {}}], {"namespaceSelector": {}}
    for values, expected in [
        ("{}", namespace),
        ("tls: {client: {existingSecret: tls, clientAuth: optional}}", namespace),
        ("tls: {client: {existingSecret: tls, clientAuth: required}}", None),
        ("auth: {rootPassword: secret}", None),
        ("auth: {existingSecret: mine}", None),
        (f"{{raftNodeImage: '{IMAGE}', auth: {{rbac: {{create: false}}}}}}", None),
    ]:
        assert sources(values) == expected, values
    assert sources(f"networkPolicy: {{clients: [{other}]}}")[1:] == [other]


def restore_bump_is_auto_or_a_number():
    def values(bump):
        return f"restore: {{url: /archive, revision: 5, {bump}}}"

    for bump, expected in [
        ("", "auto"),
        ("bumpRevision: 0", "0"),
        ("bumpRevision: 2000000000", "2000000000"),
    ]:
        assert Release(CHART, values(bump)).env["RAFT_RESTORE_BUMP_REVISION"] == expected
    assert "bumpRevision" in helm(CHART, values("bumpRevision: high")).stderr


for test in (
    parents_find_what_they_rely_on,
    bitnamis_values_are_translated,
    unsafe_values_fail_with_a_remedy,
    named_templates_give_the_mounted_secret,
    only_an_upgrade_refuses_the_revert_and_another_namespace,
    preflight_needs_the_cluster,
    openshift_assigns_only_the_default_ids,
    notes_list_ignored_values,
    own_values_keep_their_meaning,
    bitnami_enabled_fails_with_values_that_keep_the_claims,
    bitnami_cluster_domain_fails_with_its_successor,
    bitnami_without_an_effect_changes_nothing,
    globals_count,
    scaling_changes_no_pod_and_no_immutable_object,
    tmp_is_mounted_once,
    open_client_port_admits_only_the_namespace,
    restore_bump_is_auto_or_a_number,
):
    test()
    print(f"    {test.__name__}")
