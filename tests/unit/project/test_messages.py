"""Messages start with their cause, and show neither patterns nor files that are not installed."""

import ast
import re
from functools import cache

from sos.admin.client import AdminRefused, AdminResponse
from sos.admin.routes import ROUTES
from sos.admin.routing import Route
from sos.status.doctor.runbooks import Runbook
from sos.tools.transfer.s3_replies import Reply, S3Refused
from tests.support.cluster import shell
from tests.support.cluster.command_cases import visible
from tests.support.cluster.nodes import REPOSITORY

PACKAGE = REPOSITORY / "sos"


@cache
def texts():
    """The place and text of every help page, runbook and string literal, but for docstrings."""
    found = [(path, command.help or "") for path, command in visible()]
    found.append(("runbooks", (PACKAGE / "console/static/runbooks.json").read_text()))
    for file in PACKAGE.rglob("*.py"):
        place, docstrings = str(file.relative_to(PACKAGE)), set()
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Expr):
                docstrings.add(node.value)
            elif isinstance(node, ast.Constant) and node not in docstrings:
                found.append((place, str(node.value)))
            elif isinstance(node, ast.JoinedStr) or (
                isinstance(node, ast.Call) and any(one.arg == "pattern" for one in node.keywords)
            ):
                found.append((place, ast.unparse(node)))
    return found


def places(pattern):
    return {place for place, text in texts() if re.search(pattern, text)}


def test_no_text_cites_a_file_of_the_source_tree():
    # The field `runbook` of doctor's JSON is released.
    assert places(r"\b(docs|deploy|scripts)/[\w/-]+\.\w") == {"status/doctor/runbooks.py"}


def test_every_cited_help_topic_is_installed():
    cited = {topic for _, text in texts() for topic in re.findall(r"`sos help ([a-z -]+)`", text)}
    assert "lost-majority" in cited
    for topic in cited | {runbook.value for runbook in Runbook}:
        done = shell.run(f"help {topic}", default_port=0)
        assert done.code == 0, done.err
        assert len(done.out.splitlines()) > 2


def test_every_validation_pattern_has_a_description():
    assert places(r"Meta\(.*pattern=") == {"base/text/validation.py"}
    assert places(r" \{[\w.]*(\.pattern|_PATTERN)(!r)?\}") == set()


def test_no_admin_route_refuses_a_field_with_a_pattern():
    errors = []
    for _, _, route in ROUTES.declared():
        if not isinstance(route, Route):
            continue
        for field in getattr(route.operation.body, "__struct_encode_fields__", ()):
            try:
                route.operation.decode(f'{{"{field}": "? ?"}}'.encode(), "secret")
            except ValueError as error:
                errors.append(str(error))
    assert any("hexadecimal digits" in error for error in errors)
    assert [error for error in errors if "regex" in error] == []


def test_a_refusal_starts_with_its_cause():
    assert places(r"^f.the node at \S+ answered") == set()
    response = AdminResponse(status=409, body={"error": "the bucket exists"})
    assert response.describe("n1:9400") == "the bucket exists (HTTP 409 from n1:9400)"
    assert AdminRefused(response.describe("n1:9400"), response).cause == "the bucket exists"
    for body, cause in ((b"<Message>Too many.</Message>", "Too many"), (b"", "the request failed")):
        reply = Reply(status=409, headers={}, raw_headers=(), body=body)
        assert str(S3Refused("PUT http://n1/b", reply)) == f"{cause} (409 for PUT http://n1/b)"
