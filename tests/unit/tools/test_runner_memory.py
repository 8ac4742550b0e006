"""The memory of a tool follows the buffers in use, however many threads have worked on them."""

import os
import platform
import subprocess
import sys

import pytest

ONE_BUFFER_AT_A_TIME = """
import os, pathlib, resource
from concurrent.futures import ThreadPoolExecutor
from sos.tools.transfer.runner import run_until_signal

def resident_mib():
    pages = int(pathlib.Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize() >> 20

async def work():
    before_mib = resident_mib()
    threads = [ThreadPoolExecutor(1) for _ in range(6)]
    for thread in threads:
        thread.submit(lambda: len(os.urandom(16 << 20))).result()
    return resident_mib() - before_mib

print(run_until_signal(work()))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has arenas")
def test_threads_of_a_tool_reuse_one_buffer():
    variables = {name: text for name, text in os.environ.items() if name != "MALLOC_ARENA_MAX"}

    grown_mib = subprocess.check_output([sys.executable, "-c", ONE_BUFFER_AT_A_TIME], env=variables)

    assert int(grown_mib) < 48  # A buffer for each thread takes 96 MiB.
