"""Clients that repeat one kind of request without retries, and record each outcome."""

import asyncio
import hashlib
import random
import time
from collections import Counter
from contextlib import asynccontextmanager, closing
from itertools import count, pairwise

from tests.support.s3.load_client import Connection, ConnectionLost

TIMEOUT_S = 60.0  # boto3's default
_FAILURE_PAUSE_S = 0.5


class WrongBytes(Exception):
    """A GET returned other bytes than were stored."""


def scattered_key(number):
    """Return a key like those of backup tools, whose order is unrelated to that of the writes."""
    return hashlib.md5(b"%d" % number).hexdigest()


class Objects:
    """Numbered objects of one size below the path ``prefix``. Their bodies differ."""

    def __init__(self, prefix, size_bytes):
        self._prefix = prefix
        self._noise = random.Random(prefix).randbytes(size_bytes - 8)

    async def put(self, connection, number):
        body = self._body(number)
        return await connection.request("PUT", self._path(number), body=body, timeout_s=TIMEOUT_S)

    async def get(self, connection, number):
        response = await connection.request("GET", self._path(number), timeout_s=TIMEOUT_S)
        if response.status == 200 and response.body != self._body(number):
            raise WrongBytes(self._path(number))
        return response

    def _path(self, number):
        return f"{self._prefix}/{scattered_key(number)}"

    def _body(self, number):
        return number.to_bytes(8) + self._noise


class SteadyLoad:
    """Clients that call ``send(connection, number)``. They share ``numbers``, by default all."""

    def __init__(self, addresses, credentials, send, *, clients, numbers=None, pause_s=0.0):
        self.succeeded = []  # numbers
        self.durations_s = []  # of the successes
        self.failures = Counter()  # by status, code and message
        self._connections = [
            Connection(*addresses[client % len(addresses)], credentials)
            for client in range(clients)
        ]
        self._send = send
        self._numbers = count() if numbers is None else iter(numbers)
        self._pause_s = pause_s
        self._progress_at_s = []

    async def run(self):
        """Run until the numbers are used up or ``stop`` is called."""
        self._progress_at_s.append(time.monotonic())
        await asyncio.gather(*map(self._client, self._connections))
        self._progress_at_s.append(time.monotonic())

    def stop(self):
        self._numbers = iter(())

    @property
    def elapsed_s(self):
        return self._progress_at_s[-1] - self._progress_at_s[0]

    @property
    def longest_gap_s(self):
        """The longest time in which no client succeeded."""
        return max(later - earlier for earlier, later in pairwise(self._progress_at_s))

    async def _client(self, connection):
        with closing(connection):
            while (number := next(self._numbers, None)) is not None:
                began_s = time.monotonic()
                if failure := await self._attempt(connection, number):
                    self.failures[failure] += 1
                    connection.close()
                else:
                    self.succeeded.append(number)
                    self.durations_s.append(time.monotonic() - began_s)
                    self._progress_at_s.append(time.monotonic())
                await asyncio.sleep(_FAILURE_PAUSE_S if failure else self._pause_s)

    async def _attempt(self, connection, number):
        """Return a description of the failure, or None."""
        try:
            response = await self._send(connection, number)
        except (ConnectionLost, TimeoutError) as error:
            return repr(error)
        if response.status == 200:
            return None
        return f"{response.status} {element(response, 'Code')}: {element(response, 'Message')}"


def element(response, name):
    """Return the text of the first XML element with that name."""
    return response.body.decode().partition(f"<{name}>")[2].partition("<")[0]


@asynccontextmanager
async def running(*loads):
    """Run the loads during the block. On exit, each client finishes its current request."""
    clients = asyncio.gather(*(load.run() for load in loads))
    try:
        yield
    finally:
        for load in loads:
            load.stop()
        await clients
