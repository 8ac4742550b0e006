"""`sos issuer`: registers OpenID Connect issuers, for workloads and for the console's sign-in."""

from __future__ import annotations

from functools import partial
from typing import Final

import click

from sos.admin.messages import JsonObject
from sos.base.text_input import trim
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import from_environment, seal_for_node
from sos.cli.identity.client import Client, action, pass_client, pass_cluster_client
from sos.cli.options import TRIMMED, fail
from sos.cli.text import TEXT_FILE, columns, read_secret, read_text
from sos.cli.verbs import Verbs
from sos.host.user_files import clean_pem

_SECRET_VARIABLE: Final = "SOS_OIDC_CLIENT_SECRET"  # noqa: S105 - a name

_url_argument = click.argument("url", type=TRIMMED)
_audience_option = partial(click.option, "--audience", "audiences", type=TRIMMED, multiple=True)
_ca_option = click.option(
    "--ca-file",
    metavar="FILE",
    type=TEXT_FILE,
    help="Trust these PEM certificates for the issuer's HTTPS, instead of the system's.",
)


def _on_issuer(name: str, url: str, **arguments: object) -> JsonObject:
    return action(name, OpenIDConnectProviderArn=url, **arguments)


def _describe(client: Client, url: str) -> JsonObject:
    return client.run("GetOpenIDConnectProvider", OpenIDConnectProviderArn=url)


def _set_ca(url: str, path: str | None) -> JsonObject:
    """Return the action that trusts the certificates in ``path``, or the system's for None."""
    text = ""
    if path is not None:
        text = clean_pem(read_text("--ca-file", path).encode()).decode()
        if "BEGIN CERTIFICATE" not in text or "PRIVATE KEY" in text:
            fail(f"--ca-file {path}: expected PEM certificates, and no private key", 2)
    return _on_issuer("SetOpenIDConnectProviderCertificate", url, Certificate=text)


@click.group(cls=Verbs)
def issuer() -> None:
    """Register OpenID Connect issuers, and set up single sign-on."""


@issuer.command()
@pass_client
@_audience_option(required=True, help="Accept tokens for this audience (repeatable).")
@_ca_option
@_url_argument
def create(client: Client, audiences: tuple[str, ...], ca_file: str | None, url: str) -> None:
    """Register the issuer URL, and print the ARN by which trust policies name it.

    All accounts share the issuers. --account selects the account number in the ARN.

    Example: `sos issuer create https://login.example.com --audience sos`
    """
    actions = [action("CreateOpenIDConnectProvider", Url=url, ClientIDList=audiences)]
    if ca_file is not None:
        actions.append(_set_ca(url, ca_file))
    created = client.run_all(actions)[0]
    client.report(created, f"added issuer {url}", f"arn {created['OpenIDConnectProviderArn']}")


@issuer.command("set")
@pass_cluster_client
@_audience_option(help="Replace the accepted audiences (repeatable).")
@_ca_option
@click.option("--system-ca", is_flag=True, help="Trust the system's certificates again.")
@_url_argument
def update(
    client: Client, audiences: tuple[str, ...], ca_file: str | None, system_ca: bool, url: str
) -> None:
    """Change the audiences or the trusted certificates of the issuer URL."""
    if ca_file and system_ca:
        raise click.UsageError("--system-ca contradicts --ca-file: give one of them")
    actions = [_set_ca(url, ca_file)] if ca_file or system_ca else []
    if audiences:
        remove = partial(_on_issuer, "RemoveClientIDFromOpenIDConnectProvider", url)
        accept = partial(_on_issuer, "AddClientIDToOpenIDConnectProvider", url)
        current = _describe(client, url)["ClientIDList"]
        actions += [remove(ClientID=old) for old in current if old not in audiences]
        actions += [accept(ClientID=new) for new in audiences]
    if not actions:
        raise click.UsageError("nothing to change: give --audience, --ca-file or --system-ca")
    client.run_all(actions)
    client.report_change(f"updated issuer {url}")


