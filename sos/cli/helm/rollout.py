"""Replaces outdated pods one at a time, each only when the cluster can do without it.

A StatefulSet's own rolling update ignores disruption budgets, other StatefulSets and missing
replicas. This job keeps no state, so it can be restarted at any point.
"""

import json
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import click

from sos.admin.client import send_request
from sos.admin.messages import JsonObject
from sos.base.errors import SosError
from sos.cli.operations.status import fetch
from sos.cli.options import admins_option
from sos.cluster.health.status_types import parse_status
from sos.cluster.health.stop_check import reasons_not_to_stop
from sos.net.address import Address

POLL_INTERVAL_S = 2
RESPONSE_S_MAX = 10
TEST_WRITES_S_MAX = 90  # A node waits up to a minute for disks that sleep.


class NotYet(Exception):
    """No pod can be replaced now. The message gives the reason."""


@dataclass(frozen=True, kw_only=True)
class Pod:
    name: str
    uid: str
    member: str
    is_outdated: bool
    is_ready: bool


class Kubernetes:
    """The Kubernetes API, with the credentials in a service account's directory."""

    def __init__(self, url: str, account: Path) -> None:
        self._address = url.removeprefix("https://")
        self._account = account
        self._namespace = (account / "namespace").read_text()
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(account / "ca.crt")

    def pods(self, name: str, revision: str) -> list[Pod]:
        """Return all pods of a StatefulSet. Raises: NotYet, while one is absent or terminating."""
        found = self._request("GET", "apis/apps/v1", f"statefulsets/{name}")
        metadata, status = found["metadata"], found["status"]
        # This also stops the job of an earlier upgrade.
        if metadata["annotations"]["sos/revision"] != revision:
            raise NotYet(f"the StatefulSet {name} belongs to another revision of the release")
        if status.get("observedGeneration") != metadata["generation"]:
            raise NotYet(f"Kubernetes has not processed the StatefulSet {name}")
        indexes = range(found["spec"]["replicas"])
        return [self._pod(name, index, status["updateRevision"]) for index in indexes]

    def _pod(self, set_name: str, index: int, wanted_hash: str) -> Pod:
        name = f"{set_name}-{index}"
        found = self._request("GET", "api/v1", f"pods/{name}")
        metadata = found["metadata"]
        if "deletionTimestamp" in metadata:
            raise NotYet(f"{name} is terminating")
        conditions = {row["type"]: row["status"] for row in found["status"].get("conditions", ())}
        return Pod(
            name=name,
            uid=metadata["uid"],
            member=f"{metadata['labels']['sos/role']}-{index}",
            is_outdated=metadata["labels"]["controller-revision-hash"] != wanted_hash,
            is_ready=conditions.get("Ready") == "True",
        )

    def stop(self, pod: Pod) -> None:
        """Evict a ready pod, so that the disruption budget excludes a simultaneous drain."""
        options = {"preconditions": {"uid": pod.uid}}
        if pod.is_ready:
            eviction = {
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod.name},
                "deleteOptions": options,
            }
            self._request("POST", "api/v1", f"pods/{pod.name}/eviction", eviction)
        else:
            self._request("DELETE", "api/v1", f"pods/{pod.name}", options)

    def _request(self, method: str, group: str, resource: str, body: object = None) -> JsonObject:
        path = f"/{group}/namespaces/{self._namespace}/{resource}"
        token = (self._account / "token").read_text()  # The kubelet renews the file.
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        connection = HTTPSConnection(self._address, timeout=RESPONSE_S_MAX, context=self._tls)
        try:
            with closing(connection):
                connection.request(method, path, json.dumps(body) if body else None, headers)
                response = connection.getresponse()
                document: JsonObject = json.load(response)
        except (OSError, HTTPException, ValueError) as error:
            raise NotYet(f"the Kubernetes API does not answer: {error}") from error
        if response.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise NotYet(f"{method} {resource}: {document.get('message')}")
        return document


def require_may_stop(pod: Pod, admins: Sequence[Address]) -> None:
    """Ask the first voter that serves, as `sos member may-stop` does. Raises: NotYet.

    A voter of an older release cannot test the disks. Its status decides only if no other can.
    """
    reasons = ["no voter serves"]
    is_allowed_by_status = False
    for admin in admins:
        try:
            status = parse_status(fetch(admin, timeout_s=RESPONSE_S_MAX))
        except SosError as error:
            reasons.append(str(error))
            continue
        if not status.ready:
            continue
        answer = reasons_not_to_stop(status, pod.member) or ask_with_test_writes(pod, admin)
        if answer is not None:
            reasons = answer
            break
        is_allowed_by_status = True
    else:
        if is_allowed_by_status:
            return
    if reasons:
        raise NotYet(f"{pod.name} must not stop: {'; '.join(reasons)}")


def ask_with_test_writes(pod: Pod, admin: Address) -> list[str] | None:
    """Return the node's reasons, or None if it knows no such route or no such member."""
    # This job may run in the image of an older release, which has no name for the route.
    path = f"/may-stop/{pod.member}"
    try:
        response = send_request(admin, "GET", path, timeout_s=TEST_WRITES_S_MAX)
    except SosError as error:
        return [str(error)]
    if response.status == HTTPStatus.NOT_FOUND:
        return None
    reasons = response.field("reasons") if response.status == HTTPStatus.OK else None
    return reasons if isinstance(reasons, list) else [f"{admin} answers HTTP {response.status}"]


def next_pod(pods: Sequence[Pod], admins: Sequence[Address]) -> Pod | None:
    """Return the pod to replace now, or None if all are current and ready. Raises: NotYet."""
    unready = [pod for pod in pods if not pod.is_ready]
    # Unready pods go first, because this upgrade may be what repairs them.
    outdated = [pod for pod in unready or pods if pod.is_outdated]
    if not outdated:
        if unready:
            raise NotYet(f"{unready[0].name} is not ready")
        return None
    # If no pod serves, there is no availability to protect, and no node to ask.
    if len(unready) < len(pods):
        require_may_stop(outdated[-1], admins)
    return outdated[-1]


@click.command(help=__doc__)
@admins_option
@click.option("--api", required=True)
@click.option("--account", required=True, type=Path)
@click.option("--revision", required=True)
@click.option("--stateful-set", "sets", required=True, multiple=True)
def main(
    admins: Sequence[Address], api: str, account: Path, revision: str, sets: Sequence[str]
) -> None:
    kubernetes = Kubernetes(api, account)
    shown = ""
    while True:
        try:
            pods = [pod for name in sets for pod in kubernetes.pods(name, revision)]
            pod = next_pod(pods, admins)
            if pod is None:
                click.echo(f"all {len(pods)} pods are up to date and ready")
                return
            kubernetes.stop(pod)
            message = f"replacing {pod.name}"
        except NotYet as reason:
            message = f"waiting: {reason}"
        if message != shown:
            click.echo(message)
            shown = message
        time.sleep(POLL_INTERVAL_S)


if __name__ == "__main__":
    main()
