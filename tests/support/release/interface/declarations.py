"""Enumerates what the build declares: commands, flags, routes, fields, events and exit codes."""

import os
import re

import msgspec
from click.testing import CliRunner

from sos.admin.operations.usage import UsageReport
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.cli.commands import sos
from sos.iam.actions import ACTIONS
from sos.minio.admin.service import ROUTES as MINIO_ROUTES
from sos.status.capacity_types import DiskRow
from sos.status.status_types import ClusterStatus
from sos.tools.movers.importer.report import IdentityCounts
from tests.support.cluster.nodes import REPOSITORY

MINIO_PREFIX = "/minio/admin/v3/"


def output_of(*words, variables=None):
    """Run a command in this process, with no settings but ``variables``."""
    unset = {name: None for name in os.environ if name.startswith("SOS_")}
    arguments, environment = [*map(str, words)], unset | (variables or {})
    done = CliRunner().invoke(sos, arguments, env=environment, prog_name="sos")
    assert done.exit_code == 0, (words, done.stderr, done.exception)
    return done.stdout


def command_facts(*words):
    """Commands, arguments and flags, as `--help` shows them."""
    text = output_of(*words, "--help")
    name = " ".join(("sos", *words))
    usage = text.partition("\n\n")[0].partition("[OPTIONS]")[2].split()
    yield " ".join(("command", name, *usage))
    options, *sections = re.split(r"\n\w.*:\n", text.partition("\nOptions:\n")[2])
    for flags, value in re.findall(r"^  (-[\w-]+(?:, -[\w-]+)*)( \S+)?", options, re.MULTILINE):
        for flag in flags.split(", "):
            if flag not in ("-h", "--help") or not words:
                yield f"flag {name} {flag}{' VALUE' if value else ''}"
            if choices := re.fullmatch(r" \[([^][]*)\]", value):
                yield from (f"flag {name} {flag} {choice}" for choice in choices[1].split("|"))
            elif value.startswith(" ["):
                yield f"flag {name} {flag}{value}"
    for command in re.findall(r"^  ([a-z][\w-]*)", "".join(sections), re.MULTILINE):
        yield from command_facts(*words, command)


def route_facts():
    """Routes and IAM actions with the fields of their requests, and those of a few replies."""
    for method, path, route in ROUTES.declared():
        yield f"declared route {method} {path}"
        if isinstance(route, Route):
            yield from _field_facts(f"request {method} {path}", route.operation.body)
    for (method, path), route in MINIO_ROUTES.items():
        yield f"declared route {method} {MINIO_PREFIX}{path}"
        yield from _field_facts(f"request {method} {MINIO_PREFIX}{path}", route.arguments)
    for name, action in ACTIONS.items():
        yield f"declared action {name}"
        yield from _field_facts(f"request POST /iam {name}", action.arguments)
    # These replies have fields that appear only while work is in progress, or that need MinIO.
    yield from _field_facts("reply GET /status", ClusterStatus)
    yield from _field_facts("reply GET /usage", UsageReport)
    yield from _field_facts("reply POST /disks/drain", DiskRow)
    yield from _field_facts("reply sos import --json, identities", IdentityCounts)


def _field_facts(source, declared_type):
    root = msgspec.json.schema(declared_type)

    def walk(schema, path):
        if "$ref" in schema:
            schema = root["$defs"][schema["$ref"].rpartition("/")[2]]
        if "type" in schema and path != "$":
            yield f"{source} {path}: {schema['type']}"
        for value in schema.get("enum", ()):
            yield f"{source} {path} = {value}"
        for variant in schema.get("anyOf", ()):
            yield from walk(variant, path)
        for name, field in schema.get("properties", {}).items():
            yield from walk(field, f"{path}.{name}")
        if schema.get("items"):
            yield from walk(schema["items"], f"{path}[]")
        if schema.get("additionalProperties"):
            yield from walk(schema["additionalProperties"], f"{path}.*")

    return walk(root, "$")


def source_facts():
    """Log events and exit codes, from the source text: most of them need a fault to be seen."""
    for file in (REPOSITORY / "sos").rglob("*.py"):
        text = file.read_text()
        events = re.findall(r'\.(?:debug|info|warning|error)\(\s*f?"([^" ]+\.[^" ]+)"', text)
        for assignment in re.findall(r"(?:\bevent = |\bfailure_event=).*", text):
            events += re.findall(r'"(\w+\.[\w.]+)"', assignment)
        yield from (f"event {re.sub(r'{.*}', '*', event)}" for event in events)
        codes = re.findall(r"^\s*EXIT_\w+(?:: \S+)? = (\d+)", text, re.MULTILINE)
        yield from (f"exit code {code} is defined" for code in codes)