@issuer.command("list")
@pass_client
def list_issuers(client: Client) -> None:
    """Show every registered issuer, with its ARN in the account."""
    listed = client.rows("ListOpenIDConnectProviders", "OpenIDConnectProviderList")
    rows = [row | _describe(client, row["Arn"]) for row in listed]
    cells = [(row["Url"], "on" if row.get("SignIn") else "off", row["Arn"]) for row in rows]
    client.report(rows, *columns([("issuer", "sign-in", "arn"), *cells]))


@issuer.command()
@pass_cluster_client
@_url_argument
def show(client: Client, url: str) -> None:
    """Show the issuer URL, without its client secret."""
    found = _describe(client, url)
    sign_in = found.get("SignIn")
    facts = [
        ("issuer", found["Url"]),
        ("audiences", ", ".join(found["ClientIDList"])),
        ("certificates", "from --ca-file" if found.get("Certificate") else "the system's"),
        ("sign-in", "on" if sign_in else "off"),
    ]
    if sign_in:
        facts += [
            ("display name", sign_in["DisplayName"] or "the default"),
            ("client id", sign_in["ClientID"]),
            ("scopes", " ".join(sign_in["Scopes"]) or "the default"),
            ("policy claim", sign_in["PolicyClaim"]),
        ]
    client.report(found, *columns(facts))


@issuer.command()
@pass_cluster_client
@_url_argument
@yes_option
def delete(client: Client, url: str) -> None:
    """Delete the issuer URL, which ends the sessions that began with its tokens."""
    confirm(f"Remove the issuer {url}, and permanently end all of its sessions?")
    client.run("DeleteOpenIDConnectProvider", OpenIDConnectProviderArn=url)
    client.report_change(f"removed issuer {url}")


@issuer.command("enable-sign-in")
@pass_cluster_client
@click.option("--client-id", type=TRIMMED, required=True, help="The console's id at the issuer.")
@click.option(
    "--client-secret-file",
    "secret_file",
    metavar="FILE",
    type=TEXT_FILE,
    help=f"The client secret's file, or - for standard input. [default: {_SECRET_VARIABLE}]",
)
@click.option(
    "--scope", "scopes", type=TRIMMED, multiple=True, help="Request this scope (repeatable)."
)
@click.option(
    "--policy-claim",
    type=TRIMMED,
    help="The claim that names a person's policies (default: policy).",
)
@click.option("--display-name", type=TRIMMED, help="The issuer's name on the sign-in page.")
@_url_argument
def enable_sign_in(
    client: Client,
    client_id: str,
    secret_file: str | None,
    scopes: tuple[str, ...],
    policy_claim: str | None,
    display_name: str | None,
    url: str,
) -> None:
    """Let people sign in to the console through the registered issuer URL.

    The command replaces all earlier sign-in settings. A public client needs no secret. At the
    issuer, register the console's address as the redirect URI: `https://HOST:9400/console/`.

    Example: `sos issuer enable-sign-in https://login.example.com --client-id sos`
    """
    if secret_file is None:
        secret = trim(from_environment(_SECRET_VARIABLE))
    else:
        secret = read_secret("--client-secret-file", secret_file, "client secret")
    enable = _on_issuer(
        "EnableSignIn",
        url,
        ClientID=client_id,
        Scopes=scopes or None,
        PolicyClaim=policy_claim,
        DisplayName=display_name,
    )
    if secret:
        enable["sealed_arguments"] = {"ClientSecret": seal_for_node(client.data, secret)}
    client.run_all([enable])
    client.report_change(
        f"enabled sign-in through {url}, {'with' if secret else 'without'} a client secret"
    )


@issuer.command("disable-sign-in")
@pass_cluster_client
@_url_argument
def disable_sign_in(client: Client, url: str) -> None:
    """Turn off the console's sign-in through the issuer URL."""
    client.run("DisableSignIn", OpenIDConnectProviderArn=url)
    client.report_change(f"disabled sign-in through {url}")
