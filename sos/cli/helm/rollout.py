"""`sos helm rollout`: replaces outdated pods, each only when the cluster can do without it.

A StatefulSet's own rolling update ignores disruption budgets, other StatefulSets and missing
replicas.
"""

import json
import ssl
import time
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final

import click
from msgspec import Struct

from sos.admin.messages import JsonObject
from sos.base.errors import SosError
from sos.base.features import LEVEL_SERVED_MIN
from sos.cli.operations.member import reasons_to_keep_running
from sos.cli.operations.status import fetch
from sos.cli.options import DIRECTORY, TRIMMED
from sos.cli.target.flags import admins_option
from sos.net.address import Address
from sos.status.status_types import ClusterStatus, parse_status

_POLL_INTERVAL_S: Final = 2
_RESPONSE_S_MAX: Final = 10


class NotYet(Exception):
    """No pod can be replaced now. The message gives the reason."""


class Pod(Struct, frozen=True, kw_only=True):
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
        metadata = found["metadata"]
        status = found["status"]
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
        connection = HTTPSConnection(self._address, timeout=_RESPONSE_S_MAX, context=self._tls)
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
    """Ask the first voter that serves, as `sos member may-stop` does. Raises: NotYet."""
    reasons = ["no voter serves"]
    for admin in admins:
        try:
            status = parse_status(fetch(admin, timeout_s=_RESPONSE_S_MAX))
            if isinstance(status, ClusterStatus) and status.ready:
                _require_level(status)
                reasons = reasons_to_keep_running(admin, status, pod.member)
                break
        except SosError as error:
            reasons.append(str(error))
    if reasons:
        raise NotYet(f"{pod.name} must not stop: {'; '.join(reasons)}")


def _require_level(status: ClusterStatus) -> None:
    """Raise NotYet if a new pod would not serve beside the others."""
    if (status.level or 0) < LEVEL_SERVED_MIN:
        raise NotYet(
            f"pods are replaced one at a time only from feature level {LEVEL_SERVED_MIN}: run "
            "`sos cluster raise-level` in a pod of 0.9.0, or delete all pods at once"
        )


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


@click.command()
@admins_option
@click.option("--api", metavar="URL", type=TRIMMED, required=True, help="The Kubernetes API.")
@click.option(
    "--service-account",
    metavar="DIR",
    type=DIRECTORY,
    required=True,
    help="The directory with the service account's token, namespace and ca.crt.",
)
@click.option(
    "--revision", type=TRIMMED, required=True, help="The StatefulSets' annotation sos/revision."
)
@click.option(
    "--stateful-set",
    "sets",
    metavar="NAME",
    type=TRIMMED,
    required=True,
    multiple=True,
    help="A StatefulSet of the release (repeatable).",
)
def rollout(
    admins: Sequence[Address], api: str, service_account: str, revision: str, sets: Sequence[str]
) -> None:
    """Replace outdated pods one at a time, when `sos member may-stop` allows it.

    The command keeps no state, so it can be restarted at any point.
    """
    kubernetes = Kubernetes(api, Path(service_account))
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
        time.sleep(_POLL_INTERVAL_S)
