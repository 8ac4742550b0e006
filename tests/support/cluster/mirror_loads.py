"""Workloads that write to a source, and check what its mirror shows meanwhile."""

import asyncio
import hashlib
import math
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

from sos.tools.checkers.prove.extensions.bank import Bank, put_operation, transaction
from sos.tools.checkers.prove.extensions.evidence import Evidence
from sos.tools.checkers.prove.extensions.replay import Change
from sos.tools.checkers.prove.extensions.session import Session
from sos.tools.checkers.prove.s3 import Endpoint, Store
from sos.tools.checkers.prove.workload import RequestRateLimiter, Tally
from tests.support.cluster.nodes import REPOSITORY
from tests.support.cluster.objects import ROOT

_PREFIX = "bank/"
_STATEMENTS = 900  # More than one step of a task applies, and fewer than one listing page holds.
_STATEMENTS_AT_ONCE = 100
_WRITER_REQUESTS_PER_S = 25
_READER_REQUESTS_PER_S = 25
_TIMEOUT_S = 60.0


class MirroredBank:
    """Runs the bank of `sos prove` on the source, and lists the target's bucket.

    There is one writer, so the source's states are known exactly. They are numbered from 1. The
    writer also replaces many statements at once, so that a round takes several log entries.
    """

    def __init__(self, source, target, bucket):
        self._source, self._target, self._bucket = source, target, bucket
        self._evidence = Evidence()
        self._bank = Bank(_PREFIX, self._evidence)
        self._etags = {}
        self._numbers = {}  # Of the source's states, by fingerprint.
        self._listings = []  # Each fingerprint of the target, and the states known by then.
        self._totals = set()
        self._stop_writing, self._abort = threading.Event(), threading.Event()
        self._threads = ThreadPoolExecutor(2)
        self._clients = []

    def __enter__(self):
        self._run(self._open, self._source)
        self._start(self._write, self._source, _WRITER_REQUESTS_PER_S)
        return self

    def __exit__(self, *error):
        self._abort.set()
        self._threads.shutdown()

    def start_reading(self):
        self._start(self._read, self._target, _READER_REQUESTS_PER_S)

    def written(self):
        """Return the number of the source's latest acknowledged state."""
        self._raise_failures()
        return len(self._numbers)

    def mirrored(self):
        """Return the number of the state that the target showed last, or 0 if it is not known."""
        self.check_listings()
        return self._numbers.get(self._listings[-1][0], 0) if self._listings else 0

    def assert_reached(self, number):
        shown = self._numbers.get(_fingerprint(self._run(self._list, self._target)))
        # A state has no number yet while its write is unacknowledged.
        assert shown is None or shown >= number, f"P34: the target shows {shown}, not {number}"

    def stop_writing(self):
        self._stop_writing.set()
        self._clients[0].result(_TIMEOUT_S)

    def check_listings(self):
        """Check each listing, except those that may show a write that is still unacknowledged."""
        self._raise_failures()
        decided = math.inf if self._clients[0].done() else len(self._numbers)
        shown = [self._numbers.get(one) for one, known in list(self._listings) if known < decided]
        assert None not in shown, "P33: the target showed a state that the source never had"
        assert shown == sorted(shown), "P33: the target returned to an older state"

    def check_final_state(self):
        assert self._run(self._list, self._target) == self._etags, "P33"
        self._run(self._bank.check_final_state, self._target)

    def _raise_failures(self):
        assert not self._evidence.violations
        for client in self._clients:
            if client.done():
                client.result()

    def _start(self, *arguments):
        self._clients.append(self._threads.submit(self._run, *arguments))

    def _run(self, work, cluster, requests_per_s=1000):
        """Run ``work`` with a session on all nodes, until it returns or the workload ends."""

        async def run():
            ends = [Endpoint(name=n.name, host=n.host, port=n.s3_port) for n in cluster.nodes]
            stores = [Store(end, ROOT, self._bucket, timeout_s=_TIMEOUT_S) for end in ends]
            limiter = RequestRateLimiter(requests_per_s)
            with closing(Session(stores, limiter, Tally(), self._evidence)) as session:
                task = asyncio.create_task(work(session))
                while not (await asyncio.wait([task], timeout=0.1))[0]:
                    if self._abort.is_set():
                        task.cancel()
                with suppress(asyncio.CancelledError):
                    return task.result()

        return asyncio.run(run())

    async def _open(self, session):
        await self._bank.open(session, has_large_parcel=False)
        self._bank.commits.clear()
        self._etags = await self._list(session)
        self._record([])

    async def _write(self, session):
        steps = (self._bank.transfer, self._bank.move, self._replace_statements)
        while not self._stop_writing.is_set():
            await steps[len(self._numbers) % len(steps)](session)
            if self._bank.commits:
                self._record(self._bank.commits.pop().changes)

    async def _replace_statements(self, session):
        numbers = session.random.sample(range(_STATEMENTS), _STATEMENTS_AT_ONCE)
        keys = [f"{_PREFIX}statement-{number}" for number in numbers]
        bodies, deleted = {key: os.urandom(16) for key in keys[::2]}, keys[1::2]
        operations = [put_operation(key, body) for key, body in bodies.items()]
        operations += [{"op": "delete", "key": key} for key in deleted]
        outcome = await session.resolve(transaction(session, operations, {}))
        assert outcome.is_ok, outcome
        etags = {key: hashlib.md5(body).hexdigest() for key, body in bodies.items()}
        self._record([Change(key, etags.get(key)) for key in keys])

    def _record(self, changes):
        changed = self._etags | {change.key: change.etag for change in changes}
        self._etags = {key: etag for key, etag in changed.items() if etag is not None}
        self._numbers[_fingerprint(self._etags)] = len(self._numbers) + 1

    async def _read(self, session):
        while True:
            etags = await self._list(session)
            self._listings.append((_fingerprint(etags), len(self._numbers)))
            key = session.random.choice([key for key, etag in etags.items() if "-" not in etag])
            read = await session.resolve(lambda store, key=key: store.get(key))
            assert read.result == "404" or hashlib.md5(read.body).hexdigest() == read.etag, "P7"

    async def _list(self, session):
        page = await session.resolve(lambda store: store.list_keys(_PREFIX))
        assert page.is_ok, page
        assert not page.is_truncated
        self._totals.add(sum(row.size for key, row in page.entries.items() if "account" in key))
        assert len(self._totals) == 1, f"P33: the total of the accounts changed: {self._totals}"
        uncertain = self._bank.uncertain_keys  # An upload that timed out can appear at any time.
        return {key: row.etag for key, row in page.entries.items() if key not in uncertain}


def _fingerprint(etags):
    return hash(frozenset(etags.items()))


class DeltaClient:
    """A process that writes or reads a Delta table. ``role`` is "write" or "read"."""

    def __init__(self, python, role, endpoint, bucket, directory):
        self._output, self._errors = directory / f"{role}.out", directory / f"{role}.err"
        script = REPOSITORY / "tests/compat/clients/scenarios/delta_ledger.py"
        variables = {
            "HOME": str(directory),
            "AWS_ACCESS_KEY_ID": ROOT.access_key,
            "AWS_SECRET_ACCESS_KEY": ROOT.secret_key,
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        with self._output.open("w") as output, self._errors.open("w") as errors:
            self._process = subprocess.Popen(
                [python, script, role, endpoint, bucket],
                env=variables,
                stdout=output,
                stderr=errors,
            )

    def close(self):
        self._process.kill()
        self._process.wait()

    def batches(self):
        """Return the last batch of each commit or read so far."""
        assert self._process.poll() is None, f"P33: {self._errors.read_text()}"
        numbers = [int(line) for line in self._output.read_text().split("\n")[:-1]]
        assert numbers == sorted(numbers), "P33: the table returned to an older version"
        return numbers
