"""A write load that continues during a rolling upgrade."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from botocore.exceptions import BotoCoreError, ClientError

from tests.support.release.features import BLOB, INLINE, content

LOAD_BUCKET = "load"


@contextmanager
def under_load(clients, acknowledged):
    """Write through ``clients`` in turn. A failed write is retried at the next node."""
    stop = threading.Event()

    def put(number, key, body):
        for attempt in range(number, number + 100):
            try:
                return clients[attempt % len(clients)].put_object(
                    Bucket=LOAD_BUCKET, Key=key, Body=body
                )
            except ClientError as error:
                if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500:
                    raise
            except BotoCoreError:
                pass  # The node is restarting.
            time.sleep(0.2)
        raise AssertionError(f"no node accepted {key}")

    def write():
        while not stop.wait(0.1):
            number = len(acknowledged)
            key = f"load-{number}"
            body = content(key, (INLINE, BLOB)[number % 2])
            put(number, key, body)
            acknowledged[key] = body

    before = len(acknowledged)
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()
    assert len(acknowledged) > before
