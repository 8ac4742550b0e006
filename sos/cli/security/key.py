"""`sos key`: lists, creates, limits, rotates and revokes access keys."""

import json
import os
from collections.abc import Set
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

import click
from msgspec import UNSET

from sos.admin.client import (
    ResponseLost,
    SecretSource,
    fixed_secret,
    for_terminal,
    send_signed,
)
from sos.admin.directory_proof import placed_secret
from sos.admin.messages import ACCESS_LEVELS, ROOT_ACCOUNT, JsonObject
from sos.admin.operations.identities import Subjects
from sos.admin.operations.keys import (
    CREATE_KEY,
    LIMIT_KEY,
    LIST_KEYS,
    REVOKE_KEY,
    ROTATE_KEY,
    ROTATE_ROOT_KEY,
    ExistingKey,
    KeyReply,
    NewKey,
    NewLimits,
)
from sos.base.errors import SosError
from sos.base.text.times import format_iso_time, parse_iso_time
from sos.cli.buckets.arguments import BUCKET, KEY_TEXT, refuse_ambiguous_pairs
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import (
    cluster_key,
    data_option,
    environment_root_secret,
    signing_secret,
)
from sos.cli.options import TRIMMED, CommandFailed, UserPath, fail, warn
from sos.cli.quantities import DURATION_S
from sos.cli.repetition import one_value_option
from sos.cli.replies import ask, checked, list_all
from sos.cli.rights import ListedRights, fetch_rights, list_rights, rights_text
from sos.cli.security.key_pairs import (
    ONE_LEVEL_PER_KEY,
    import_options,
    imported_secret,
    print_pair,
)
from sos.cli.target.directories import default_directory
from sos.cli.target.flags import admin_option
from sos.cli.target.profile import own_profile_flag
from sos.cli.target.resolver import current_target
from sos.cli.text import columns
from sos.cli.verbs import Verbs
from sos.config import root_keys_file
from sos.net.address import Address

_IF_DONE: Final = (
    "if so, DATA/root-keys on each node has the new pair, and this command can be repeated with "
    "--data DIR or the cluster key"
)


@click.group(cls=Verbs)
def key() -> None:
    """List, create, limit, rotate and delete access keys."""


@key.command("list")
@admin_option
@data_option
@click.option("--json", "as_json", is_flag=True, help="Print a JSON list.")
def list_keys(admin: Address, data: str | None, as_json: bool) -> None:
    """Show every access key and what it may do, without secrets."""
    rows = checked(list_all(admin, data, LIST_KEYS, by="access_key"), list[KeyReply])
    listed = _add_rights(admin, data, rows)
    if as_json:
        click.echo(json.dumps(rows, indent=2))
        return
    heading = ("access key", "name", "account", "user", "state", "age", "creator", "may")
    cells = [_cells(row, listed.denied_first) for row in rows]
    click.echo("\n".join(columns([heading, *cells])))
    if listed.note:
        click.echo(for_terminal(listed.note), err=True)


def _add_rights(admin: Address, data: str | None, rows: list[KeyReply]) -> ListedRights:
    """Add the rights to each row, and return all that the node has reported."""
    post = partial(ask, admin, data)
    listed = list_rights(post, Subjects("key", tuple(row["access_key"] for row in rows)))
    for row in rows:
        if row["access_key"] in listed.by_name:
            row["rights"] = listed.by_name[row["access_key"]]
    return listed


def _cells(row: KeyReply, denied_first: Set[str]) -> tuple[str, ...]:
    user = "(root)" if row["root"] else row.get("user") or "-"
    state = "revoked" if not row["enabled"] else "expired" if row.get("is_expired") else "enabled"
    if state == "enabled" and not row.get("active", True):
        state = "inactive"
    names = (row["access_key"], row.get("name", ""), row.get("account", "root"))
    return (
        *names,
        user,
        state,
        _age(row),
        row.get("creator", "-"),
        _permissions(row, denied_first),
    )


def _age(row: KeyReply) -> str:
    if "created" not in row:
        return "-"
    return f"{max(0, (datetime.now(UTC) - parse_iso_time(row['created'])).days)}d"


