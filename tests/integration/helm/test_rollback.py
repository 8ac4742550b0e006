"""`helm rollback` against a real Kubernetes API server takes away no storage node."""

import re
import shutil

import pytest

from tests.support.cluster.control_plane import ControlPlane
from tests.support.cluster.helm import CHART, Kubelet, find, helm, released_chart, render
from tests.support.cluster.nodes import Cluster, free_ports
from tests.support.cluster.operator import s3_client
from tests.support.s3.minio import outcome

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("micromamba"), reason="needs micromamba, to install etcd"),
    pytest.mark.timeout(900),
]


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("plane"), free_ports(3)) as plane:
        plane.start()
        yield plane


class Release:
    def __init__(self, plane, name):
        self.plane, self.name = plane, name

    def helm(self, command, *words, values=None, error=""):
        done = helm(command, self.name, *words, values=values, kubeconfig=self.plane.kubeconfig)
        assert bool(done.returncode) == bool(error), done.stderr
        assert error in done.stderr
        return done

    def upgrade(self, count, chart=CHART, *, flags=(), shrinks=False, error="", **values):
        nodes = {"replicas": 3, "storageNodes": {"replicas": count, "allowScaleDown": shrinks}}
        return self.helm("upgrade", chart, "--install", *flags, values=nodes | values, error=error)

    def fail_to_grow(self, count, flag):
        """Kubernetes refuses the jobs, which Helm applies after the StatefulSets."""
        jobs = {"resources": {"requests": {"cpu": "-1"}}}
        self.upgrade(count, flags=[flag], jobs=jobs, error="is invalid")

    def clear_refused_rollbacks(self):
        labels = f"owner=helm,name={self.name},status=pending-rollback"
        self.plane.request("DELETE", f"secrets?labelSelector={labels}")

    def resources(self, kind, group="api/v1"):
        path = f"{kind.lower()}s?labelSelector=app.kubernetes.io/instance={self.name}"
        found = self.plane.request("GET", path, group=group)["items"]
        return [{**one, "kind": kind} for one in found]

    def sizes(self):
        return [one["spec"]["replicas"] for one in self.resources("StatefulSet", "apis/apps/v1")]


def app(password):
    return [{"accessKey": "app", "secretKey": password, "policy": "read-only"}]


def test_rollback_is_refused_until_the_nodes_are_removed(plane):
    release = Release(plane, "grown")
    for count in (0, 1, 3):
        release.upgrade(count)
    jobs = release.resources("Job", "apis/batch/v1")

    for revision in ("1", "2"):
        release.helm("rollback", revision, error="holds-data")
        assert release.sizes() == [3, 3]
    assert release.resources("Job", "apis/batch/v1") == jobs

    release.clear_refused_rollbacks()
    release.upgrade(1, shrinks=True)
    release.helm("rollback", "2")
    assert release.sizes() == [3, 1]
    release.upgrade(2)
    release.helm("uninstall")
    assert release.sizes() == []


@pytest.mark.parametrize("flag", ["--cleanup-on-fail", "--rollback-on-failure"])
def test_failed_growth_keeps_its_nodes_until_they_are_removed(plane, flag):
    release = Release(plane, f"new{flag}")
    release.upgrade(1)
    release.fail_to_grow(3, flag)

    release.helm("rollback", "1", error="holds-data")
    assert release.sizes() == [3, 3]

    release.clear_refused_rollbacks()
    release.upgrade(1, shrinks=True)
    release.helm("rollback", "1")


@pytest.mark.parametrize("server_side", ["true", "false"])
@pytest.mark.parametrize("then", ["repeat", "shrink", "uninstall"])
def test_cleanup_after_a_failure_keeps_the_first_storage_nodes(plane, server_side, then):
    release = Release(plane, f"{then}-{server_side}")
    release.upgrade(0, flags=[f"--server-side={server_side}"])
    release.fail_to_grow(3, "--cleanup-on-fail")
    assert release.sizes() == [3, 3]
    release.upgrade(0, error="sos member remove")

    if then == "repeat":
        release.upgrade(4)
        assert release.sizes() == [3, 4]
    elif then == "shrink":
        release.upgrade(0, shrinks=True)
        assert release.sizes() == [3]
    release.helm("uninstall")
    assert release.sizes() == []


def test_rollback_to_the_released_chart_is_guarded(plane, tmp_path):
    release = Release(plane, "released")
    release.upgrade(1, released_chart(tmp_path))
    release.upgrade(2)

    release.helm("rollback", "1", error="holds-data")
    assert release.sizes() == [3, 2]
    release.helm("uninstall")
    assert release.sizes() == []


def test_upgrade_does_not_forget_nodes_whose_stateful_set_was_deleted(plane):
    release = Release(plane, "sos-deleted")
    release.upgrade(2)
    plane.request("DELETE", "statefulsets/sos-deleted-storage", group="apis/apps/v1")

    release.upgrade(0, error="sos member remove")
    release.upgrade(2)
    assert release.sizes() == [3, 2]


def test_nodes_that_a_rollback_adds_are_guarded(plane):
    release = Release(plane, "regrown")
    release.upgrade(2)
    release.upgrade(1, shrinks=True)
    release.helm("rollback", "1")

    release.helm("rollback", "2", error="holds-data")
    assert release.sizes() == [3, 2]


def test_rendered_manifests_can_add_a_storage_node(plane):
    """`kubectl apply` stores the hooks as ordinary resources."""

    def guard(count):
        resources = render({"replicas": 3, "storageNodes": {"replicas": count}})
        found = find(resources, "ConfigMap", "sos-node-0-holds-data")
        return found | {"metadata": {"name": "applied"}}

    plane.request("POST", "configmaps", guard(0))
    assert plane.request("PUT", "configmaps/applied", guard(1))["data"] == {"storage-0": "member"}


def test_restored_job_keeps_passwords_and_replicas(plane, tmp_path):
    release = Release(plane, "sos")
    values = {"replicas": 1, "environment": {"SOS_GATEWAYS": 1}, "buckets": [{"name": "photos"}]}

    def resources():
        kinds = {"StatefulSet": "apis/apps/v1", "Job": "apis/batch/v1"}
        kinds |= dict.fromkeys(("Secret", "ConfigMap"), "api/v1")
        return [one for kind, group in kinds.items() for one in release.resources(kind, group)]

    release.upgrade(0, **values, blobReplicas=1, users=app("old-password"))
    release.upgrade(0, **values, users=app("new-password"))
    with Cluster(tmp_path, count=1) as cluster:
        kubelet = Kubelet(cluster, resources(), {})
        kubelet.start("sos-0")
        assert kubelet.run(find(kubelet.resources, "Job")).returncode == 0

        release.helm("rollback")
        kubelet.resources = resources()
        done = kubelet.run(find(kubelet.resources, "Job"))

        assert re.findall("(.*): applied", done.stdout) == ["bucket photos"], done.stderr
        s3 = s3_client(cluster.nodes[0], "app", "new-password")
        assert outcome(s3.list_objects_v2, Bucket="photos") == "ok"
