"""`sos role` and `sos session`: manage roles, and the temporary credentials that SOS issues."""

from functools import partial

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.cli.completion.kinds import Name, Names
from sos.cli.confirmation import confirm, yes_option
from sos.cli.identity.client import (
    Client,
    action,
    new_name_argument,
    pass_client,
    pass_cluster_client,
    read_policy,
)
from sos.cli.identity.shared_commands import (
    ROLE,
    access_options,
    add_shared_commands,
    note_first_grants,
    policy_options,
)
from sos.cli.options import TRIMMED
from sos.cli.quantities import DURATION_S
from sos.cli.repetition import one_value_option
from sos.cli.text import TEXT_FILE
from sos.cli.verbs import Verbs
from sos.shared.iam_results import Identity
from sos.shared.iam_shapes import named


def _check_max_session(_: click.Context, __: click.Parameter, seconds: int | None) -> int | None:
    if seconds is not None and not 3600 <= seconds <= 12 * 3600:
        raise click.BadParameter("expected a duration from 1h to 12h")
    return seconds


_trust_option = partial(
    one_value_option,
    "--trust",
    advice="merge the statements into one file",
    metavar="FILE",
    type=TEXT_FILE,
    help="The trust policy, which says who may assume the role, or - for standard input.",
)
_max_session_option = one_value_option(
    "--max-session",
    "max_session_s",
    type=DURATION_S,
    callback=_check_max_session,
    help="The longest lifetime of a session, from 1h (the default of a new role) to 12h.",
)


@click.group(cls=Verbs)
def role() -> None:
    """Manage roles, which users and workloads assume for temporary credentials."""


add_shared_commands(role, ROLE)


@role.command()
@pass_client
@_trust_option(required=True)
@access_options
@policy_options
@_max_session_option
@new_name_argument
def create(
    client: Client,
    access: JsonObject,
    trust: str,
    policies: tuple[str, ...],
    policy_file: str | None,
    max_session_s: int | None,
    name: str,
) -> None:
    """Create the role NAME, and print the ARN by which clients assume it.

    Example: `sos role create ci --trust trust.json --bucket builds --access write`
    """
    if trust == policy_file == "-":
        raise click.UsageError("only one of --trust and --policy-file can read standard input")
    new_role = action(
        "CreateRole",
        RoleName=name,
        AssumeRolePolicyDocument=read_policy(trust),
        MaxSessionDuration=max_session_s,
    )
    results = client.run_all([new_role, *ROLE.grants(name, policies, policy_file, access)])
    created = results[0]
    arn = decode(created.get("Role"), named(Identity, "Role")).arn
    client.report(created, f"created role {name}", f"arn {arn}")
    note_first_grants(client, name, results)


@role.command("set")
@pass_client
@_trust_option()
@_max_session_option
@ROLE.name_argument()
def update(client: Client, trust: str | None, max_session_s: int | None, name: str) -> None:
    """Change who may assume the role NAME, and for how long."""
    actions = []
    if trust is not None:
        text = read_policy(trust)
        actions.append(action("UpdateAssumeRolePolicy", RoleName=name, PolicyDocument=text))
    if max_session_s is not None:
        actions.append(action("UpdateRole", RoleName=name, MaxSessionDuration=max_session_s))
    if not actions:
        raise click.UsageError("nothing to change: give --trust or --max-session")
    client.run_all(actions)
    client.report_change(f"updated role {name}")


@click.group(cls=Verbs)
def session() -> None:
    """End sessions, or rotate the seal of temporary credentials."""


@session.command("delete")
@pass_client
@one_value_option(
    "--issuer",
    advice="run the command once for each issuer",
    type=TRIMMED,
    metavar="URL",
    help="NAME signs on through this issuer.",
)
@yes_option
@click.argument("name", type=Name(Names.SESSION_USERS))
def delete_sessions(client: Client, issuer: str | None, name: str) -> None:
    """End the temporary credentials and console logins of the user NAME, on every node.

    With --issuer, NAME is the claim sub, email or preferred_username of a person or workload.
    Only sub is in every token. The log shows it as `subject`.
    """
    if issuer is not None and client.account != "root":
        raise click.UsageError("--issuer ends sessions in every account: omit --account")
    confirm(f"End all sessions of {name}?")
    if issuer is None:
        client.run("EndUserSessions", UserName=name)
        client.report_change(
            f"ended the sessions of user {name}; its keys, and links signed with them, still work"
        )
    else:
        client.run("EndSubjectSessions", OpenIDConnectProviderArn=issuer, Subject=name)
        client.report_change(
            f"ended any sessions whose sub, email or preferred_username is {name};"
            " SOS cannot tell whether any had that name, but the log's console.sign_in lines show"
            " the subject and names of each sign-in;"
            " to prevent new ones, disable that account at the issuer"
        )


@session.command("rotate-seal")
@pass_cluster_client
@click.option("--end-sessions", is_flag=True, help="Also invalidate all temporary credentials.")
@yes_option
def rotate_seal(client: Client, end_sessions: bool) -> None:
    """Replace the cluster's secret that seals the session tokens of every account."""
    if end_sessions:
        confirm("Permanently end all sessions of every account?")
    client.run("RotateTokenSeal", EndSessions=end_sessions)
    client.report_change("rotated the seal" + (" and ended all sessions" if end_sessions else ""))
