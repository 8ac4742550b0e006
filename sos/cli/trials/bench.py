"""`sos bench`: measures the throughput and latency of any S3 stores."""

import json
import ssl
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click
import msgspec
from click.core import ParameterSource
from rich import box
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from sos.base.text.text_input import decode_text
from sos.cli.live_display import LiveLine
from sos.cli.options import TRIMMED, UserPath
from sos.cli.quantities import SIZE_LIMIT, Count, Timespan
from sos.cli.signing_options import signing_options
from sos.cli.tool_runner import run_tool
from sos.cli.trials.prove import client_tls_context
from sos.host.cpu.event_loop import new_event_loop
from sos.host.filesystem.user_files import read_file
from sos.tools.checkers.bench.plan import (
    CONNECTIONS_MAX,
    SIZE_BYTES_MAX,
    Operation,
    Plan,
    Store,
    choose_loads,
    sweep_loads,
)
from sos.tools.checkers.bench.report import Report
from sos.tools.checkers.bench.run import Run
from sos.tools.checkers.prove.client import Credentials
from sos.tools.checkers.prove.s3 import parse_endpoint

_PIPE_WIDTH: Final = 160  # The line width if the output is not a terminal.
_KEY_OPTIONS: Final = ("access_key", "secret_key", "session_token", "region")


