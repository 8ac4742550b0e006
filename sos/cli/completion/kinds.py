"""The kinds of names that Tab completes, and the argument type that declares one."""

import enum

import click
from click.shell_completion import CompletionItem

from sos.base.text.text_input import trim


class Names(enum.Enum):
    """A set of existing names. Some sets depend on the command's other arguments."""

    BUCKETS = enum.auto()
    BUCKETS_TO_ADOPT = enum.auto()  # The buckets, if --adopt is given.
    MIRRORS = enum.auto()
    SNAPSHOTS = enum.auto()  # Those of the argument BUCKET.
    USERS = enum.auto()
    GROUPS = enum.auto()
    ROLES = enum.auto()
    USERS_OR_ROLES = enum.auto()  # The roles if --role is given, and otherwise the users.
    SESSION_USERS = enum.auto()  # The users, unless --issuer is given.
    MEMBERS = enum.auto()  # The users in the group NAME.
    POLICIES = enum.auto()
    OWN_POLICIES = enum.auto()  # The account's policies, without the built-in ones.
    ATTACHED_POLICIES = enum.auto()  # Those of the user, group or role NAME.
    INLINE_POLICIES = enum.auto()  # Those of the user, group or role NAME.


class NamesRequest(CompletionItem[str]):
    """Stands for the names that ``request`` fetches."""

    def __init__(self, names: Names, context: click.Context, parameter: click.Parameter) -> None:
        super().__init__("-", type="names")
        self.names = names
        self.context = context
        self.parameter = parameter


class Name(click.ParamType[str]):
    """Trimmed text, for which Tab offers ``names``. None is for a name that no listing has."""

    name = "text"

    def __init__(self, names: Names | None) -> None:
        self.names = names

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return trim(value)

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem[str]]:
        return [NamesRequest(self.names, ctx, param)] if self.names else []
