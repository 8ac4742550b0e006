"""Helm installs, upgrades and rolls back real nodes through a real Kubernetes control plane.

The test takes the place of the scheduler and the kubelet.
"""

import os
import shutil

import pytest

from sos import __version__
from sos.cli.operations.status import fetch
from tests.support.cluster.control_plane import ControlPlane, wait
from tests.support.cluster.helm import CHART, Kubelet, find, helm, released_chart
from tests.support.cluster.nodes import Cluster, free_ports
from tests.support.cluster.operator import s3_client

VALUES = {
    "replicas": 3,
    "storageNodes": {"replicas": 1},
    "blobReplicas": 2,
    "environment": {"SOS_GATEWAYS": 1},
    "buckets": [{"name": "photos"}],
}
KINDS = {
    "Secret": "api/v1",
    "ConfigMap": "api/v1",
    "StatefulSet": "apis/apps/v1",
    "Job": "apis/batch/v1",
}


class Release:
    def __init__(self, plane, cluster):
        self.plane, self.cluster = plane, cluster
        self.objects, self.stopped = {}, []

    def helm(self, *words, values=None):
        return helm(*words, values=values, kubeconfig=self.plane.kubeconfig)

    def apply(self, *words, values=None):
        """Run Helm, and start the rollout job under its service account."""
        done = self.helm(*words, values=values)
        assert done.returncode == 0, done.stderr
        resources = [
            {**one, "kind": kind}
            for kind, group in KINDS.items()
            for one in self.plane.request("GET", f"{kind.lower()}s", group=group)["items"]
        ]
        self.kubelet = kubelet = Kubelet(self.cluster, resources, {})
        spec = find(resources, "Job", "sos-rollout-.*")["spec"]["template"]["spec"]
        path = f"serviceaccounts/{spec['serviceAccountName']}/token"
        account = self.plane.directory
        token = self.plane.request("POST", path, {"spec": {}})["status"]["token"]
        (account / "token").write_text(token)
        (account / "namespace").write_text("default")
        (account / "ca.crt").write_text(self.plane.authority.read_text())
        kubelet.replacements["/var/run/secrets/kubernetes.io/serviceaccount"] = str(account)
        kubelet.variables["KUBERNETES_SERVICE_HOST"] = "127.0.0.1"
        kubelet.variables["KUBERNETES_SERVICE_PORT"] = str(self.plane.port)
        self.stopped = []
        return self.plane.spawn("rollout", **kubelet.launch("rollout", spec, spec["containers"][0]))

    def run_until_logged(self, text):
        def is_logged():
            for pod in self.plane.request("GET", "pods")["items"]:
                self.sync(pod)
            return text in (self.plane.directory / "rollout.log").read_text()

        wait(is_logged, f"the job logs {text!r}")

    def sync(self, pod):
        name = pod["metadata"]["name"]
        node = self.kubelet.pods[name]
        if "deletionTimestamp" in pod["metadata"]:
            self.cluster.stop_node(node, deadline_s=60)
            self.stopped.append(name)
            self.read_and_write()
            self.plane.request("DELETE", f"pods/{name}", {"gracePeriodSeconds": 0})
        elif "nodeName" not in pod["spec"]:
            binding = {"metadata": {"name": name}, "target": {"name": "machine"}}
            self.plane.request("POST", f"pods/{name}/binding", binding)
            self.kubelet.start(name, pod["spec"])
        else:
            ready = {"type": "Ready", "status": str(node.admin("/readyz")[0] == 200)}
            status = {"phase": "Running", "conditions": [ready]}
            self.plane.request("PATCH", f"pods/{name}/status", {"status": status})

    def read_and_write(self):
        keys = self.kubelet.secret("sos")
        node = next(node for node in self.cluster.nodes if node.is_running())
        s3 = s3_client(node, keys["rootUser"], keys["rootPassword"])
        for key, body in self.objects.items():
            assert s3.get_object(Bucket="photos", Key=key)["Body"].read() == body
        for _ in range(10):
            key, body = str(len(self.objects)), os.urandom(20_000)
            s3.put_object(Bucket="photos", Key=key, Body=body)
            self.objects[key] = body

    def secrets(self):
        return [self.kubelet.secret(name) for name in ("sos", "sos-cluster")]


@pytest.fixture
def release(tmp_path):
    with Cluster(tmp_path, count=4) as cluster:
        taken = [port for n in cluster.nodes for port in (n.node_port, n.s3_port, n.admin_port)]
        with ControlPlane(tmp_path, free_ports(3, beside=taken)) as plane:
            plane.start()
            yield Release(plane, cluster)


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba, to install etcd")
@pytest.mark.timeout(1800)
def test_data_and_secrets_stay_available_through_upgrades(release):
    upgrade, finished = ("upgrade", "--install", "sos", CHART), "all 4 pods are up to date"
    release.apply(*upgrade, values=VALUES)
    release.run_until_logged(finished)
    done = release.kubelet.run(find(release.kubelet.resources, "Job", "sos-provision-.*"))
    assert done.returncode == 0, done.stderr
    release.read_and_write()
    secrets = release.secrets()

    job = release.apply(*upgrade, values=VALUES | {"minioMode": True})
    release.run_until_logged(finished)
    assert job.wait() == 0
    assert release.stopped == ["sos-storage-0", "sos-2", "sos-1", "sos-0"]

    job = release.apply(*upgrade, values=VALUES | {"environment": {"SOS_MISSPELT": 1}})
    release.run_until_logged("sos-storage-0 is not ready")
    job.kill()
    release.apply("rollback", "sos")
    release.run_until_logged(finished)
    assert release.stopped == ["sos-storage-0"]
    assert release.secrets() == secrets

    for change, message in (
        ({"replicas": 5}, "replicas must stay 3"),
        ({"storageNodes": {"replicas": 0}}, "sos member remove"),
        ({"rootPassword": "another-password"}, "sos key rotate-root"),
    ):
        assert message in release.helm(*upgrade, values=VALUES | change).stderr

    assert release.helm("uninstall", "sos").returncode == 0
    release.apply(*upgrade, values=VALUES)
    assert release.secrets() == secrets


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba, to install etcd")
@pytest.mark.timeout(1800)
def test_upgrade_from_the_released_chart_has_a_way_back(release, tmp_path):
    def run_jobs(version, *words, values=None):
        release.apply(*words, values=values)
        release.run_until_logged("all 4 pods are up to date")
        done = release.kubelet.run(find(release.kubelet.resources, "Job", "sos-provision-.*"))
        assert done.returncode == 0, done.stderr
        release.read_and_write()
        admins = map(release.kubelet.admin, release.kubelet.pods)
        assert {fetch(admin)["version"] for admin in admins} == {version}

    run_jobs("0.9.0", "install", "sos", released_chart(tmp_path), values=VALUES)
    run_jobs(__version__, "upgrade", "sos", CHART, "--reuse-values")
    run_jobs("0.9.0", "rollback", "sos")
