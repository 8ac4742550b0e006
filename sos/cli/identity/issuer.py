"""`sos issuer`: registers OpenID Connect issuers, for workloads and for the console's sign-in."""

import shlex
from collections.abc import Callable
from functools import partial
from typing import Final, TypedDict, Unpack

import click

from sos.admin.client import decode
from sos.admin.messages import JsonObject
from sos.admin.operations.identities import CHECK_ISSUER, IssuerQuestion
from sos.base.text.text_input import trim
from sos.cli.completion.kinds import Name, Names
from sos.cli.confirmation import confirm, yes_option
from sos.cli.credentials import from_environment, seal_for_node
from sos.cli.identity.client import Client, action, pass_client, pass_cluster_client
from sos.cli.options import TRIMMED, fail, warn
from sos.cli.repetition import one_value_option
from sos.cli.text import TEXT_FILE, columns, read_secret, read_text
from sos.cli.verbs import Verbs
from sos.host.filesystem.user_files import clean_pem
from sos.shared.iam_results import MappingEffect, NewProvider, Options, Provider
from sos.shared.oidc import TOKEN_CHARS_MAX, issuer_url, parse_keys

_SECRET_VARIABLE: Final = "SOS_OIDC_CLIENT_SECRET"  # noqa: S105 - a name

_url_argument = click.argument("url", type=TRIMMED)
_audience_option = partial(click.option, "--audience", "audiences", type=TRIMMED, multiple=True)
_group_option = one_value_option(
    "--group",
    advice="run the command once for each group",
    help="A value of the policy claim, exactly as it is sent.",
)
_everyone_option = click.option("--everyone", is_flag=True, help="All whom the issuer signs in.")
_OPTIONS: Final = (
    one_value_option(
        "--ca-file",
        metavar="FILE",
        type=TEXT_FILE,
        help="Trust these PEM certificates for the issuer's HTTPS, instead of the system's.",
    ),
    one_value_option(
        "--internal-url", metavar="URL", help="Where nodes reach it. '' means at its URL."
    ),
    one_value_option(
        "--keys-file", metavar="FILE", type=TEXT_FILE, help="Use this JWK set, and fetch no keys."
    ),
    one_value_option(
        "--allow-http/--no-allow-http",
        default=None,
        help="Allow plain HTTP. Whoever can alter that traffic can sign in as anyone.",
    ),
    one_value_option(
        "--accept-azp/--no-accept-azp",
        default=None,
        help="Let STS also find the audience in azp, as Keycloak's access tokens need.",
    ),
    one_value_option(
        "--match-policy-names/--no-match-policy-names",
        default=None,
        help="Also give each group the policy of its own name, whatever is mapped.",
    ),
)


class _Options(TypedDict):
    ca_file: str | None
    internal_url: str | None
    keys_file: str | None
    allow_http: bool | None
    accept_azp: bool | None
    match_policy_names: bool | None


def _issuer_options(command: Callable[..., None]) -> Callable[..., None]:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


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


def _set_options(url: str, options: _Options, *, published_keys: bool = False) -> list[JsonObject]:
    """Return the actions that set the given options. The other options stay as they are."""
    keys = "" if published_keys else None
    if (path := options["keys_file"]) is not None:
        keys = read_text("--keys-file", path)
        try:
            parse_keys(keys)  # A private key must not leave this machine.
        except ValueError as error:
            fail(f"--keys-file {path}: {error}", 2)
    given = {
        "InternalUrl": options["internal_url"],
        "Keys": keys,
        "AllowHttp": options["allow_http"],
        "AcceptAzp": options["accept_azp"],
        "MatchPolicyNames": options["match_policy_names"],
    }
    actions = []
    if any(value is not None for value in given.values()):
        actions.append(_on_issuer("SetOpenIDConnectProviderOptions", url, **given))
    if options["ca_file"] is not None:
        actions.append(_set_ca(url, options["ca_file"]))
    return actions


@click.group(cls=Verbs)
def issuer() -> None:
    """Register OpenID Connect issuers, and set up single sign-on."""


@issuer.command()
@pass_client
@_audience_option(required=True, help="Accept tokens for this audience (repeatable).")
@_issuer_options
@_url_argument
def create(
    client: Client, audiences: tuple[str, ...], url: str, **options: Unpack[_Options]
) -> None:
    """Register the issuer URL, and print the ARN by which trust policies name it.

    All accounts share the issuers. --account selects the account number in the ARN.

    Example: `sos issuer create https://login.example.com --audience sos`
    """
    url = issuer_url(url)
    first = action(
        "CreateOpenIDConnectProvider",
        Url=url,
        ClientIDList=audiences,
        AllowHttp=options["allow_http"],
        MatchPolicyNames=options["match_policy_names"],
    )
    created = client.run_all([first, *_set_options(url, options)])[0]
    client.report(
        created, f"added issuer {url}", f"arn {decode(created, NewProvider).provider_arn}"
    )


