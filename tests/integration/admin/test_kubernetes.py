"""deploy/kubernetes.yaml is consistent, and real nodes run with its settings.

No Kubernetes cluster is involved. The tests resolve each pod's environment as the kubelet would.
"""

import os
import subprocess
import sys

import pytest
import yaml

from sos.cli.node_options import given_flags
from sos.cli.serve import serve
from sos.config.loader import load
from tests.support.cluster.nodes import CLUSTER_KEY, REPOSITORY, Cluster

DEPLOY = REPOSITORY / "deploy"
RESOURCES = {
    (resource["kind"], resource["metadata"]["name"]): resource["spec"]
    for resource in yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
}
STATEFUL_SET = RESOURCES["StatefulSet", "sos"]
POD = STATEFUL_SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
MOUNT, TEMPORARY_MOUNT = CONTAINER["volumeMounts"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
POD_NAMES = [f"sos-{ordinal}" for ordinal in range(STATEFUL_SET["replicas"])]


def environment(pod_name):
    """The image's variable and the container's, with the Secret that deploying.md creates."""
    variables = {"SOS_CONFIG": str(DEPLOY / "container.toml")}
    for variable in CONTAINER["env"]:
        match variable:
            case {"value": value}:
                pass
            case {"valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}:
                value = pod_name
            case {"valueFrom": {"secretKeyRef": {"name": "sos", "key": "cluster-key"}}}:
                value = CLUSTER_KEY
            case {"valueFrom": {"secretKeyRef": {"name": "sos", "optional": True}}}:
                continue
            case _:
                pytest.fail(f"cannot resolve {variable}")
        variables[variable["name"]] = value
    return variables


def pod_variables(cluster, node, pod_name):
    """The environment of a pod that runs as ``node``. Only the addresses are replaced."""
    variables = environment(pod_name)
    for name, peer in zip(POD_NAMES, cluster.nodes, strict=True):
        address = f"{name}.{STATEFUL_SET['serviceName']}:{PORTS['node']}"
        assert address in variables["SOS_SEEDS"]
        local = f"{peer.host}:{peer.node_port}"
        variables["SOS_SEEDS"] = variables["SOS_SEEDS"].replace(address, local)
    ports = {"SOS_LISTEN": node.node_port, "SOS_S3": node.s3_port, "SOS_ADMIN": node.admin_port}
    variables |= {name: f"{node.host}:{port}" for name, port in ports.items()}
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("SOS_")}
    return inherited | variables


def start_pod(cluster, node, pod_name):
    variables = pod_variables(cluster, node, pod_name)
    arguments = [word.replace(MOUNT["mountPath"], str(node.data)) for word in CONTAINER["args"]]
    node.data.mkdir()
    with node.log_path.open("wb") as log:
        node.process = subprocess.Popen(
            [sys.executable, "-m", "sos", *arguments],
            stdout=log, stderr=log, cwd=REPOSITORY, env=variables,
        )  # fmt: skip


def probe(node, kind):
    """The status that a probe of the manifest gets, or 0 if it times out."""
    settings = CONTAINER[f"{kind}Probe"]
    assert settings["httpGet"]["port"] == "admin"
    return node.admin(settings["httpGet"]["path"], timeout_s=settings["timeoutSeconds"])[0]


@pytest.mark.parametrize("pod_name", POD_NAMES)
def test_each_pod_has_valid_settings_and_listens_on_its_declared_ports(pod_name):
    command, *arguments = CONTAINER["args"]
    flags = dict(serve.make_context("serve", arguments).params)
    assert (command, flags.pop("config_file")) == ("serve", None)

    config = load(given_flags(flags), environment=environment(pod_name))

    assert config.node.name == pod_name
    assert [seed.name for seed in config.node.seeds] == POD_NAMES
    assert config.node.address.host == f"{pod_name}.{STATEFUL_SET['serviceName']}"
    assert config.node.data.startswith(MOUNT["mountPath"] + "/")
    assert {
        "s3": str(config.s3.listen),
        "node": str(config.node.listen),
        "blob": str(config.node.blob_listen),
        "admin": str(config.admin.listen),
    } == {name: f"0.0.0.0:{port}" for name, port in PORTS.items()}


def test_pods_start_together_and_resolve_each_other_before_they_are_ready():
    headless = RESOURCES["Service", STATEFUL_SET["serviceName"]]

    assert STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert (headless["clusterIP"], headless["publishNotReadyAddresses"]) == ("None", True)
    assert "publishNotReadyAddresses" not in RESOURCES["Service", "sos"]


def test_pod_has_a_temporary_directory_on_its_read_only_root():
    volumes = STATEFUL_SET["template"]["spec"]["volumes"]

    assert TEMPORARY_MOUNT["mountPath"] == "/tmp"
    assert {"name": TEMPORARY_MOUNT["name"], "emptyDir": {}} in volumes


def test_resources_refer_to_each_other():
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    budget = RESOURCES["PodDisruptionBudget", "sos"]
    (claim,) = STATEFUL_SET["volumeClaimTemplates"]

    for service in (spec for (kind, _), spec in RESOURCES.items() if kind == "Service"):
        assert service["selector"] == labels
        assert all(PORTS[port["targetPort"]] == port["port"] for port in service["ports"])
    assert budget["selector"] == STATEFUL_SET["selector"] == {"matchLabels": labels}
    assert budget["maxUnavailable"] < len(POD_NAMES) / 2
    assert claim["metadata"]["name"] == MOUNT["name"]
    assert (
        f"\nUSER {POD['securityContext']['runAsUser']}\n" in (REPOSITORY / "Dockerfile").read_text()
    )


def test_pods_are_live_without_a_quorum_and_ready_once_the_cluster_forms(tmp_path):
    with Cluster(tmp_path, count=len(POD_NAMES)) as cluster:
        first, *others = cluster.nodes
        start_pod(cluster, first, POD_NAMES[0])
        cluster.wait(lambda: probe(first, "startup") == 200, "the startup probe passes")
        assert (probe(first, "liveness"), probe(first, "readiness")) == (200, 503)

        for node, pod_name in zip(others, POD_NAMES[1:], strict=True):
            start_pod(cluster, node, pod_name)
        cluster.wait(
            lambda: all(probe(node, "readiness") == 200 for node in cluster.nodes),
            "every readiness probe passes",
            deadline_s=60,
        )
        assert (first.data / "data" / "root-keys").exists()
        assert [first.admin(path)[0] for path in ("/status", "/metrics", "/scrub")] == [401] * 3
        status = subprocess.run(
            [sys.executable, "-m", "sos", "status"],
            capture_output=True, text=True, cwd=REPOSITORY, check=False,
            env=pod_variables(cluster, first, POD_NAMES[0]),
        )  # fmt: skip
        assert POD_NAMES[2] in status.stdout, status.stderr

        assert [cluster.stop_node(node) for node in others] == [0] * len(others)
        cluster.wait(lambda: probe(first, "readiness") == 503, "the last pod is not ready")
        assert probe(first, "liveness") == 200
