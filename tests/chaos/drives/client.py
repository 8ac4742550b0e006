"""An S3 client that remembers what the store has acknowledged."""

import time
from itertools import count

from botocore.exceptions import BotoCoreError, ClientError

from tests.support.cluster.objects import BUCKET, KIB, MIB, content

_SIZES = (2 * KIB, 100 * KIB, 1100 * KIB)  # inline, replicated and encoded
_FILLER_BYTES = 4 * MIB
_PATIENCE_S = 90


class Client:
    def __init__(self, s3):
        self.s3, self._numbers, self._noise = s3, count(), content("noise", _FILLER_BYTES)
        self.sizes = {}  # By key. A key is written once, and determines the body.
        _retried(lambda: s3.create_bucket(Bucket=BUCKET))

    @property
    def filler(self):
        return [key for key in self.sizes if key.startswith("filler")]

    def write(self):
        """Store an object of each kind, and delete an old one. A full store only deletes."""
        for size_bytes in () if self.filler else _SIZES:
            self._put("object", size_bytes)
        self.delete((self.filler or list(self.sizes))[:1])

    def fill(self, promised_bytes):
        """Upload 90% of the promised space with retries, and go on until the first refusal."""
        for _ in range(0, promised_bytes * 9 // 10, _FILLER_BYTES):
            self._put("filler", _FILLER_BYTES)
        while True:
            key = f"filler-{next(self._numbers)}"
            try:
                self.s3.put_object(Bucket=BUCKET, Key=key, Body=self._body(key, _FILLER_BYTES))
            except BotoCoreError, ClientError:
                self.delete([key])  # The outcome may be unknown.
                return
            self.sizes[key] = _FILLER_BYTES

    def delete(self, keys):
        for key in keys:
            _retried(lambda key=key: self.s3.delete_object(Bucket=BUCKET, Key=key))
            self.sizes.pop(key, None)

    def check(self):
        listing = _retried(lambda: self.s3.list_objects_v2(Bucket=BUCKET))
        listed = {one["Key"]: one["Size"] for one in listing.get("Contents", ())}
        assert listed == self.sizes, f"the listing differs in {listed.items() ^ self.sizes.items()}"
        for key, size_bytes in self.sizes.items():
            assert self._get(key) == self._body(key, size_bytes), f"{key} has wrong bytes"

    def _get(self, key):
        return _retried(lambda: self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read())

    def _put(self, prefix, size_bytes):
        key = f"{prefix}-{next(self._numbers)}"
        body = self._body(key, size_bytes)
        _retried(lambda: self.s3.put_object(Bucket=BUCKET, Key=key, Body=body))
        self.sizes[key] = size_bytes

    def _body(self, key, size_bytes):
        """Rotate the noise, so that any two objects differ in every fragment."""
        shift = int(key.partition("-")[2])
        return (self._noise[shift:] + self._noise[:shift])[:size_bytes]


def _retried(request):
    """Repeat a request after a broken connection or a server error, as an SDK does."""
    end = time.monotonic() + _PATIENCE_S
    while True:
        try:
            return request()
        except (BotoCoreError, ClientError) as error:
            reply = error.response["ResponseMetadata"] if isinstance(error, ClientError) else {}
            if reply.get("HTTPStatusCode", 500) < 500 or time.monotonic() > end:
                raise
        time.sleep(1)