@issuer.command("set")
@pass_cluster_client
@_audience_option(help="Replace the accepted audiences (repeatable).")
@_issuer_options
@click.option("--system-ca", is_flag=True, help="Trust the system's certificates again.")
@click.option("--published-keys", is_flag=True, help="Fetch the keys from the issuer again.")
@_url_argument
def update(
    client: Client,
    audiences: tuple[str, ...],
    system_ca: bool,
    published_keys: bool,
    url: str,
    **options: Unpack[_Options],
) -> None:
    """Change the audiences or the options of the issuer URL."""
    if options["ca_file"] and system_ca:
        raise click.UsageError("--system-ca contradicts --ca-file: give one of them")
    if options["keys_file"] and published_keys:
        raise click.UsageError("--published-keys contradicts --keys-file: give one of them")
    actions = [_set_ca(url, None)] if system_ca else []
    actions += _set_options(url, options, published_keys=published_keys)
    if audiences:
        remove = partial(_on_issuer, "RemoveClientIDFromOpenIDConnectProvider", url)
        accept = partial(_on_issuer, "AddClientIDToOpenIDConnectProvider", url)
        current = decode(_describe(client, url), Provider).client_id_list
        actions += [remove(ClientID=old) for old in current if old not in audiences]
        actions += [accept(ClientID=new) for new in audiences]
    if not actions:
        raise click.UsageError("nothing to change: give --audience or another option")
    client.run_all(actions)
    parts = [f"updated issuer {url}"]
    if options["match_policy_names"] is not None:
        facts = _mapping_facts(decode(_describe(client, url), Provider))
        parts += [*map(": ".join, facts), _running_sessions(url)]
    client.report({"message": "; ".join(parts)}, *parts)


@issuer.command("list")
@pass_client
def list_issuers(client: Client) -> None:
    """Show every registered issuer, with its ARN in the account."""
    rows = client.rows("ListOpenIDConnectProviders", "OpenIDConnectProviderList")
    cells = [("issuer", "sign-in", "arn")]
    for row in rows:
        arn = decode(row.get("Arn"), str)
        row.update(_describe(client, arn))
        found = decode(row, Provider)
        cells.append((found.url, "on" if found.sign_in else "off", arn))
    client.report(rows, *columns(cells))


@issuer.command()
@pass_cluster_client
@_url_argument
def show(client: Client, url: str) -> None:
    """Show the issuer URL, without its client secret."""
    document = _describe(client, url)
    found = decode(document, Provider)
    sign_in = found.sign_in
    options = found.options or Options(internal_url="", keys="", allow_http=False, accept_azp=False)
    facts = [
        ("issuer", found.url),
        ("audiences", ", ".join(found.client_id_list)),
        ("certificates", "from --ca-file" if found.certificate else "the system's"),
        ("internal URL", options.internal_url or "none"),
        ("keys", "from --keys-file" if options.keys else "published by the issuer"),
        ("plain HTTP", "allowed" if options.allow_http else "only on loopback"),
        ("audience claim", "aud or azp" if options.accept_azp else "aud"),
        ("sign-in", "on" if sign_in else "off"),
    ]
    facts += [*_sign_in_facts(found).items(), *_mapping_facts(found)]
    client.report(document, *columns(facts))


def _sign_in_facts(provider: Provider) -> dict[str, str]:
    sign_in = provider.sign_in
    if sign_in is None:
        return {}
    default_scopes = "chosen for the claim" if provider.chooses_scopes else "openid"
    return {
        "display name": sign_in.display_name or "the default",
        "client id": sign_in.client_id,
        "scopes": " ".join(sign_in.scopes) or default_scopes,
        "policy claim": sign_in.policy_claim,
    }


def _mapping_facts(provider: Provider) -> list[tuple[str, str]]:
    facts = [("policy names", "each group also gets the policy of its own name")]
    if provider.match_policy_names is False:
        facts = [("policy names", "not matched, so only mappings give rights")]
    for grant in provider.sign_in_policies or ():
        who = f"group {grant.group}" if grant.group else "everyone"
        policies = [*grant.policy_names, *(grant.other_policies or ())]
        facts.append((who, ", ".join(policies) or "only deleted policies"))
    return facts


def _running_sessions(url: str) -> str:
    return (
        "people who are signed in keep their rights until their sessions end, or until you run "
        f"`sos session delete PERSON --issuer {shlex.quote(url)}`"
    )


@issuer.command("map")
@pass_cluster_client
@_group_option
@_everyone_option
@click.option(
    "--policy",
    "policies",
    type=Name(Names.POLICIES),
    multiple=True,
    required=True,
    help="A name (repeatable).",
)
@_url_argument
def map_group(
    client: Client, group: str | None, everyone: bool, policies: tuple[str, ...], url: str
) -> None:
    """Set the policies that a group of the issuer URL gets, replacing its earlier ones.

    Example: `sos issuer map https://login.example.com --group /analysts --policy read-only`
    """
    _map(client, url, group, everyone, policies)


