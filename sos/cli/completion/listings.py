"""Fetches existing names from the cluster that a parsed command would act on."""

from collections.abc import Iterable
from typing import assert_never

import click

from sos.admin.client import decode
from sos.admin.messages import ROOT_ACCOUNT
from sos.admin.operations.buckets import LIST_BUCKETS
from sos.admin.operations.mirrors import LIST_MIRRORS, Listing
from sos.cli.completion.kinds import Names
from sos.cli.identity.client import Client
from sos.cli.replies import ask, list_all
from sos.cli.target.flags import admin_option_of
from sos.cli.target.resolver import current_target
from sos.host.imports import preload
from sos.shared.iam_results import Description
from sos.shared.iam_shapes import named
from sos.shared.mirrors import ALL_BUCKETS
lazy from sos.cli.buckets.snapshot_api import connect
lazy from sos.cli.target.s3_port import s3_settings


def list_names(names: Names, context: click.Context) -> Iterable[str]:
    """Run the listing as the command of ``context``, and raise what that command would."""
    option = admin_option_of(context.command)
    option.choose_target(context)
    given = context.params
    match names:
        case Names.BUCKETS | Names.SNAPSHOTS if option.is_for_s3_port:
            return _from_s3_port(names, context)
        case Names.BUCKETS:
            return _buckets(context)
        case Names.BUCKETS_TO_ADOPT:
            return _buckets(context) if given["adopt"] else ()
        case Names.SNAPSHOTS:
            raise AssertionError("only the S3 port lists snapshots")
        case Names.MIRRORS:
            reply = ask(current_target().admins[0], given["data"], LIST_MIRRORS, Listing())
            return {row["bucket"] for row in reply.document["mirrors"]} - {ALL_BUCKETS}
        case Names.USERS:
            return _identities(context, "User")
        case Names.GROUPS:
            return _identities(context, "Group")
        case Names.ROLES:
            return _identities(context, "Role")
        case Names.USERS_OR_ROLES:
            return _identities(context, "Role" if given["is_role"] else "User")
        case Names.SESSION_USERS:
            return () if given["issuer"] else _identities(context, "User")
        case Names.MEMBERS:
            rows = _client(context).rows("GetGroup", "Users", GroupName=given["name"])
            return [row["UserName"] for row in rows]
        case Names.POLICIES | Names.OWN_POLICIES:
            scope = "Local" if names is Names.OWN_POLICIES else None
            rows = _client(context).rows("ListPolicies", "Policies", Scope=scope)
            return [row["PolicyName"] for row in rows]
        case Names.ATTACHED_POLICIES:
            return [policy.policy_name for policy in _description(context).attached_policies]
        case Names.INLINE_POLICIES:
            return [policy.policy_name for policy in _description(context).inline_policies]
        case _:
            assert_never(names)


def _buckets(context: click.Context) -> list[str]:
    rows = list_all(current_target().admins[0], context.params["data"], LIST_BUCKETS, by="name")
    return [row["name"] for row in rows]


def _from_s3_port(names: Names, context: click.Context) -> list[str]:
    preload(["sos.cli.buckets.snapshot_api"])  # Commands for the admin port need no S3 client.
    bucket = context.params["bucket"]
    if names is Names.SNAPSHOTS and not bucket:
        return []
    with connect(s3_settings(context.params["endpoint"]), bucket or "") as api:
        if names is Names.BUCKETS:
            return api.bucket_names()
        return [row["name"] for page in api.pages("snapshots", {}) for row in page["snapshots"]]


def _client(context: click.Context) -> Client:
    account = context.params.get("account", ROOT_ACCOUNT)
    return Client(current_target().admins[0], context.params["data"], account, as_json=False)


def _identities(context: click.Context, title: str) -> list[str]:
    return [row[f"{title}Name"] for row in _client(context).rows(f"List{title}s", f"{title}s")]


def _description(context: click.Context) -> Description:
    """Describe NAME of `sos user`, `sos group` or `sos role`."""
    title = str(context.find_root().invoked_subcommand).title()
    details = _client(context).run(f"Describe{title}", **{f"{title}Name": context.params["name"]})
    return decode(details, named(Description, title))
