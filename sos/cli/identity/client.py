"""What every identity command shares: its flags, its requests to `POST /iam`, and its output."""

import functools
import json
from collections.abc import Callable, Iterable
from typing import Final

import click
from msgspec import Struct

from sos.admin.client import AdminRefused, Answer, decode, for_terminal
from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.declaration import Operation
from sos.admin.operations.identities import RUN_ACTIONS, Actions, NamedAction
from sos.cli.credentials import data_option
from sos.cli.options import TRIMMED, fail
from sos.cli.replies import ask
from sos.cli.target.flags import admin_option
from sos.cli.text import read_text
from sos.net.address import Address

_DOCUMENT_BYTES_MAX: Final = 40 * 1024  # above every policy limit, and below the admin port's


def action(name: str, **arguments: object) -> JsonObject:
    """Return one action of a request, without the arguments that are None."""
    given = {field: value for field, value in arguments.items() if value is not None}
    return {"action": name, "arguments": given}


def results_of(reply: JsonObject) -> list[JsonObject]:
    return decode(reply.get("results"), list[JsonObject])


def rows_of(pages: list[JsonObject], field: str) -> list[JsonObject]:
    return [row for page in pages for row in decode(page.get(field), list[JsonObject])]


class Client(Struct, frozen=True):
    """Runs IAM actions in one account as the operator. Any failure ends the command."""

    admin: Address
    data: str | None
    account: str
    as_json: bool

    def post[Body, Reply](self, operation: Operation[Body, Reply], body: Body) -> Answer[Reply]:
        return ask(self.admin, self.data, operation, body)

    def run_all(self, actions: Iterable[JsonObject]) -> list[JsonObject]:
        """Run the actions as one change, and return their results."""
        steps = tuple(NamedAction(**step) for step in actions)
        return self.post(RUN_ACTIONS, Actions(steps, self.account)).reply.results

    def run(self, name: str, **arguments: object) -> JsonObject:
        return self.run_all([action(name, **arguments)])[0]

    def pages(self, name: str, **arguments: object) -> list[JsonObject]:
        pages = [self.run(name, **arguments)]
        while marker := pages[-1].get("Marker"):
            pages.append(self.run(name, **arguments, Marker=marker))
        return pages

    def rows(self, name: str, field: str, **arguments: object) -> list[JsonObject]:
        """Return the list ``field`` of every page of a listing."""
        return rows_of(self.pages(name, **arguments), field)

    def delete(self, noun: str, force: bool, **arguments: object) -> None:
        """Delete a "User", "Group", "Role" or "Policy". ``force`` also removes its dependents."""
        try:
            self.run(f"Purge{noun}" if force else f"Delete{noun}", **arguments)
        except AdminRefused as error:
            if force or error.code != Code.DELETE_CONFLICT:
                raise
            fail(f"{error.cause} --force does that for you.")

    def report(self, document: object, *lines: str) -> None:
        """Print ``document`` under --json, and otherwise ``lines``."""
        if self.as_json:
            click.echo(json.dumps(document, indent=2))
        else:
            click.echo("\n".join(map(for_terminal, lines)))

    def report_change(self, message: str) -> None:
        self.report({"message": message}, message)


def pass_cluster_client(function: Callable[..., None]) -> Callable[..., None]:
    """Add the shared flags. The command receives them as its first argument, a ``Client``."""

    @admin_option
    @data_option
    @click.option("--json", "as_json", is_flag=True, help="Print JSON.")
    @functools.wraps(function)
    def command(
        admin: Address, data: str | None, as_json: bool, account: str = "root", **flags: object
    ) -> None:
        function(Client(admin, data, account, as_json), **flags)

    return command


def pass_client(function: Callable[..., None]) -> Callable[..., None]:
    """Like ``pass_cluster_client``, for a command that works in one account."""
    account_option = click.option(
        "--account", type=TRIMMED, default="root", help="The account (default: the root account)."
    )
    return account_option(pass_cluster_client(function))


new_name_argument = click.argument("name", type=TRIMMED)
prefix_option = click.option("--prefix", type=TRIMMED, help="Show only names that start with this.")


def read_policy(path: str) -> str:
    """Return the text of a policy file.

    A file that is too large or is not JSON ends the command. The node checks the rest.
    """
    text = read_text("the policy file", path)
    try:
        json.loads(text)
    except (ValueError, RecursionError) as error:
        fail(f"the policy file {path} is not valid JSON: {error}", 2)
    if len(json.dumps(text)) > _DOCUMENT_BYTES_MAX:
        fail(f"the policy file {path} is too large: split it into several policies", 2)
    return text


def policy_lines(text: str) -> list[str]:
    return json.dumps(json.loads(text), indent=2, ensure_ascii=False).split("\n")


def names(found: Iterable[str | None]) -> str:
    """Join the names with commas, or return "none"."""
    return ", ".join(filter(None, found)) or "none"
