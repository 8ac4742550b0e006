"""Makes a copy of the package run on Python 3.14, for systems that have no build of 3.15."""

import re
from pathlib import Path

# Base64 without padding. These lines run before any other module of the package.
_BASE64 = """
import base64

def _encode(data, *, padded=True, encode=base64.urlsafe_b64encode):
    return encode(data) if padded else encode(data).rstrip(b"=")

def _decode(text, decode=base64.urlsafe_b64decode):
    return decode(text + ("==" if isinstance(text, str) else b"=="))

base64.urlsafe_b64encode = _encode
base64.urlsafe_b64decode = _decode
"""


def backport(package: Path) -> None:
    """Change the copy in place. Its lazy imports become ordinary ones."""
    for module in package.rglob("*.py"):
        source = re.sub(rb"(?m)^lazy (?=from |import )", b"", module.read_bytes())
        module.write_bytes(source.replace(b"frozendict", b"dict"))
    with (package / "__init__.py").open("a") as first_module:
        first_module.write(_BASE64)