@key.command()
@admin_option
@data_option
@click.option("--name", default="", help="A label that `sos key list` shows.")
@one_value_option(
    "--account",
    type=TRIMMED,
    default=ROOT_ACCOUNT,
    help="The key's account (default: the root account).",
)
@click.option(
    "--bucket",
    "buckets",
    type=BUCKET,
    multiple=True,
    help="Limit the key to this bucket (repeatable).",
)
@click.option(
    "--prefix",
    "prefixes",
    type=KEY_TEXT,
    multiple=True,
    help="Limit the key to objects with this prefix (repeatable with one bucket).",
)
@one_value_option(
    "--access",
    advice=ONE_LEVEL_PER_KEY,
    type=click.Choice(ACCESS_LEVELS, case_sensitive=False),
    help="`write` can also change objects and delete old versions. `admin` (the default) can also "
    "manage buckets, and delete snapshots and history.",
)
@click.option("--read-only", is_flag=True, help="The same as `--access read`.")
@one_value_option(
    "--expires", "expires_s", type=DURATION_S, help="The key's lifetime, such as 12h or 30d."
)
@import_options
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
def create(
    admin: Address,
    data: str | None,
    name: str,
    account: str,
    buckets: tuple[str, ...],
    prefixes: tuple[str, ...],
    access: str | None,
    read_only: bool,
    expires_s: int | None,
    access_key: str | None,
    secret_key_file: str | None,
    as_json: bool,
) -> None:
    """Create an access key and print it. The secret is shown only once.

    Without --json, the key's account and what the key may do go to standard error.

    The expiry time cannot be changed later, and `sos key rotate` passes it on to the new key.
    """
    if read_only and access not in (None, "read"):
        raise click.UsageError(f"--read-only contradicts --access {access}: give one of them")
    refuse_ambiguous_pairs(buckets, prefixes)
    access = access or ("read" if read_only else "admin")
    body = NewKey(
        name=name,
        account=account,
        buckets=buckets,
        prefixes=prefixes,
        access=access,
        expires_s=expires_s or None,
        access_key=access_key,
        secret_key=imported_secret(access_key, secret_key_file),
    )
    pair = ask(admin, data, CREATE_KEY, body).document
    print_pair(pair, as_json)
    if as_json:
        return
    _note_rights(admin, data, pair["access_key"], account)
    if access != "read":
        power = (
            "old versions"
            if access == "write" or prefixes
            else "old versions, snapshots and history"
        )
        click.echo(
            f"sos: the key has `{access}` access, and can permanently delete {power}; the key of "
            "`sos user create NAME --bucket BUCKET --access write` cannot",
            err=True,
        )


def _note_rights(admin: Address, data: str | None, access_key: str, account: str) -> None:
    """Describe a new key on standard error, because scripts read the pair from standard output."""
    rights = fetch_rights(partial(ask, admin, data), Subjects("key", (access_key,)))
    note = f"sos: the key belongs to the account {account}, and may: "
    click.echo(for_terminal(note + rights_text(rights.get(access_key))), err=True)


@key.command()
@admin_option
@data_option
@click.option("--name", help="A new label.")
@click.option(
    "--bucket",
    "buckets",
    type=BUCKET,
    multiple=True,
    help="Replace the key's buckets (repeatable).",
)
@click.option("--all-buckets", is_flag=True, help="Remove the limit to buckets.")
@click.option(
    "--prefix",
    "prefixes",
    type=KEY_TEXT,
    multiple=True,
    help="Replace the key's prefixes (repeatable with one bucket).",
)
@click.option("--all-prefixes", is_flag=True, help="Remove the limit to prefixes.")
@one_value_option(
    "--access",
    advice=ONE_LEVEL_PER_KEY,
    type=click.Choice(ACCESS_LEVELS, case_sensitive=False),
    help="A new access level.",
)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("access_key", type=TRIMMED)
def limit(
    admin: Address,
    data: str | None,
    name: str | None,
    buckets: tuple[str, ...],
    all_buckets: bool,
    prefixes: tuple[str, ...],
    all_prefixes: bool,
    access: str | None,
    as_json: bool,
    access_key: str,
) -> None:
    """Change the limits of ACCESS_KEY on every node, with immediate effect.

    A limit that is not given stays as it is.
    """
    if buckets and all_buckets:
        raise click.UsageError("--all-buckets contradicts --bucket: give one of them")
    if prefixes and all_prefixes:
        raise click.UsageError("--all-prefixes contradicts --prefix: give one of them")
    refuse_ambiguous_pairs(buckets, prefixes)
    change = NewLimits(
        access_key,
        name=UNSET if name is None else name,
        access=access or UNSET,
        buckets=buckets if buckets or all_buckets else UNSET,
        prefixes=prefixes if prefixes or all_prefixes else UNSET,
    )
    if change == NewLimits(access_key):
        raise click.UsageError("nothing to change: give --access, --bucket, --prefix or --name")
    reply = ask(admin, data, LIMIT_KEY, change).document
    row = checked(reply, KeyReply)
    denied_first: Set[str] = frozenset()
    with suppress(SosError):  # The change is stored, so the command has succeeded.
        denied_first = _add_rights(admin, data, [row]).denied_first
    summary = for_terminal(f"{access_key} may: {_permissions(row, denied_first)}")
    click.echo(json.dumps(row, indent=2) if as_json else summary)