@click.command()
@click.argument("endpoints", metavar="[ENDPOINT...]", nargs=-1, type=TRIMMED)
@signing_options
@click.option(
    "--stores",
    "stores_file",
    metavar="FILE",
    type=UserPath(path_type=Path),
    help="Also measure the stores in this TOML file. Each has a table [NAME] with endpoints, "
    "access_key, secret_key, and optionally region and session_token.",
)
@click.option(
    "--operation",
    "operations",
    type=click.Choice([operation.value for operation in Operation], case_sensitive=False),
    multiple=True,
    help="Measure this operation. May be repeated. [default: all]",
)
@click.option(
    "--size",
    "sizes_bytes",
    metavar="SIZE",
    type=SIZE_LIMIT,
    multiple=True,
    help="Use objects of this size, up to 1GiB. May be repeated. [default: 4KiB]",
)
@click.option("--sweep", is_flag=True, help="Measure PUT and GET at nine sizes, 1 KiB to 64 MiB.")
@click.option(
    "--connections",
    metavar="N",
    type=Count(1, CONNECTIONS_MAX),
    multiple=True,
    help="Use this many connections. May be repeated. [default: 16]",
)
@click.option(
    "--seconds",
    metavar="N",
    type=Timespan(0.05, 3600),
    default=3.0,
    help="The duration of one load on one store in one round. [default: 3]",
)
@click.option(
    "--rounds",
    metavar="N",
    type=Count(1, 100),
    default=3,
    help="The number of rounds. The report has their medians. [default: 3]",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option(
    "--ca",
    metavar="FILE",
    type=UserPath(exists=True),
    help="The CA certificates to trust for HTTPS.",
)
@click.option("--insecure", is_flag=True, help="Do not verify TLS certificates.")
def bench(
    endpoints: tuple[str, ...],
    access_key: str | None,
    secret_key: str | None,
    session_token: str,
    region: str,
    stores_file: Path | None,
    operations: tuple[str, ...],
    sizes_bytes: tuple[int, ...],
    sweep: bool,
    connections: tuple[int, ...],
    seconds: float,
    rounds: int,
    as_json: bool,
    ca: str | None,
    insecure: bool,
) -> None:
    """Measure the speed of any S3 endpoint, or compare several stores.

    The ENDPOINTs belong to one store. The standard loads are HEAD, GET, a mix and PUT with 4 KiB
    objects, and PUT and GET with 16 MiB objects. With --operation, --size or --connections, the
    loads are all combinations of those options instead. Every response is checked. The run uses its
    own bucket in each store and removes it at the end, also after Ctrl-C.

    The exit code is 1 if a request failed, a response was wrong, or a bucket remains.
    """
    if not endpoints and stores_file is None:
        raise click.UsageError("give the endpoints of a store, or --stores")
    if any(size_bytes > SIZE_BYTES_MAX for size_bytes in sizes_bytes):
        raise click.UsageError("--size takes at most 1GiB")
    if sweep and sizes_bytes:
        raise click.UsageError("--sweep chooses the sizes, so it does not take --size")
    source = click.get_current_context().get_parameter_source
    tls = client_tls_context(ca, insecure)
    stores = [] if stores_file is None else read_stores(stores_file, tls)
    if endpoints:
        secret_key = (secret_key or "").strip("\r\n\t")  # The key may come from a CRLF file.
        if not access_key or not secret_key:
            raise click.UsageError(
                "--access-key and --secret-key are needed (or AWS_ACCESS_KEY_ID, "
                "AWS_SECRET_ACCESS_KEY)"
            )
        if source("session_token") is ParameterSource.ENVIRONMENT is not source("access_key"):
            session_token = ""  # The token belongs to the keys in the environment.
        credentials = Credentials(
            access_key=access_key, secret_key=secret_key, region=region, session_token=session_token
        )
        try:
            stores.insert(0, make_store(None, endpoints, credentials, tls))
        except ValueError as error:
            raise click.UsageError(str(error)) from error
    elif any(source(option) is ParameterSource.COMMANDLINE for option in _KEY_OPTIONS):
        raise click.UsageError("the stores of --stores take their keys and region from the file")
    if len({store.name for store in stores}) < len(stores):
        raise click.UsageError(f"two stores have the name {stores[0].name}")
    chosen = [Operation(name) for name in operations]
    if sweep:
        loads = sweep_loads(chosen, connections)
    else:
        loads = choose_loads(chosen, sizes_bytes, connections)
    _run(Plan(stores=tuple(stores), loads=loads, rounds=rounds, duration_s=seconds), as_json)


def _run(plan: Plan, as_json: bool) -> None:
    """Run the plan and print its report, which is partial after an interruption."""
    line = LiveLine()
    run = Run(plan, line.show)
    try:
        with line:
            run_tool(run.run(), loop_factory=new_event_loop)
    finally:
        if as_json:
            click.echo(json.dumps(run.report.to_document(), indent=2))
        else:
            _print_table(run.report)
        for problem in run.report.problems():
            click.echo(f"sos: {problem}", err=True)
    if run.report.problems():
        raise SystemExit(1)


def _print_table(report: Report) -> None:
    is_comparison = len(report.plan.stores) > 1
    numbers = ["Rate", *(["Ratio"] if is_comparison else []), "p50 ms", "p99 ms", "Failed"]
    table = Table(
        "Load",
        *([Column("Store", overflow="fold")] if is_comparison else []),
        *(Column(header, justify="right", no_wrap=True) for header in numbers),
        box=box.SIMPLE_HEAD,
    )
    for load in report.plan.loads:
        for position, (name, result) in enumerate(report.results(load).items()):
            rate = f"{result.rate:,.{0 if result.rate >= 100 else 1}f} {load.unit}"
            table.add_row(
                "" if position else load.name,
                *([Text(name), rate, _number(result.ratio)] if is_comparison else [rate]),
                _number(result.p50_ms),
                _number(result.p99_ms),
                str(result.failures),
            )
    if table.row_count:
        console = Console(highlight=False)
        if not console.is_terminal:
            console.width = _PIPE_WIDTH
        console.print(table)


def _number(value: float | None) -> str:
    return "-" if value is None else f"{value:,.2f}"


# --- the stores -----------------------------------------------------------------------------------
class _Table(msgspec.Struct, forbid_unknown_fields=True):
    """One store in the file."""

    endpoints: list[str]
    access_key: str
    secret_key: str
    session_token: str = ""
    region: str = "us-east-1"


def make_store(
    name: str | None, endpoints: Sequence[str], credentials: Credentials, tls: ssl.SSLContext
) -> Store:
    """Return a store. Its default name is its first endpoint. Raises: ValueError."""
    if not endpoints:
        raise ValueError("a store needs at least one endpoint")
    if not credentials.access_key or not credentials.secret_key:
        raise ValueError("the access key and the secret key must not be empty")
    in_headers = credentials.access_key + credentials.region + credentials.session_token
    if not (in_headers + credentials.secret_key).isprintable():
        raise ValueError("the keys, the token and the region must not contain control characters")
    parsed = tuple(parse_endpoint(text, tls) for text in endpoints)
    name = parsed[0].name if name is None else name
    if not name or not name.isprintable():
        raise ValueError("the name of a store must be printable text")
    return Store(name=name, endpoints=parsed, credentials=credentials)


def read_stores(path: Path, tls: ssl.SSLContext) -> list[Store]:
    """Read a file with one TOML table for each store. Raises: UsageError."""
    try:
        tables = tomllib.loads(decode_text(read_file(str(path))))
    except (OSError, ValueError) as error:
        raise click.UsageError(f"--stores {path}: {error}") from error
    if not tables:
        raise click.UsageError(f"--stores {path}: expected a table such as [name] for each store")
    stores = []
    for name, value in tables.items():
        try:
            table = msgspec.convert(value, _Table)
            credentials = Credentials(
                access_key=table.access_key,
                secret_key=table.secret_key,
                session_token=table.session_token,
                region=table.region,
            )
            stores.append(make_store(name, table.endpoints, credentials, tls))
        except (msgspec.ValidationError, ValueError) as error:
            raise click.UsageError(f"--stores {path}: store {name!r}: {error}") from error
    return stores
