"""The rollout job and `sos member may-stop` protect a real cluster from the rendered chart."""

import os

import pytest

from sos.cli.helm.rollout import NotYet, Pod, next_pod
from tests.support.cluster.helm import Kubelet, find, render
from tests.support.cluster.nodes import ROOT_ACCESS_KEY, ROOT_SECRET_KEY, Cluster
from tests.support.cluster.operator import refusal, run, run_json, s3_client
from tests.support.samples.cluster_status import cluster_status

MEMBERS = ("voter-0", "voter-1", "voter-2", "storage-0")
VALUES = {
    "replicas": 3,
    "storageNodes": {"replicas": 1},
    "blobReplicas": 2,
    "minioMode": True,
    "rootUser": ROOT_ACCESS_KEY,
    "rootPassword": ROOT_SECRET_KEY,
    "environment": {"SOS_GATEWAYS": 1},
    "buckets": [{"name": "photos"}],
    "policies": [
        {"name": "all", "statements": [{"actions": ["s3:*"], "resources": ["arn:aws:s3:::*"]}]}
    ],
    "users": [{"accessKey": "app", "secretKey": "the-app-secret", "policy": "all"}],
}


def pods(*, current=(), unready=()):
    return [
        Pod(name=m, uid=m, member=m, is_outdated=m not in current, is_ready=m not in unready)
        for m in MEMBERS
    ]


def test_rollout_ends_when_all_pods_are_current_and_ready():
    assert next_pod(pods(current=MEMBERS), []) is None


def test_new_pod_that_never_becomes_ready_halts_the_rollout():
    with pytest.raises(NotYet, match="storage-0 is not ready"):
        next_pod(pods(current=["storage-0"], unready=["storage-0"]), [])


def test_without_an_answer_pods_are_replaced_only_if_none_serves():
    assert next_pod(pods(unready=MEMBERS), []).member == "storage-0"
    with pytest.raises(NotYet, match="no voter serves"):
        next_pod(pods(unready=MEMBERS[1:]), [])


def test_no_pod_is_replaced_below_the_level_from_which_a_new_pod_serves(monkeypatch):
    monkeypatch.setattr("sos.cli.helm.rollout.fetch", lambda *_, **__: cluster_status(level=20))
    with pytest.raises(NotYet, match=r"only from feature level 21: run `sos cluster raise-level`"):
        next_pod(pods(), [None])


@pytest.mark.timeout(600)
@pytest.mark.long
def test_voter_is_not_stopped_while_it_may_hold_a_last_replica(tmp_path):
    with Cluster(tmp_path, count=4) as cluster:
        kubelet = Kubelet(cluster, render(VALUES), {})
        first, admins = kubelet.pods["sos-0"], [kubelet.admin("sos-0")]

        def wait_for_decision(state, expected):
            def decision():
                try:
                    return f"replace {next_pod(state, admins).member}"
                except NotYet as reason:
                    return str(reason)

            cluster.wait(lambda: expected in decision(), expected, deadline_s=120)

        def wait_for_answer(member, exit_code):
            cluster.wait(
                lambda: run(first, "member", "may-stop", member).exit_code == exit_code,
                f"may-stop {member} exits with {exit_code}",
                deadline_s=120,
            )

        for pod in kubelet.pods:
            kubelet.start(pod)
        cluster.wait_ready(deadline_s=120)
        done = kubelet.run(find(kubelet.resources, "Job", "sos-provision-.*"))
        assert done.returncode == 0, done.stderr
        wait_for_answer("storage-0", 0)
        s3, body = s3_client(first, "app", "the-app-secret"), os.urandom(20_000)
        keys = [str(number) for number in range(30)]
        for key in keys:
            s3.put_object(Bucket="photos", Key=key, Body=body)
        cluster.wait(
            lambda: any(
                row.get("role") == "storage" and row["replica_count"]
                for row in run_json(first, "member", "list")
            ),
            "the storage node holds replicas",
            deadline_s=120,
        )
        wait_for_decision(pods(), "replace storage-0")

        cluster.stop_node(kubelet.pods["sos-storage-0"])

        # All voters run, and Kubernetes calls every pod ready.
        wait_for_decision(pods(current=["storage-0"]), "no second reachable replica")
        wait_for_answer("voter-2", 1)
        wait_for_decision(pods(unready=["storage-0"]), "replace storage-0")
        cluster.wait(
            lambda: "no member is named" in refusal(first, "member", "may-stop", "sos-2"),
            "a wrong name is refused",
        )

        kubelet.start("sos-storage-0")
        wait_for_decision(pods(current=["storage-0"]), "replace voter-2")
        cluster.stop_node(kubelet.pods["sos-2"])

        wait_for_decision(pods(current=MEMBERS[2:]), "too few voters")
        assert all(s3.get_object(Bucket="photos", Key=key)["Body"].read() == body for key in keys)
