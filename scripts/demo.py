"""Install SOS, start three nodes on this machine, and run a short walkthrough.

    python3 scripts/demo.py              keep the cluster running afterwards, until Ctrl-C
    python3 scripts/demo.py --once       exit after the walkthrough, with 0 if every step passed
    python3 scripts/demo.py --s3-port N  node k serves S3 on port N + k - 1 (default 9000)

The script needs only Python 3.15+ and a package index. On macOS and Windows it starts one node.
"""

import argparse
import base64
import hashlib
import http.client
import json
import os
import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree

from _environment import ROOT, run_inside

if TYPE_CHECKING:
    from sos.cli.trials.demo_running import RunningDemo

BUCKET = "walk"
LARGE_BYTES = 64 * 1024 * 1024
SNAPSHOT = "before-the-accident"
STAY = -1  # result of the walkthrough that keeps the cluster running
_NAMESPACE = "{http://s3.amazonaws.com/doc/2006-03-01/}"


class StepFailed(Exception):
    """A step of the walkthrough did not have the expected result."""


class Walkthrough:
    """Stores files, undoes an accident, commits a transaction, and kills and restarts a node."""

    def __init__(self, *, once: bool) -> None:
        self._once = once
        self._stored: dict[str, str] = {}  # key -> SHA-256

    def __call__(self, control: RunningDemo) -> int:
        """Run the steps and return the exit code, or ``STAY`` to keep the cluster running."""
        self._control = control
        self._keys = control.root_keys()
        self._region = control.configs[0].s3.region
        self._is_cluster = len(control.configs) > 1
        try:
            self._run()
        except (StepFailed, OSError, http.client.HTTPException) as error:
            control.console.print(f"[bold red]failed[/]: {error}")
            return 1
        control.console.print("[bold green]every step passed[/]")
        return 0 if self._once else STAY

    # --- steps ---
    def _run(self) -> None:
        files = {
            path.relative_to(ROOT).as_posix(): path.read_bytes()
            for path in sorted(ROOT.glob("docs/**/*.md"))
        }
        files["large.bin"] = os.urandom(LARGE_BYTES)
        answer = self._request(1, "PUT", "")
        if answer[0] not in (200, 409):
            raise StepFailed(f"cannot create the bucket: {answer}")
        self._step(
            f"stored {len(files)} files, one of 64 MiB, through node 1",
            lambda: self._store(1, files),
        )
        self._step(
            f"read every one byte for byte through node {self._via(2)}", lambda: self._read(2)
        )
        self._step(f"listed them through node {self._via(3)}", lambda: self._list(3))
        self._undo_an_accident()
        self._commit_a_transaction()
        if self._is_cluster:
            self._lose_one_node()
        else:
            self._step("killed the node", lambda: self._control.kill(1))
            self._step("started the node again; it is ready", lambda: self._restart(1))
            self._step("every file is still there", lambda: self._verify(1))

    def _lose_one_node(self) -> None:
        self._step("killed node 1 (SIGKILL)", lambda: self._control.kill(1))
        self._step(
            "stored another file through node 2",
            lambda: self._store(2, {"after-the-kill.txt": b"still here\n"}),
        )
        self._step("read everything through node 3", lambda: self._read(3))
        self._step("started node 1 again; it is ready", lambda: self._restart(1))
        self._step("read everything through node 1", lambda: self._read(1))
        self._step("node 1 holds every blob again", lambda: self._in_sync("n1"))

    def _undo_an_accident(self) -> None:
        before = dict(self._stored)
        guides = [key for key in before if key.startswith("docs/guides/")]

        def take_snapshot() -> None:
            self._call(1, "PUT", {"sos-snapshots": "", "name": SNAPSHOT})

        def damage() -> None:
            for key in guides:
                self._call(1, "DELETE", {}, key=key, expected=204)
                del self._stored[key]
            self._store(1, {"large.bin": b"oops\n", "stray.tmp": b"oops\n"})
            self._verify(2)

        self._step(f"took the snapshot {SNAPSHOT}", take_snapshot)
        self._step(f"an accident: deleted {len(guides)} files, overwrote one, added one", damage)
        self._step("rolled the bucket back to the snapshot", self._roll_back)
        self._stored = before
        self._step("every file is back byte for byte, and no other", lambda: self._verify(3))

    def _roll_back(self) -> None:
        task = json.loads(self._call(2, "POST", {"sos-rollback": "", "snapshot": SNAPSHOT}))
        end = time.monotonic() + 60
        while task["state"] != "done":
            if task["state"] == "refused" or time.monotonic() > end:
                raise StepFailed(f"the rollback did not finish: {task}")
            time.sleep(0.1)
            task = json.loads(self._call(2, "GET", {"sos-task": "", "id": task["id"]}))

    def _commit_a_transaction(self) -> None:
        def commit() -> None:
            self._publish("first.csv", expected=200)
            self._stored["table/first.csv"] = self._stored.pop("staging/first.csv")
            self._stored["table/manifest"] = hashlib.sha256(b"first.csv").hexdigest()
            self._verify(2, "table/")

        def conflict() -> None:
            self._publish("second.csv", expected=412)
            self._verify(3, "table/")

        self._step("one transaction moved a file into a table and wrote its manifest", commit)
        self._step("a conflicting transaction was refused, and changed nothing", conflict)

    def _publish(self, name: str, *, expected: int) -> None:
        """Stage a file, and move it into the table unless the table has a manifest already."""
        self._store(1, {f"staging/{name}": f"rows of {name}\n".encode()})
        manifest = base64.b64encode(name.encode()).decode()
        transaction = {
            "conditions": [{"key": "table/manifest", "if_none_match": "*"}],
            "operations": [
                {"op": "move", "key": f"table/{name}", "from": f"staging/{name}"},
                {"op": "put", "key": "table/manifest", "data": manifest},
            ],
            "token": name,
        }
        body = json.dumps(transaction).encode()
        self._call(1, "POST", {"sos-transaction": ""}, body=body, expected=expected)

    def _step(self, what: str, action: Callable[[], None]) -> None:
        start = time.monotonic()
        action()
        self._control.console.print(
            f"  [green]ok[/] {what} [dim]({time.monotonic() - start:.1f} s)[/]"
        )

    def _store(self, node: int, files: dict[str, bytes]) -> None:
        for key, body in files.items():
            status, _, _ = self._retried(node, "PUT", key, body)
            if status != 200:
                raise StepFailed(f"PUT {key} through node {self._via(node)}: {status}")
            self._stored[key] = hashlib.sha256(body).hexdigest()

    def _verify(self, node: int, prefix: str = "") -> None:
        """Check the names of all objects, and the bytes of those below ``prefix``."""
        self._list(node)
        self._read(node, prefix)

    def _read(self, node: int, prefix: str = "") -> None:
        for key, digest in self._stored.items():
            if not key.startswith(prefix):
                continue
            status, body, _ = self._retried(node, "GET", key)
            if status != 200 or hashlib.sha256(body).hexdigest() != digest:
                raise StepFailed(
                    f"GET {key} through node {self._via(node)}: {status}, {len(body)} bytes"
                )

    def _list(self, node: int) -> None:
        body = self._call(node, "GET", {"list-type": "2"})
        keys = {e.text for e in ElementTree.fromstring(body).iter(f"{_NAMESPACE}Key")}
        if wrong := keys.symmetric_difference(self._stored):
            raise StepFailed(
                f"the listing of node {self._via(node)} has missing or extra keys: {wrong}"
            )

    def _restart(self, node: int) -> None:
        self._control.restart_node(node)
        self._control.wait_ready(node)

    def _in_sync(self, name: str) -> None:
        end = time.monotonic() + 60
        while time.monotonic() < end:
            members = self._control.status(2)["members"]
            assert isinstance(members, list)
            if any(member["name"] == name and member["in_sync"] for member in members):
                return
            time.sleep(0.1)
        raise StepFailed(f"{name} is not in sync after 60 s")

    # --- requests ---
    def _via(self, node: int) -> int:
        """Return the node that gets the requests for ``node``."""
        return node if self._is_cluster else 1

    def _call(
        self,
        node: int,
        method: str,
        query: dict[str, str],
        *,
        key: str = "",
        body: bytes = b"",
        expected: int = 200,
    ) -> bytes:
        """Return the body of the response, which must have the status ``expected``."""
        status, answer, _ = self._retried(node, method, key, body, tuple(query.items()))
        if status != expected:
            raise StepFailed(
                f"{method} {key or query} through node {self._via(node)}: {status} {answer!r}"
            )
        return answer

    def _retried(
        self,
        node: int,
        method: str,
        key: str,
        body: bytes = b"",
        query: tuple[tuple[str, str], ...] = (),
    ) -> tuple[int, bytes, str]:
        """Send a request and, like any S3 client, retry for a while on 500 and 503."""
        end = time.monotonic() + 20
        while True:
            answer = self._request(node, method, key, body, query)
            if answer[0] not in (500, 503) or time.monotonic() > end:
                return answer
            time.sleep(0.1)

    def _request(
        self,
        node: int,
        method: str,
        key: str,
        body: bytes = b"",
        query: tuple[tuple[str, str], ...] = (),
    ) -> tuple[int, bytes, str]:
        from sos.cli.trials.demo_examples import presign

        path = f"/{BUCKET}/{quote(key, safe='/-_.~')}" if key else f"/{BUCKET}"
        url = presign(
            method, self._control.endpoint(self._via(node)), path,
            access_key=self._keys.access_key, secret_key=self._keys.secret_key,
            region=self._region, query=query,
        )  # fmt: skip
        parts = urlsplit(url)
        connection = http.client.HTTPConnection(parts.netloc, timeout=60)
        try:
            connection.request(method, f"{parts.path}?{parts.query}", body=body or None)
            response = connection.getresponse()
            return response.status, response.read(), response.headers.get("ETag", "")
        finally:
            connection.close()


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--once", action="store_true", help="exit after the walkthrough")
    parser.add_argument(
        "--s3-port", type=int, default=9000, help="S3 port of node 1 (default 9000)"
    )
    parser.add_argument(
        "--admin-port", type=int, default=9400, help="admin port of node 1 (default 9400)"
    )
    arguments = parser.parse_args()
    run_inside("run")
    from sos.base.errors import StartRefused
    from sos.cli.trials.demo import run_demo

    try:
        return run_demo(
            s3_port=arguments.s3_port,
            admin_port=arguments.admin_port,
            walk=Walkthrough(once=arguments.once),
        )
    except StartRefused as error:
        print(f"sos: {error}", file=sys.stderr)
        return error.exit_code


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:  # raised before the demo installs its own handler
        sys.exit(130)
