"""Measure SOS on this machine, beside other stores or baselines from the same run.

    python3 scripts/bench.py                              this checkout and the installed peers
    python3 scripts/bench.py --install-peers              first install MinIO, Garage, SeaweedFS
    python3 scripts/bench.py --stores sos commit:2832716  this checkout against a commit
    python3 scripts/bench.py --only failover encryption   other scenarios

All nodes and the client share this machine's cores and one disk.
"""

# Only the standard library is imported here, because the environment may not exist yet.
import argparse
import json
import math
import signal
import sys
import tempfile
from importlib import import_module
from itertools import product
from pathlib import Path
from typing import Any

from _environment import ROOT, say

from benchmarks.figures import CACHE, Figures, Options

# Each of these names is a module with ``measure(figures, options)``.
SCENARIOS = {
    "startup": "time and CPU time to the first bucket, beside moto_server",
    "backup": "backup and import, beside rclone",
    "drive_restore": "a restore onto four drives beside an upload, and its memory as data grows",
    "imports": "an import's time beside the last release, and its memory as keys grow",
    "conversion": "a first start on the drive of a MinIO, beside an import over S3",
    "conversion_memory": "the memory of that start with 20,000 and 200,000 objects",
    "encryption": "the cost of node TLS and of SSE-S3",
    "medium": "64 KiB objects and ranges on five nodes, also with SSE-S3, beside the last release",
    "identity": "the CPU time of a GET with temporary credentials, and with keys",
    "reads": "GETs beside 100 writes a second to another bucket, beside the last release",
    "multipart": "boto3's default multipart upload, beside the last release",
    "resync": "how fast a restarted node pulls the blobs that it missed",
    "repair": "the CPU time and memory of repair and comparison, beside the last release",
    "transactions": "transactions, and the latency and cost of the change feed",
    "snapshots": "bucket snapshots, diff, rollback and fork with up to 1,000,000 objects",
    "mirror": "the lag and round cost of a mirror, and its first copy beside rclone",
    "placement": "a simulation of placement and repair for 64 nodes",
    "space": "disk bytes per small object, and the size of an emptied node",
    "growth": "speed, start-up and memory as objects and connections grow",
    "capacity": "balance, a join and a repair with three replicas on six nodes",
    "storage": "PUT latency and the leader's CPU, without and with four storage nodes",
    # These come last, because they leave this process without a network.
    "idle": "the CPU time, wake-ups, writes and memory of idle stores, and the next request",
    "failover": "the pause in writes after the leader is frozen or killed",
    "fixtures": "the start of a process's first and second sos.testing.Cluster",
    "commands": "the CPU time of `sos status` and four listings, beside release 0.9.0",
    "moves": "`aws s3 mv` of 1 GiB on one node, beside release 0.9.0 and MinIO",
    "listing": "pages of 1,000 keys",
    "markers": "a listing past a million delete markers, and reads meanwhile",
    "large_ranges": "the CPU time of open and closed ranges of an object with 10,000 parts",
    "versions": "the CPU time of operations on a key with 10,000 and 100,000 versions",
    "tenants": "the CPU time of listings and reports with 100 and 1,000 buckets and users",
    "website": "the CPU time of a website GET and of an anonymous S3 GET, beside Garage",
    "erasure": "uploads until encoded, and GETs, on several drives and on several nodes",
    "slow_disks": "errors, latency and disk time on modelled hard disks (needs root)",
    "catalog_disk": "a modelled hard disk with and without the catalog on it (needs root)",
    "large_store": "the cost of each walk of four drives with up to a million objects",
}
# The kinds of store that each scenario can compare.
_STORE_KINDS = {
    "stores": ("sos", "sos-no-tls", "sos-single-process", "commit", "minio", "garage", "seaweedfs"),
    "idle": ("sos", "sos-no-tls", "sos-single-process", "commit", "minio"),
    "failover": ("sos", "sos-no-tls", "commit"),
    "fixtures": ("sos", "commit"),
    "commands": ("sos", "commit"),
    "moves": ("sos", "commit", "minio"),
    "listing": ("sos", "sos-no-tls", "commit", "minio", "garage", "seaweedfs"),
    "markers": ("sos", "sos-single-process", "commit"),
    "large_ranges": ("sos", "commit"),
    "tenants": ("sos", "commit"),
    "website": ("sos", "sos-single-process", "commit", "garage"),
    "erasure": ("sos", "sos-no-tls", "commit", "minio"),
    "slow_disks": ("sos", "sos-no-tls", "commit", "minio"),
    "large_store": ("sos", "commit"),
}
_LAYOUTS = {
    "large_store": ("100k", "1m", "photos", "hard-disks"),
    "erasure": ("4-drives", "6-drives", "3-nodes", "6-nodes"),
    "slow_disks": ("4-drives", "1-node", "3-nodes"),
}
_LOADS = {
    "large_store": (
        *("start", "election", "crash", "scrub", "lifecycle", "verify", "backup", "restore"),
        *("expiry", "deletion", "rebalance", "rebuild"),
    ),
    "erasure": ("put", "put-1mib", "put-sse", "multipart", "get", "degraded"),
    "slow_disks": (
        *("flush-30ms", "flush-150ms", "flush-600ms", "flush-1200ms", "pause", "dd", "overload"),
        *("hang", "hang-3mib", "start", "parts", "put-cost", "rebuild", "rebuild-2mb"),
    ),
}
_STORES_HELP = "the loads of `sos bench` on each store (the default)"
_STORE_CHOICES = "sos, sos-no-tls, sos-single-process, commit:REVISION, minio, garage or seaweedfs"


