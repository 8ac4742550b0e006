"""Settings, unusual keys and test data that all Python client scenarios share.

This module runs in the client's environment, not in that of SOS, so it may import only the standard
library.
"""

import hashlib
import os
from pathlib import Path

ENDPOINT = os.environ["SOS_ENDPOINT"]
HOST = ENDPOINT.partition("//")[2]
ACCESS_KEY = os.environ["AWS_ACCESS_KEY_ID"]
SECRET_KEY = os.environ["AWS_SECRET_ACCESS_KEY"]
REGION = "us-east-1"
# In virtual-hosted style, the bucket is part of the host name.
IS_VIRTUAL = os.environ.get("SOS_STYLE") == "virtual"
BUCKET = os.environ["SOS_BUCKET"]
WORK = Path(os.environ["SOS_WORK"])
MIB = 1024 * 1024

# Unusual file names that occur in practice. The server must keep all of them distinct.
ODD_NAMES = [
    "plain.txt",
    "with space.txt",
    " leading",
    "trailing ",
    "a+b",
    "a%2Bb",
    "100%",
    "ключ/日本語/😀",
    "NFC-\u00e9",
    "NFD-e\u0301",
    "quote'\"",
    "brackets[1]{2}(3)",
    "semi;colon&amp=equals",
    "question?mark",
    "hash#tag",
    "back\\slash",
    "tilde~star*",
    "deep/" * 20 + "file",
    "x" * 900,
]


def data(size: int, seed: int = 0) -> bytes:
    """Return ``size`` bytes that depend on the seed."""
    block = hashlib.sha256(f"{seed}".encode()).digest()
    return (block * (size // len(block) + 1))[:size]


def check(condition: object, what: str) -> None:
    """End the scenario with an error unless the condition holds."""
    if not condition:
        raise SystemExit(f"check failed: {what}")
