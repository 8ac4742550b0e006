"""The XML parser is loaded on first use, which needs a file descriptor."""

import subprocess
import sys

_WITHOUT_DESCRIPTORS = """
import resource
from sos.base.errors import Unavailable
from sos.s3.protocol.xml import parse_document
document = b"<Delete><Object><Key>k</Key></Object></Delete>"
limits = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (3, limits[1]))
try:
    parse_document(document, "Delete")
except Unavailable:
    print("refused")
resource.setrlimit(resource.RLIMIT_NOFILE, limits)
parse_document(document, "Delete")
print("parsed")
"""


def test_first_document_can_be_retried_if_descriptors_have_run_out():
    command = [sys.executable, "-c", _WITHOUT_DESCRIPTORS]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.stdout.split() == ["refused", "parsed"], done.stderr
