"""The requests about snapshots and bucket settings, which go to a node's S3 port."""

import asyncio
import json
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import click

from sos.admin.client import for_terminal
from sos.admin.messages import JsonObject
from sos.base.errors import SosError
from sos.base.timing.backoff import Backoff
from sos.cli.live_display import LiveLine
from sos.cli.options import fail
from sos.cli.target.profile import profile_flag
from sos.cli.target.resolver import current_target
from sos.cli.target.s3_port import RETRY
from sos.host.shell import join_words
from sos.tools.transfer.s3_client import RetryPolicy, S3Client
from sos.tools.transfer.s3_replies import Reply, S3Refused
from sos.tools.transfer.s3_settings import S3Settings

_FIRST_POLL_S: Final = 0.05
_POLL_S_MAX: Final = 0.5
_ADMIN_FLAGS: Final = ("admin", "admin_ca", "admin_token_file", "data")
_USE_S3_PORT: Final = "use the S3 port of SOS"
_NEXT_STEPS: Final = {
    "": _USE_S3_PORT,  # The reply is not an S3 error, as from the admin port.
    "NotImplemented": "this needs SOS, and a new option needs an upgraded node",
    "DeniedReaders": "the flag for that is --allow-denied-readers",
    "NoSuchBucket": "the first argument is the bucket, and `sos bucket list` shows the buckets",
    "NoSuchSnapshot": "`sos snapshot list {bucket}` shows the snapshots",
    "TimeOutsideHistory": "`sos bucket history {bucket}` shows the window, and --keep changes it",
}


class SnapshotApi:
    """Sends blocking requests about one bucket. Every method raises SosError if it fails."""

    def __init__(self, runner: asyncio.Runner, client: S3Client, bucket: str) -> None:
        self.bucket = bucket
        self._runner = runner
        self._client = client

    def overview(self) -> JsonObject:
        """Return the bucket's window, schedule, retained bytes and running tasks."""
        return self._send("GET", "snapshots", {"limit": 1})

    def bucket_names(self) -> list[str]:
        """Return every bucket that the key may list."""
        listing = self._runner.run(self._client.request("GET")).xml("ListAllMyBucketsResult")
        return [bucket.findtext("Name") or "" for bucket in listing.iterfind("Buckets/Bucket")]

    def pages(self, resource: str, arguments: JsonObject) -> Iterator[JsonObject]:
        yield (page := self._send("GET", resource, arguments))
        while page["next"] is not None:
            yield (page := self._send("GET", resource, {**arguments, "after": page["next"]}))

    def change(self, method: str, resource: str, arguments: JsonObject) -> JsonObject:
        """Send a write, unless the store would mistake it for CreateBucket or DeleteBucket."""
        try:
            self.overview()
        except S3Refused as error:
            if error.code != "AccessDenied":  # A key may create snapshots without reading them.
                raise
        return self._send(method, resource, arguments)

    def set_history(self, keep_s: int) -> None:
        """Set how long the bucket keeps every state. 0 turns history off."""
        self.change("PUT", "history", {"keep-s": keep_s})

    def setting(self, method: str, resource: str, body: bytes = b"") -> Reply:
        """Read, write or delete one of S3's bucket settings, such as ``lifecycle``."""
        query = [(name, "") for name in resource.split("&")]
        request = self._client.request(method, self.bucket, query=query, body=body)
        return self._runner.run(request)

    def run_task(self, kind: str, arguments: JsonObject) -> JsonObject:
        """Start a rollback or a fork, show its progress, and return the finished task."""
        unfinished = f"a {kind} that has started continues: see `sos snapshot list {self.bucket}`"
        task: JsonObject = {}
        try:
            task = self.change("POST", kind, arguments)
            task = self.wait_for(task)
        except KeyboardInterrupt:
            cancel = command_line("task", "cancel", task.get("id", "ID"), "--bucket", self.bucket)
            fail(f"interrupted, but {unfinished}, or stop it with `{cancel}`", 130)
        except SosError as error:
            if not task:
                raise
            fail(f"{error} ({unfinished})")
        if refusal := task["error"]:
            if refusal["code"] == "TaskCancelled":
                fail(f"the {kind} was cancelled, and changed nothing")
            key = f" (key {refusal['key']!r})" if refusal["key"] else ""
            cause = for_terminal(f"{refusal['code']}: {refusal['message'].rstrip('.')}{key}")
            fail(f"the {kind} was refused, and changed nothing: {cause}")
        return task

    def wait_for(self, task: JsonObject) -> JsonObject:
        """Show a task's progress, and return its final state."""
        backoff = Backoff(_FIRST_POLL_S, _POLL_S_MAX)
        with LiveLine() as line:
            while task["state"] not in ("done", "refused"):
                line.show(describe_task(task))
                time.sleep(backoff.next_pause_s())
                task = self._send("GET", "task", {"id": task["id"]})
        return task

    def _send(self, method: str, resource: str, arguments: JsonObject) -> JsonObject:
        query = [(name, str(value)) for name, value in arguments.items() if value is not None]
        query.append((f"sos-{resource}", ""))
        headers = {"amz-sdk-invocation-id": str(uuid.uuid4())}  # A retry gets the first result.
        request = self._client.request(method, self.bucket, query=query, headers=headers)
        try:
            reply = self._runner.run(request)
        except S3Refused as error:
            if error.is_transient or error.code not in _NEXT_STEPS:
                raise
            fail(f"{error.cause}; {_NEXT_STEPS[error.code].format(bucket=self.bucket)}")
        try:
            return {} if reply.status == 204 else dict(json.loads(reply.body))
        except TypeError, ValueError:
            fail(f"{self._client.endpoint} has no snapshots: {_USE_S3_PORT}")


@contextmanager
def connect(settings: S3Settings, bucket: str, retry: RetryPolicy = RETRY) -> Iterator[SnapshotApi]:
    with asyncio.Runner() as runner:
        client = S3Client(settings, retry)
        try:
            yield SnapshotApi(runner, client, bucket)
        finally:
            runner.run(client.__aexit__())


def command_line(*words: str, flags: tuple[str, ...] = ("endpoint", *_ADMIN_FLAGS)) -> str:
    """Return a command with the flags by which the running one has selected its cluster."""
    line = ["sos", *words]
    for flag in flags:
        if value := click.get_current_context().params.get(flag):
            line += [f"--{flag.replace('_', '-')}", value]
    if flags and (profile := profile_flag()):
        line += ["--profile", profile]
    return join_words(line)


def admin_command_line(*words: str) -> str:
    """Like ``command_line``, for a command that calls the admin port.

    If only the S3 port is known, a placeholder keeps the command away from another cluster.
    """
    target = current_target()
    is_known = bool(target.admin_flags or target.data_flag)
    if not is_known and not click.get_current_context().params["endpoint"]:
        is_known = target.is_admin_given or bool(target.directory)
    if is_known and not target.agreement.conflict:
        return command_line(*words, flags=_ADMIN_FLAGS)
    return command_line(*words, "--admin", "HOST:PORT", flags=())


def describe_task(task: JsonObject) -> str:
    """Describe the progress of a running rollback or fork."""
    goal = task["target"] if task["kind"] == "fork" else task["snapshot"]
    progress = f"{task['restored'] + task['deleted']:,} of about {task['total']:,} keys"
    return f"{task['kind']} to {goal}: {progress if task['state'] == 'applying' else task['state']}"
