"""The wheel serves on emulated arm64, and stores the same bytes as on x86-64."""

from contextlib import closing

import pytest

from tests.support.cluster.nodes import MASTER_KEY
from tests.support.platforms.installation import OBJECTS, Installation, emulated

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

PRINT_PARITY = """
import hashlib, random
from sos.blob.erasure.codec import Coder, fast_crc32
pieces = [random.Random(seed).randbytes(70_001) for seed in range(4)]
for parity in Coder((0, 1, 2, 3), (4, 5)).compute(pieces, 70_001):
    print(hashlib.sha256(parity).hexdigest(), fast_crc32(parity))
"""


@pytest.fixture(scope="module")
def arm64(linux, wheel, tmp_path_factory):
    home = tmp_path_factory.mktemp("arm64")
    with emulated("arm64") as system:
        linux.run(linux.python, "-m", "pip", "install", "--no-deps", "--target", home, wheel)
        system.environment["PYTHONPATH"] = str(home)
        installed = Installation(system, system.python, (system.python, "-m", "sos"), home)
        assert installed.run(system.python, "-c", "import os; print(os.uname()[4])") == "aarch64\n"
        yield installed


def test_directory_moves_between_the_processors(arm64, linux, folder, mode_flags):
    with linux.serving(folder, SOS_MASTER_KEY=MASTER_KEY) as node:
        node.fill("from-x86", ServerSideEncryption="AES256")
    with (
        arm64.serving(folder, "--gateways=1", *mode_flags, SOS_MASTER_KEY=MASTER_KEY) as node,
        closing(node.client()) as s3,
    ):
        assert node.read("from-x86") == OBJECTS
        node.fill("from-arm")
        for algorithm in ("CRC32C", "CRC64NVME", "SHA1", "SHA256"):
            body = OBJECTS["large"]
            s3.put_object(Bucket="from-arm", Key="large", Body=body, ChecksumAlgorithm=algorithm)
        assert arm64.sos_json("status", "--data", folder)["ready"]
    linux.sos("verify", folder)
    with linux.serving(folder, SOS_MASTER_KEY=MASTER_KEY) as node:
        assert node.read("from-arm") == OBJECTS


def test_parity_equals_that_of_x86(arm64, linux):
    expected = linux.run(linux.python, "-c", PRINT_PARITY)
    assert len(expected.splitlines()) == 2
    assert arm64.run(arm64.python, "-c", PRINT_PARITY) == expected
