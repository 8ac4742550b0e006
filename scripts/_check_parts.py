"""What `check.py` runs: for each part, a quick sample and the commands that complete it."""

from __future__ import annotations

import os
import shlex
from dataclasses import dataclass
from enum import Enum, auto

from _environment import PYTHON, ROOT

Command = tuple[str, ...]
_SOURCES = ("sos", "tests", "scripts", "deploy")
# The caller's options come last, so that they override these.
_PYTEST_OPTIONS = (
    "-q",
    "-rsfE",
    "--durations=6",
    "--durations-min=8",
    *shlex.split(os.environ.get("PYTEST_ADDOPTS", "")),
)


class Load(Enum):
    """How a part uses the machine, which decides what may run beside it."""

    COMPUTES = auto()  # keeps about one core busy
    WAITS = auto()  # its nodes spend more time in timeouts than on the CPU
    REAL_TIME = auto()  # checks that nodes under load recover in time, so it needs a free core


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """One part of the checks. `--full` runs ``rest`` after ``sample``, and `--long` ``long``.

    Leading ``NAME=value`` words of a command set its environment.
    """

    name: str
    purpose: str
    sample: tuple[Command, ...]
    rest: tuple[Command, ...] = ()
    long: tuple[Command, ...] = ()
    load: Load = Load.COMPUTES


def _python(*arguments: str) -> Command:
    return (str(PYTHON), *arguments)


def _shards(tests: list[str], count: int, *options: str) -> tuple[Command, ...]:
    """Divide ``tests`` among at most ``count`` pytest commands, balanced by file size."""

    def size_bytes(test: str) -> int:
        return (ROOT / test.partition("::")[0]).stat().st_size

    shards: list[list[str]] = [[] for _ in range(count)]
    for test in sorted(tests, key=lambda test: (-size_bytes(test), test)):
        min(shards, key=lambda shard: sum(map(size_bytes, shard))).append(test)
    pytest = ("SOS_SIM_SECONDS=6", "PYTEST_ADDOPTS=", *_python("-m", "pytest", *_PYTEST_OPTIONS))
    return tuple((*pytest, *options, *shard) for shard in shards if shard)


def _layer(
    name: str,
    purpose: str,
    sample: str | None = None,
    *,
    shards: tuple[int, int] = (1, 2),
    load: Load = Load.COMPUTES,
) -> Part:
    """The tests in ``tests/NAME``.

    ``sample`` names files, or single tests as FILE::TEST; None means all. ``shards`` is the number
    of commands for the sample and for the rest.
    """
    files = [str(path.relative_to(ROOT)) for path in ROOT.glob(f"tests/{name}/**/test_*.py")]
    sampled = files if sample is None else [f"tests/{name}/{test}" for test in sample.split()]
    deselected = [f"--deselect={test}" for test in sampled if "::" in test]
    others = [file for file in files if file not in sampled]
    with_long = [file for file in files if "pytest.mark.long" in (ROOT / file).read_text()]
    return Part(
        name=name,
        purpose=purpose,
        sample=_shards(sampled, shards[0], "-m", "not long"),
        rest=_shards(others, shards[1], "-m", "not long", *deselected),
        long=_shards(with_long, max(shards), "-m", "long"),
        load=load,
    )


# In starting order: the parts that fail soonest, then the longest, so that all lanes end together.
PARTS = (
    Part(
        name="lint",
        purpose="format, lint and import layers; lint and types of the JavaScript",
        sample=(
            _python("-m", "ruff", "format", "--check", *_SOURCES),
            _python("-m", "ruff", "check", *_SOURCES),
            (str(PYTHON.with_name("lint-imports")), "--no-cache"),
            _python("scripts/javascript.py"),
        ),
    ),
    Part(
        name="type",
        purpose="mypy --strict on the source",
        sample=(_python("-m", "mypy", "--strict", "sos"),),
    ),
    Part(
        name="docs",
        purpose="the manual builds without broken links, and its reference is current",
        sample=(
            _python("scripts/reference.py", "--check"),
            _python("-m", "mkdocs", "build", "--strict"),
        ),
    ),
    _layer("unit", "single modules", shards=(2, 0)),
    _layer(
        "sim",
        "whole nodes and the Raft engine, on virtual time",
        "test_nodes.py test_sim_raft.py test_client_retries.py test_core_and_gateway.py",
        shards=(2, 3),
    ),
    _layer(
        "chaos",
        "real nodes under faults and load, with a check of the history",
        "test_chaos.py::test_three_nodes_under_faults",
        shards=(1, 1),
        load=Load.REAL_TIME,
    ),
    _layer(
        "integration",
        "real nodes on loopback",
        "s3/test_s3_cluster.py node/test_core.py node/test_kill_loop.py s3/test_sdk_retries.py"
        " admin/test_cli.py releases/test_released_interface.py s3/test_botocore_model.py",
        shards=(3, 12),
        load=Load.WAITS,
    ),
    _layer(
        "console",
        "the web console, in Chromium",
        "test_harness.py test_keys.py::test_revoked_key_stops_working"
        " test_cluster.py::test_single_node_shows_its_traffic_and_runs_a_scrub",
    ),
    _layer(
        "crash",
        "the states that a crash can leave on disk",
        "test_journal.py test_blob_write.py test_put_failpoints.py",
        shards=(1, 4),
    ),
    _layer(
        "property",
        "generated inputs, checked against models",
        "test_catalog_codec.py test_catalog_store.py test_journal.py test_s3_signatures.py",
    ),
    _layer(
        "prove",
        "`sos prove` against correct and faulty stores",
        "test_verdict.py test_properties.py test_client.py",
        shards=(1, 3),
    ),
    _layer(
        "compat",
        "the S3 API, through independent clients",
        "test_operations.py test_boto3.py test_multipart.py test_signatures.py",
        shards=(1, 3),
    ),
    _layer(
        "hostile",
        "malformed and unauthenticated traffic",
        "test_auth_matrix.py test_admin_port.py",
        shards=(1, 1),
        load=Load.REAL_TIME,
    ),
    Part(
        name="mutants",
        purpose="deliberate bugs still fit the code, and tests catch them",
        sample=(
            *_shards(["tests/mutants"], 1),
            _python("scripts/mutants.py", "--layer", "unit", "--sample", "3"),
        ),
        rest=(_python("scripts/mutants.py", "--layer", "unit"),),
    ),
)
