"""`sos policy`: manages the policies that users, groups and roles share, and explains decisions."""

import json

import click

from sos.admin.client import decode
from sos.admin.operations.identities import EXPLAIN_ACCESS, Question
from sos.cli.buckets.arguments import RESOURCE
from sos.cli.completion.kinds import Name, Names
from sos.cli.confirmation import confirm, yes_option
from sos.cli.identity.client import (
    Client,
    action,
    names,
    new_name_argument,
    pass_client,
    policy_lines,
    prefix_option,
    read_policy,
    rows_of,
)
from sos.cli.identity.shared_commands import GROUP, ROLE, USER
from sos.cli.options import TRIMMED
from sos.cli.text import TEXT_FILE, columns
from sos.cli.verbs import Verbs
from sos.shared.iam_results import Holder, Policy, Version
from sos.shared.iam_shapes import named


@click.group(cls=Verbs)
def policy() -> None:
    """Manage policies, and explain why a request is allowed or denied."""


@policy.command("list")
@pass_client
@prefix_option
def list_policies(client: Client, prefix: str | None) -> None:
    """Show the built-in policies and those of the account."""
    rows = client.rows("ListPolicies", "Policies", NamePrefix=prefix)
    cells = [("name", "attached", "arn")]
    for row in decode(rows, list[Policy]):
        attached = "-" if row.attachment_count is None else str(row.attachment_count)
        cells.append((row.policy_name, attached, row.arn))
    client.report(rows, *columns(cells))


@policy.command()
@pass_client
@click.option("--document", is_flag=True, help="Print only the document, for editing.")
@click.argument("name", type=Name(Names.POLICIES))
def show(client: Client, document: bool, name: str) -> None:
    """Show the policy NAME, and where it is attached."""
    details = client.run("GetPolicy", PolicyArn=name)
    found = decode(details.get("Policy"), Policy)
    details |= client.run("GetPolicyVersion", PolicyArn=name, VersionId=found.default_version_id)
    text = decode(decode(details.get("PolicyVersion"), Version).document, str)
    if document:
        click.echo(json.dumps(json.loads(text), indent=2))
        return
    facts = [("policy", found.policy_name), ("arn", found.arn)]
    if description := found.description:
        facts.append(("description", description))
    pages = client.pages("ListEntitiesForPolicy", PolicyArn=name)
    for kind in (USER, GROUP, ROLE):
        field = f"Policy{kind.title}s"
        details[field] = rows_of(pages, field)
        holders = [decode(row, named(Holder, kind.title)) for row in details[field]]
        facts.append((f"{kind}s", names(holder.name for holder in holders)))
    details["SignIns"] = decode(pages[0].get("SignIns", []), list[str])
    facts += [("sign-in", people) for people in details["SignIns"]]
    client.report(details, *columns(facts), "", *policy_lines(text))


@policy.command()
@pass_client
@click.option("--description", help="A note that `sos policy show` prints.")
@new_name_argument
@click.argument("file", type=TEXT_FILE)
def create(client: Client, description: str | None, name: str, file: str) -> None:
    """Create the policy NAME from a JSON file, or from standard input if FILE is -.

    Example: `sos policy create uploads uploads.json`
    """
    created = client.run(
        "CreatePolicy", PolicyName=name, PolicyDocument=read_policy(file), Description=description
    )
    client.report(created, f"created policy {name}")


@policy.command("set")
@pass_client
@click.argument("name", type=Name(Names.OWN_POLICIES))
@click.argument("file", type=TEXT_FILE)
def update(client: Client, name: str, file: str) -> None:
    """Replace the document of the policy NAME, with immediate effect.

    FILE has the policy as JSON, or is - for standard input.
    """
    put = action("PutPolicy", PolicyName=name, PolicyDocument=read_policy(file))
    # GetPolicy refuses a mistyped name, which PutPolicy alone would create.
    client.run_all([action("GetPolicy", PolicyArn=name), put])
    client.report_change(f"updated policy {name}")


@policy.command()
@pass_client
@click.option("--force", is_flag=True, help="Delete it even if it is attached.")
@click.argument("name", type=Name(Names.OWN_POLICIES))
@yes_option
def delete(client: Client, force: bool, name: str) -> None:
    """Delete the policy NAME."""
    confirm(f"Permanently delete the policy {name} of the account {client.account}?")
    client.delete("Policy", force, PolicyArn=name)
    client.report_change(f"deleted policy {name}")


@policy.command()
@pass_client
@click.option("--role", "is_role", is_flag=True, help="USER is the name of a role.")
@click.option(
    "--context",
    "pairs",
    metavar="KEY=VALUE",
    multiple=True,
    help="A condition key of the request, such as aws:SourceIp=10.0.0.7 (repeatable).",
)
@click.argument("user", type=Name(Names.USERS_OR_ROLES))
@click.argument("permission", metavar="ACTION", type=TRIMMED)
@click.argument("resource", metavar="[BUCKET[/KEY]]", type=RESOURCE, default="")
def explain(
    client: Client, is_role: bool, pairs: tuple[str, ...], user: str, permission: str, resource: str
) -> None:
    """Say whether USER may perform ACTION, and name the statement that decides.

    The exit code is 0 if the action is allowed, and 1 if it is denied or the node cannot answer.
    A session policy can still narrow what is allowed. There is no real request, so give --context
    for each key that your conditions test.

    Example: `sos policy explain alice s3:GetObject reports/2026/q1.csv`
    """
    question = Question(user, permission, resource, is_role, context=pairs, account=client.account)
    answer, reply = client.post(EXPLAIN_ACCESS, question)
    lines = [f"{'allowed' if answer.is_allowed else 'denied'}: {answer.reason}"]
    if answer.statement:
        lines += policy_lines(answer.statement)
    client.report(reply, *lines, *(f"note: {note}" for note in answer.notes))
    if not answer.is_allowed:
        raise SystemExit(1)