@issuer.command()
@pass_cluster_client
@_group_option
@_everyone_option
@_url_argument
def unmap(client: Client, group: str | None, everyone: bool, url: str) -> None:
    """Remove the mapping of a group of the issuer URL, and show the policies that remain."""
    _map(client, url, group, everyone, ())


def _map(
    client: Client, url: str, group: str | None, everyone: bool, policies: tuple[str, ...]
) -> None:
    if group == "" or everyone == (group is not None):
        raise click.UsageError("give either --group with a name, or --everyone")
    mapping = _on_issuer("SetSignInPolicies", url, Group=group or "", PolicyNames=policies)
    effect = decode(client.run_all([mapping])[0], MappingEffect).effect
    who = group or "everyone"
    parts = [
        f"mapped {who} to {', '.join(policies)}" if policies else f"removed the mapping of {who}",
        effect,
        _running_sessions(url),
    ]
    client.report({"message": "; ".join(parts)}, *parts)


@issuer.command()
@pass_client
@click.option("--token-file", metavar="FILE", type=TEXT_FILE, help="A token, or - for stdin.")
@click.argument("url", type=TRIMMED, required=False)
def check(client: Client, token_file: str | None, url: str | None) -> None:
    """Check the issuer URL or a token from a node, and show the rights that the token gives.

    Exits with 1 if a step fails. Roles are tried without the condition keys of a connection, such
    as aws:SourceIp. Only a real sign-in tests the client secret and the redirect URI.
    """
    token = ""
    if token_file is not None:
        token = trim(read_text("--token-file", token_file))
        if not 0 < len(token.encode()) <= TOKEN_CHARS_MAX:
            fail(f"--token-file {token_file}: expected 1 to {TOKEN_CHARS_MAX} characters", 2)
    elif not url:
        raise click.UsageError("give the issuer's URL or --token-file")
    reply, answer = client.post(CHECK_ISSUER, IssuerQuestion(url or "", token, client.account))
    steps = reply.steps
    client.report(answer, *columns((step.result, step.step, step.detail) for step in steps))
    if steps[-1].result == "failed":
        raise SystemExit(1)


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
@click.option("--client-id", type=TRIMMED, help="The console's id at the issuer.")
@click.option(
    "--client-secret-file",
    "secret_file",
    metavar="FILE",
    type=TEXT_FILE,
    help=f"The client secret's file, or - for standard input. [default: {_SECRET_VARIABLE}]",
)
@click.option(
    "--scope",
    "scopes",
    type=TRIMMED,
    multiple=True,
    help="Request this scope (repeatable). By default, a new issuer is asked for those that it "
    "lists among profile, email and the claim's name.",
)
@one_value_option(
    "--policy-claim",
    type=TRIMMED,
    help="The claim that names a person's groups or policies (default: policy).",
)
@click.option("--display-name", type=TRIMMED, help="The issuer's name on the sign-in page.")
@_url_argument
def enable_sign_in(
    client: Client,
    client_id: str | None,
    secret_file: str | None,
    scopes: tuple[str, ...],
    policy_claim: str | None,
    display_name: str | None,
    url: str,
) -> None:
    """Let people sign in to the console through the registered issuer URL.

    With --client-id, the command replaces all earlier sign-in settings. Without it, only the given
    ones change. A public client needs no secret. At the issuer, register the console's address as
    the redirect URI: `https://HOST:9400/console/`.

    Example: `sos issuer enable-sign-in https://login.example.com --client-id sos`
    """
    if secret_file is None:
        secret = trim(from_environment(_SECRET_VARIABLE))
    else:
        secret = read_secret("--client-secret-file", secret_file, "client secret")
    before = decode(_describe(client, url), Provider)
    if client_id is None and before.sign_in is None:
        raise click.UsageError("sign-in through this issuer is off: give --client-id")
    if client_id is None and not (secret or scopes or policy_claim) and display_name is None:
        raise click.UsageError("nothing to change: give --client-id or another option")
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
    if client_id is None:
        client.report_change(
            f"updated sign-in through {url}{', with a new secret' if secret else ''}"
        )
        return
    old = _sign_in_facts(before)
    new = _sign_in_facts(decode(_describe(client, url), Provider))
    given = {"scopes": scopes, "policy claim": policy_claim, "display name": display_name}
    for name, value in given.items():
        if old and new and not value and old[name] != new[name]:
            warn(
                f"reset the {name} from {old[name]!r} to {new[name]!r}; "
                "without --client-id, the command keeps the settings that you do not give"
            )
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