def parse_arguments() -> argparse.Namespace:
    scenarios = {"stores": _STORES_HELP, **SCENARIOS}
    parser = argparse.ArgumentParser(
        prog="scripts/bench.py",
        description=__doc__,
        epilog="scenarios:\n" + "\n".join(f"  {n:19}{text}" for n, text in scenarios.items()),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=scenarios, default=["stores"], metavar="SCENARIO")
    add("--rounds", "--runs", type=_count, default=3, help="rounds of each scenario (default 3)")
    add("--scale", type=_positive, default=1.0, help="share of the full counts (not for stores)")
    add("--dir", type=Path, help="where the nodes keep their data (default: a temporary directory)")
    add("--filled-dir", type=Path, help="keep and reuse the fills of growth and large_store there")
    add("--json", type=Path, metavar="FILE", help="write all results there")
    add(
        "--stores",
        nargs="+",
        type=_store,
        default=[],
        metavar="STORE",
        help=f"what the scenarios {', '.join(_STORE_KINDS)} compare: {_STORE_CHOICES}",
    )
    add("--seconds", type=_positive, help="duration of a turn of stores (3), or of a load (20)")
    add = parser.add_argument_group("erasure, large_store and slow_disks").add_argument
    for flag, choices in (("--layouts", _LAYOUTS), ("--loads", _LOADS)):
        text = "; ".join(f"{name}: {', '.join(values)}" for name, values in choices.items())
        add(flag, nargs="+", default=[], metavar="NAME", help=text)
    add = parser.add_argument_group("the stores scenario").add_argument
    add("--operation", nargs="+", choices=("head", "get", "mixed", "put"), default=[])
    add("--size", nargs="+", default=[], help="object sizes, such as 4KiB")
    add("--sweep", action="store_true", help="add PUT and GET at sizes from 1 KiB to 64 MiB")
    add("--nodes", type=int, choices=(1, 3), default=3, help="nodes of each store (default 3)")
    add("--connections", nargs="+", type=_count, default=[], metavar="N")
    add("--chart", type=Path, metavar="FILE", help="draw the results there as SVG")
    add("--redraw", nargs="+", type=Path, default=[], metavar="FILE", help="use these JSON results")
    add("--install-peers", action="store_true", help="install the peers from conda-forge")
    add(
        "--peers-dir",
        type=Path,
        default=CACHE / "bench-peers",
        help="the conda environment of the peers (default: ~/.cache/sos/bench-peers)",
    )
    arguments = parser.parse_args()
    if "stores" not in arguments.only and (arguments.chart or arguments.redraw):
        parser.error("--chart and --redraw need the stores scenario")
    for scenario, store in product(arguments.only, arguments.stores):
        if store.partition(":")[0] not in _STORE_KINDS.get(scenario, ()):
            parser.error(f"the {scenario} scenario does not take --stores {store}")
    if (
        "stores" in arguments.only
        and "sos-single-process" in arguments.stores
        and arguments.nodes > 1
    ):
        parser.error("--stores sos-single-process needs --nodes 1")
    _check_layouts_and_loads(parser, arguments)
    has_drives = not arguments.layouts or any("drives" in name for name in arguments.layouts)
    if "degraded" in arguments.loads and has_drives:
        parser.error("--loads degraded kills nodes, so it needs --layouts 3-nodes or 6-nodes")
    outputs = [path.parent for path in (arguments.json, arguments.chart) if path]
    for directory in (*outputs, arguments.dir):
        if directory is not None and not directory.is_dir():
            parser.error(f"{directory} is not a directory")
    for path in arguments.redraw:
        if not path.is_file():
            parser.error(f"{path} is not a file")
    if arguments.sweep and arguments.size:
        parser.error("--sweep chooses the sizes, so it does not take --size")
    if arguments.json and len(arguments.redraw) > 1:
        parser.error("--json holds one comparison, so it takes only one file for --redraw")
    return arguments