@key.command()
@admin_option
@data_option
@click.option("--revoke", is_flag=True, help="Also revoke ACCESS_KEY.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@click.argument("access_key", type=TRIMMED)
@yes_option
def rotate(admin: Address, data: str | None, revoke: bool, as_json: bool, access_key: str) -> None:
    """Create a key with the limits of ACCESS_KEY, which stays valid until it is revoked."""
    if revoke:
        confirm(f"Replace the key {access_key}, and permanently revoke it?")
    body = ExistingKey(access_key)
    print_pair(ask(admin, data, ROTATE_KEY, body).document, as_json)
    # The old key is revoked last, because the response with the new secret could have been lost.
    if revoke:
        try:
            ask(admin, data, REVOKE_KEY, body)
        except SosError as error:
            fail(
                f"the new key works, but {access_key} may still be valid: "
                f"run `sos key delete {access_key}` ({error})"
            )


@key.command("rotate-root")
@admin_option
@data_option
@click.option(
    "--cluster-key-file",
    metavar="FILE",
    type=UserPath(readable=False),
    envvar="SOS_CLUSTER_KEY_FILE",
    help="Read the cluster key from this file instead of SOS_CLUSTER_KEY.",
)
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object.")
@yes_option
def rotate_root(
    admin: Address, data: str | None, cluster_key_file: str | None, as_json: bool
) -> None:
    """Replace the root key and print the new one; the old one stops working at once.

    If the root key is revoked or lost, give the cluster key, or --data of the node at --admin.
    """
    confirm("Replace the root key, and permanently revoke the old one?")
    if data is None and (directory := default_directory()) and os.access(directory, os.W_OK):
        data = directory
    print_pair(rotate_root_key(admin, data, cluster_key_file), as_json)
    if not as_json and (node := current_target().node) and node.is_minio_server:
        warn(
            "the pair in MINIO_ROOT_USER and MINIO_ROOT_PASSWORD no longer works, even after a "
            "restart: set both to the new pair"
        )


def _permissions(row: KeyReply, denied_first: Set[str]) -> str:
    """Summarize what a key may do. If its rights could not be fetched, show its limits."""
    text = rights_text(row["rights"]) if "rights" in row else _limits(row)
    if "expires" not in row or row.get("is_expired") or not row["enabled"]:
        return text
    expires = format_iso_time(row["expires"])
    if row["access_key"] in denied_first:
        return f"{text} (expires {expires})"  # "until" would say that the denial ends then.
    return f"{text} until {expires}"


def _limits(row: KeyReply) -> str:
    words = [row["access"]]
    if buckets := row.get("buckets"):
        words.append(f"in {', '.join(buckets)}")
    if prefixes := row.get("prefixes"):
        words.append(f"below {', '.join(prefixes)}")
    if user := row.get("user"):
        words.append(f"as far as the policies of user {user} allow")
    if row.get("has_policy"):
        words.append("within its own policy")
    return " ".join(words)


@key.command()
@admin_option
@data_option
@click.argument("access_key", type=TRIMMED)
@yes_option
def delete(admin: Address, data: str | None, access_key: str) -> None:
    """Delete ACCESS_KEY on every node, with immediate effect."""
    confirm(f"Permanently revoke the key {access_key}?")
    result = ask(admin, data, REVOKE_KEY, ExistingKey(access_key)).reply
    click.echo(f"revoked {access_key}")
    if result.get("root"):
        click.echo(
            "sos: that was the root key, which admin commands need: `sos key rotate-root` makes a "
            "new one, with --data DIR of the node or with the cluster key",
            err=True,
        )


# --- the request of rotate-root -------------------------------------------------------------------
def rotate_root_key(admin: Address, data: str | None, key_file: str | None) -> JsonObject:
    """Rotate the root key and return the new pair. Raises: CommandFailed, AdminUnreachable."""
    failures = []
    for name, source in _credentials(data, key_file).items():
        try:
            response = send_signed(admin, "POST", ROTATE_ROOT_KEY.path, b"{}", source)
        except ResponseLost as error:
            fail(f"{error}: {_IF_DONE}")
        except OSError as error:
            failures.append(f"{name} cannot be used ({error.filename or data}: {error.strerror})")
            continue
        if response.status == 200:
            return dict(response.body)
        if response.status != 403:
            advice = f"; {_IF_DONE}" if response.status == 500 else ""
            fail(response.describe(admin) + advice)
        failures.append(f"{name} was refused")
    raise CommandFailed(
        f"the root key was not changed: {'; '.join(failures)}. The node at {admin} accepts its "
        "own --data DIR, the cluster key, or a root secret key that is not revoked",
        1,
    )


def _credentials(data: str | None, key_file: str | None) -> dict[str, SecretSource]:
    """Return the available credentials by description, in the order in which to try them.

    The root secret is last: if it has leaked, an eavesdropper can unseal the response.
    """
    if profile := own_profile_flag():
        return {f"the key of the AWS profile {profile!r}": fixed_secret(signing_secret(data))}
    found: dict[str, SecretSource] = {}
    if data is not None:
        found["the data directory"] = partial(placed_secret, data)
    if key := cluster_key(key_file):
        found["the cluster key"] = fixed_secret(key)
    if data is not None:
        with suppress(OSError, ValueError):  # the directory alone is enough
            if secret := root_keys_file.read_file(data).secret_key:
                found["the secret in root-keys"] = fixed_secret(secret)
    if secret := environment_root_secret():
        found[root_keys_file.SECRET_VARIABLE] = fixed_secret(secret)
    if not found:
        fail(
            "a credential is needed: give --data DIR of the node or --cluster-key-file, or set "
            "SOS_CLUSTER_KEY or SOS_ROOT_SECRET_KEY",
            2,
        )
    return found
