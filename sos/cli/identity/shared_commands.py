"""The commands that `sos user`, `sos group` and `sos role` have in common."""

from collections.abc import Callable, Iterator
from copy import copy
from functools import partial, wraps
from typing import Any, Final, cast

import click
from msgspec import Struct

from sos.admin.client import AdminRefused, decode, for_terminal
from sos.admin.console_messages import Rights
from sos.admin.messages import JsonObject
from sos.admin.operations.codes import Code
from sos.admin.operations.identities import SubjectKind, Subjects
from sos.base.text.durations import format_duration
from sos.base.text.times import format_datetime
from sos.cli.buckets.arguments import KEY_TEXT, UNCHECKED_BUCKET, refuse_ambiguous_pairs
from sos.cli.completion.kinds import Name, Names
from sos.cli.confirmation import confirm, yes_option
from sos.cli.identity.access_text import added_text, change_lines, remaining_text
from sos.cli.identity.client import (
    Client,
    action,
    names,
    pass_client,
    policy_lines,
    prefix_option,
    read_policy,
)
from sos.cli.options import fail
from sos.cli.repetition import one_value_option
from sos.cli.rights import list_rights, rights_text
from sos.cli.text import TEXT_FILE, columns
from sos.shared.iam_results import AccessChange, Description, Identity
from sos.shared.iam_shapes import named


class Kind(Struct, frozen=True):
    """Users, groups or roles. IAM names their actions and fields alike."""

    title: str  # as in CreateUser and UserName
    names: Names

    def __str__(self) -> str:
        return self.title.lower()

    def name_argument[Function: Callable[..., Any]](self) -> Callable[[Function], Function]:
        """Return the decorator that adds NAME, an existing identity of this kind."""
        return click.argument("name", type=Name(self.names))

    @property
    def name_field(self) -> str:
        return f"{self.title}Name"

    def action(self, template: str, name: str, **arguments: object) -> JsonObject:
        """Return an action on the identity ``name``. ``template`` is like "Attach{}Policy"."""
        return action(template.format(self.title), **{self.name_field: name}, **arguments)

    def grants(
        self, name: str, policies: tuple[str, ...], file: str | None, access: JsonObject
    ) -> list[JsonObject]:
        """Return the actions that carry out ``policy_options`` and ``access_options``.

        This reads ``file`` with ``read_policy``, which may end the command.
        """
        actions = [self.action("Attach{}Policy", name, PolicyArn=policy) for policy in policies]
        if file is not None:
            text = read_policy(file)
            actions += [self.action("Put{}Policy", name, PolicyName="inline", PolicyDocument=text)]
        if access:
            actions += [self.action("Put{}Access", name, **access)]
        return actions


USER: Final = Kind("User", Names.USERS)
GROUP: Final = Kind("Group", Names.GROUPS)
ROLE: Final = Kind("Role", Names.ROLES)

_ONE_LEVEL: Final = (
    "one level applies to every --bucket, so give the first level with its buckets now, and then "
    "each other level with the `add-access` of the user, group or role"
)

_templates = click.Group()
_name_argument = click.argument("name")  # ``add_shared_commands`` gives it the type of its kind.


def add_shared_commands(group: click.Group, kind: Kind) -> None:
    """Add a copy of each command below, bound to ``kind``."""
    for template in _templates.commands.values():
        assert template.callback is not None
        command = copy(template)
        command.callback = partial(template.callback, kind=kind)
        command.params = [copy(param) for param in template.params]
        for param in command.params:
            if param.name == "name":
                param.type = Name(kind.names)
        command.help = str(template.help).format(kind=kind)
        group.add_command(command)