def _check_layouts_and_loads(
    parser: argparse.ArgumentParser, arguments: argparse.Namespace
) -> None:
    scenarios = [name for name in arguments.only if name in _LOADS]
    if not scenarios and (arguments.layouts or arguments.loads):
        parser.error("--layouts and --loads need the erasure scenario, large_store or slow_disks")
    for scenario in scenarios:
        for flag, choices in (("layouts", _LAYOUTS[scenario]), ("loads", _LOADS[scenario])):
            if set(getattr(arguments, flag)) - set(choices):
                parser.error(f"the {scenario} scenario takes --{flag} {', '.join(choices)}")


def _count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise argparse.ArgumentTypeError("expected a whole number from 1 to 1000")
    return int(text)


def _positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("expected a positive number")
    return float(text)


def _store(text: str) -> str:
    kind, colon, _ = text.partition(":")
    if kind not in _STORE_KINDS["stores"] or bool(colon) != (kind == "commit"):
        raise argparse.ArgumentTypeError(f"expected {_STORE_CHOICES}")
    return text


def run(arguments: argparse.Namespace) -> int:
    """Run the chosen scenarios, print and write their results, and return the exit code."""
    sys.path.insert(0, str(ROOT))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Keep the partial results.
    from benchmarks import chart, launchers, stores, tables

    figures, exit_code = Figures(), 0
    comparisons: list[dict[str, Any]] = []
    try:
        if arguments.install_peers:
            launchers.install_peers(arguments.peers_dir)
        for name in (name for name in SCENARIOS if name in arguments.only):
            say(f"{name}: {SCENARIOS[name]}")
            with tempfile.TemporaryDirectory(prefix="sos-bench-", dir=arguments.dir) as directory:
                options = Options(
                    Path(directory),
                    arguments.rounds,
                    arguments.scale,
                    arguments.filled_dir,
                    arguments.peers_dir,
                    arguments.stores,
                    arguments.layouts,
                    arguments.loads,
                    arguments.seconds or 20.0,
                )
                import_module(f"benchmarks.{name}").measure(figures, options)
        if arguments.redraw:
            comparisons = [json.loads(path.read_text())["comparison"] for path in arguments.redraw]
        elif "stores" in arguments.only:  # Last, because it leaves this process without a network.
            comparison = stores.compare(arguments)
            comparisons.append(comparison)
            exit_code = 130 if not comparison["is_complete"] else int(bool(comparison["problems"]))
    except KeyboardInterrupt:
        exit_code = 130
    if exit_code == 130:
        say("interrupted; the tables have the figures measured so far")
    if arguments.json:
        document = {
            "comparison": next(iter(comparisons), {}),
            "figures": figures.samples,
            "figures_by_store": figures.by_store,
            "problems": figures.problems,
        }
        arguments.json.write_text(json.dumps(document, indent=1) + "\n")
    if figures.samples:
        say(tables.of_figures(figures))
    if figures.by_store:
        say(tables.of_figures_by_store(figures))
    for problem in figures.problems:
        say(problem)
    for comparison in comparisons:
        say(tables.of_comparison(comparison))
    if comparisons and arguments.chart:
        arguments.chart.write_text(chart.draw(comparisons))
    return exit_code or int(bool(figures.problems))


if __name__ == "__main__":
    sys.exit(run(parse_arguments()))
