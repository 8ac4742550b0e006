"""Sample commands that write encrypted objects and parts."""

from copy import replace

from sos.catalog.schema.commands import CreateUpload, Idempotent, UploadPart
from sos.catalog.schema.model import (
    Encryption,
    EncryptionMode,
    LockMode,
    ObjectLock,
    StoredHeaders,
    UploadId,
)
from tests.support.samples.catalog import ROOT, copy, inline_body, put
from tests.support.samples.uploads import CRC, NOW

SSE_C = Encryption(EncryptionMode.SSE_C, "", b"w" * 48, b"s" * 16)
SSE_S3 = Encryption(EncryptionMode.SSE_S3, "0123456789abcdef", b"w" * 48, b"t" * 16)
UPLOAD = UploadId(b"u" * 16)
TARGET = {"access_key": ROOT, "bucket": "bucket", "key": "k"}
CREATE = CreateUpload(
    **TARGET, random=b"r" * 8, initiated_ms=NOW, headers=StoredHeaders(), encryption=SSE_C
)
PART = UploadPart(
    **TARGET,
    upload=UPLOAD,
    number=1,
    body=inline_body(1, bytes(21)),
    md5=(1).to_bytes(16, "big"),
    modified_ms=NOW,
    sent=None,
    whole=CRC,
    salt=b"p" * 16,
)
PUT = replace(put("k", inline_body(1, bytes(21))), encryption=SSE_S3)
COMMANDS = {
    "put": PUT,
    "locked put": replace(PUT, lock=ObjectLock(LockMode.GOVERNANCE, 5)),
    "idempotent put": Idempotent(fingerprint=b"f" * 32, now_ms=1, write=PUT),
    "copy": replace(copy("a", "b"), encryption=SSE_S3),
    "create upload": CREATE,
    "part": PART,
}