def policy_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add the flags that give a new identity its policies."""
    attach = click.option(
        "--policy",
        "policies",
        type=Name(Names.POLICIES),
        multiple=True,
        help="Attach this managed policy, such as read-only or read-write (repeatable).",
    )
    inline = one_value_option(
        "--policy-file",
        advice="merge the files, or add the second with `set-policy`",
        metavar="FILE",
        type=TEXT_FILE,
        help="Store this file, or - for standard input, as the inline policy `inline`.",
    )
    return attach(inline(function))


def access_options(function: Callable[..., None], advice: str = _ONE_LEVEL) -> Callable[..., None]:
    """Add the flags that grant access to buckets. The command gets their IAM arguments.

    ``advice`` says how to get two levels of access.
    """

    @one_value_option(
        "--access",
        advice=advice,
        type=click.Choice(("read", "write", "deploy"), case_sensitive=False),
        help="`write` can also change and delete objects, but not old versions or snapshots. "
        "`deploy` can upload, take snapshots and switch a public website.",
    )
    @click.option(
        "--bucket",
        "buckets",
        type=UNCHECKED_BUCKET,
        multiple=True,
        help="Limit --access to this bucket (repeatable).",
    )
    @click.option(
        "--prefix",
        "prefixes",
        type=KEY_TEXT,
        multiple=True,
        help="Limit --bucket to this prefix (repeatable with one bucket).",
    )
    @wraps(function)
    def command(
        client: Client,
        access: str | None,
        buckets: tuple[str, ...],
        prefixes: tuple[str, ...],
        **flags: object,
    ) -> None:
        if (buckets or prefixes) and not access:
            raise click.UsageError("--bucket and --prefix need --access read, write or deploy")
        refuse_ambiguous_pairs(buckets, prefixes)
        granted = {"Access": access, "Buckets": buckets, "Prefixes": prefixes} if access else {}
        function(client, access=granted, **flags)

    return command


def note_first_grants(client: Client, name: str, results: list[JsonObject]) -> None:
    """Say what --access has granted a new identity.

    The note goes to standard error, because scripts read a new user's key from standard output.
    """
    for result in results:
        if "Grants" in result and not client.as_json:
            grants = added_text(decode(result, AccessChange))
            click.echo(for_terminal(f"sos: granted {name} {grants}"), err=True)


def _state(identity: Identity) -> str:
    return "enabled" if identity.enabled else "disabled"


@_templates.command("list")
@pass_client
@prefix_option
def list_identities(client: Client, kind: Kind, prefix: str | None) -> None:
    """Show every {kind} of the account, and what it may do."""
    rows = client.rows(f"List{kind.title}s", f"{kind.title}s", NamePrefix=prefix)
    identities = [decode(row, named(Identity, kind.title)) for row in rows]
    listed = [identity.name or "" for identity in identities]
    rights, note = _rights(client, kind, listed)
    cells = [("name", "state", "policies", "may")]
    for row, identity, name in zip(rows, identities, listed, strict=True):
        found = row["Rights"] = rights.get(name)
        policies = names(decode(found, Rights).policies) if found else "unknown"
        cells.append((name, _state(identity), policies, rights_text(found)))
    client.report(rows, *columns(cells), *filter(None, [note]))


@_templates.command()
@pass_client
@_name_argument
def show(client: Client, kind: Kind, name: str) -> None:
    """Show the {kind} NAME with its policies."""
    [details] = client.run_all([kind.action("Describe{}", name)])
    found = decode(details, named(Description, kind.title))
    if kind is GROUP:
        details["Users"] = client.rows("GetGroup", "Users", GroupName=name)
    members = [decode(row, named(Identity, "User")) for row in details.get("Users", ())]
    rights, note = _rights(client, kind, [name])
    details["Rights"] = rights.get(name)
    lines = columns(_facts(kind, found, members, rights_text(rights.get(name))))
    if note:
        lines.append(note)
    if trust := found.content.assume_role_policy_document:
        lines += ["", "trust policy", *policy_lines(trust)]
    for policy in found.inline_policies:
        lines += ["", f"inline policy {policy.policy_name}", *policy_lines(policy.policy_document)]
    client.report(details, *lines)


def _facts(
    kind: Kind, found: Description, members: list[Identity], rights: str
) -> Iterator[tuple[str, str]]:
    identity = found.content
    yield str(kind), identity.name or ""
    yield "arn", identity.arn
    yield "state", _state(identity)
    yield "created", format_datetime(identity.create_date)
    for tag in identity.tags or ():
        yield "tag", f"{tag.key}={tag.value}"
    yield "policies", names(policy.policy_name for policy in found.attached_policies)
    yield "may", rights
    if kind is USER:
        yield "groups", names(found.groups)
        yield "keys", names(key.access_key_id for key in found.access_keys)
    elif kind is GROUP:
        yield "members", names(member.name for member in members)
    elif identity.max_session_duration is not None:
        yield "max session", format_duration(identity.max_session_duration)


@_templates.command()
@pass_client
@click.option("--force", is_flag=True, help="Also remove what belongs to it or is attached to it.")
@_name_argument
@yes_option
def delete(client: Client, kind: Kind, force: bool, name: str) -> None:
    """Delete the {kind} NAME. A new {kind} of the same name inherits nothing."""
    confirm(f"Permanently delete the {kind} {name} of the account {client.account}?")
    client.delete(kind.title, force, **{kind.name_field: name})
    client.report_change(f"deleted {kind} {name}")


@_templates.command()
@pass_client
@_name_argument
def disable(client: Client, kind: Kind, name: str) -> None:
    """Suspend the {kind} NAME on every node, with immediate effect."""
    client.run_all([kind.action("Set{}Status", name, Enabled=False)])
    client.report_change(f"disabled {kind} {name}")


@_templates.command()
@pass_client
@_name_argument
def enable(client: Client, kind: Kind, name: str) -> None:
    """Enable the {kind} NAME again."""
    client.run_all([kind.action("Set{}Status", name, Enabled=True)])
    client.report_change(f"enabled {kind} {name}")


@_templates.command()
@pass_client
@_name_argument
@click.argument("policies", type=Name(Names.POLICIES), nargs=-1, required=True)
def attach(client: Client, kind: Kind, name: str, policies: tuple[str, ...]) -> None:
    """Attach managed policies to the {kind} NAME.

    Example: `sos {kind} attach reports read-only`
    """
    client.run_all(kind.grants(name, policies, None, {}))
    client.report_change(f"attached {', '.join(policies)} to {kind} {name}")


@_templates.command()
@pass_client
@_name_argument
@click.argument("policies", type=Name(Names.ATTACHED_POLICIES), nargs=-1, required=True)
def detach(client: Client, kind: Kind, name: str, policies: tuple[str, ...]) -> None:
    """Detach managed policies from the {kind} NAME."""
    client.run_all(kind.action("Detach{}Policy", name, PolicyArn=policy) for policy in policies)
    client.report_change(f"detached {', '.join(policies)} from {kind} {name}")


@_templates.command("set-access")
@pass_client
@access_options
@click.option("--all-buckets", is_flag=True, help="Grant --access to every bucket of the account.")
@_name_argument
def set_access(
    client: Client, kind: Kind, access: JsonObject, all_buckets: bool, name: str
) -> None:
    """Replace what --access grants the {kind} NAME. Its other policies stay.

    Example: `sos {kind} set-access reports --bucket photos --access read`
    """
    if not access:
        raise click.UsageError("give --access read, write or deploy")
    if all_buckets == bool(access["Buckets"]):  # A forgotten --bucket must not widen the access.
        raise click.UsageError("give either --bucket or --all-buckets")
    [result] = client.run_all([kind.action("Put{}Access", name, **access)])
    message = f"stored inline policy bucket-access of {kind} {name}"
    _report_access(client, kind, name, result, message)


@_templates.command("add-access")
@pass_client
@access_options
@_name_argument
def add_access(client: Client, kind: Kind, access: JsonObject, name: str) -> None:
    """Give the {kind} NAME access to a bucket. Its earlier access stays.

    Example: `sos {kind} add-access reports --bucket exports --access write`
    """
    if not access.get("Buckets"):
        raise click.UsageError("give --bucket and --access")
    [result] = client.run_all([kind.action("Add{}Access", name, **access)])
    message = f"added access for {kind} {name}"
    if not decode(result, AccessChange).added:
        message = f"{kind} {name} already has this access; to lower a level, remove it first"
    _report_access(client, kind, name, result, message)


@_templates.command("remove-access")
@pass_client
@click.option(
    "--bucket",
    "buckets",
    type=UNCHECKED_BUCKET,
    multiple=True,
    required=True,
    help="The bucket (repeatable). `*` is the grant on all buckets.",
)
@click.option(
    "--prefix",
    "prefixes",
    type=KEY_TEXT,
    multiple=True,
    help="Remove only the grant on this prefix (repeatable). By default, all are removed.",
)
@_name_argument
def remove_access(
    client: Client, kind: Kind, buckets: tuple[str, ...], prefixes: tuple[str, ...], name: str
) -> None:
    """Remove what --access grants the {kind} NAME in a bucket, and show what remains.

    Example: `sos {kind} remove-access reports --bucket exports`
    """
    removal = kind.action("Remove{}Access", name, Buckets=buckets, Prefixes=prefixes or None)
    try:
        [result] = client.run_all([removal])
    except AdminRefused as error:
        if error.code == Code.NO_SUCH_ENTITY and (rights := _rights(client, kind, [name])[0]):
            subject = "Without assuming a role, the user" if kind is USER else f"The {kind}"
            fail(f"{error.cause} {subject} may now: {remaining_text(rights[name])}")
        raise
    message = f"removed grants from {kind} {name}"
    if kind is GROUP:
        message += "; members keep their other access, which `sos user list` shows"
    _report_access(client, kind, name, result, message)


def _report_access(client: Client, kind: Kind, name: str, result: JsonObject, message: str) -> None:
    rights_by_name, note = _rights(client, kind, [name])
    rights = rights_by_name.get(name)
    lines = change_lines(decode(result, AccessChange), rights)
    if note:
        lines.append(note)
    client.report({"message": message, **result, "Rights": rights}, message, *lines)


@_templates.command("set-policy")
@pass_client
@_name_argument
@click.argument("policy", type=Name(Names.INLINE_POLICIES))
@click.argument("file", type=TEXT_FILE)
def put_policy(client: Client, kind: Kind, name: str, policy: str, file: str) -> None:
    """Create or replace the inline policy POLICY of the {kind} NAME.

    FILE has the policy as JSON, or is - for standard input.

    Example: `sos {kind} set-policy reports uploads uploads.json`
    """
    text = read_policy(file)
    client.run_all([kind.action("Put{}Policy", name, PolicyName=policy, PolicyDocument=text)])
    client.report_change(f"stored inline policy {policy} of {kind} {name}")


@_templates.command("delete-policy")
@pass_client
@_name_argument
@click.argument("policy", type=Name(Names.INLINE_POLICIES))
@yes_option
def delete_policy(client: Client, kind: Kind, name: str, policy: str) -> None:
    """Delete the inline policy POLICY of the {kind} NAME."""
    confirm(f"Permanently delete the inline policy {policy} of the {kind} {name}?")
    client.run_all([kind.action("Delete{}Policy", name, PolicyName=policy)])
    client.report_change(f"deleted inline policy {policy} of {kind} {name}")


def _rights(client: Client, kind: Kind, names: list[str]) -> tuple[JsonObject, str]:
    """Return the rights by name, and the note on the public buckets that they omit."""
    subjects = Subjects(cast(SubjectKind, str(kind)), tuple(names), client.account)
    listed = list_rights(client.post, subjects)
    return listed.by_name, listed.note
