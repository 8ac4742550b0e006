"""`sos bucket website`: edits a website configuration, in the JSON form of AWS's clients."""

import json
from typing import Any, Final

import click

from sos.admin.messages import JsonObject
from sos.cli.buckets.arguments import KEY_TEXT, SNAPSHOT
from sos.cli.buckets.snapshot import Output, on_bucket, readable_listing, releases
from sos.cli.buckets.snapshot_api import SnapshotApi, admin_command_line, command_line
from sos.cli.confirmation import confirm, yes_option
from sos.cli.options import fail
from sos.cli.repetition import one_value_option
from sos.cli.text import TEXT_FILE, columns, read_text
from sos.shared.xml_text import document, escape
from sos.tools.transfer.s3_replies import S3Refused

_ROOT: Final = "WebsiteConfiguration"
_REDIRECT: Final = "RedirectAllRequestsTo"
_OPTIONAL: Final = {
    "error": "ErrorDocument",
    "fallback": "FallbackDocument",
    "rules": "RoutingRules",
    "redirect-all": _REDIRECT,
}


@click.command()
@on_bucket
@click.option("--index", type=KEY_TEXT, help="Each folder's document. A new site has index.html.")
@click.option("--error", type=KEY_TEXT, help="The key of the error page.")
@click.option("--fallback", type=KEY_TEXT, help="The key that replaces missing ones, with a 200.")
@click.option("--rules", type=TEXT_FILE, help="A file with AWS's RoutingRules, as a JSON list.")
@click.option("--redirect-all", type=KEY_TEXT, metavar="[https://]HOST", help="Only redirect.")
@click.option("--unset", type=click.Choice([*_OPTIONAL]), multiple=True, help="Remove a setting.")
@one_value_option("--snapshot", type=SNAPSHOT, help="Serve this snapshot, on all nodes at once.")
@click.option("--live", is_flag=True, help="Serve the live objects instead of a snapshot.")
@click.option("--disable", is_flag=True, help="Delete the settings, but keep the pin.")
@yes_option
def website(api: SnapshotApi, disable: bool, **flags: Any) -> Output:  # noqa: ANN401
    """Set or show the website of BUCKET, and say why it is not public.

    A setting that is not given stays as it is.
    """
    changes = _changes(flags)
    if disable and changes:
        raise click.UsageError("--disable contradicts the other settings: give it alone")
    old = _read(api)
    before = _status(api) if old and flags["snapshot"] else {}
    is_deployment = before.get("may_only_deploy") and changes.keys() == {"Snapshot"}
    if not old and any(changes.values()) and "Snapshot" not in changes and (pin := _kept_pin(api)):
        changes["Snapshot"] = pin
    if disable and old:
        confirm(f"Take the website of {api.bucket} offline, and delete its settings?")
        api.setting("DELETE", "website")
    elif is_deployment:
        api.change("POST", "deploy", {"snapshot": flags["snapshot"]})
    elif changes:
        if before.get("is_public"):
            confirm(lambda: _front_page_question(api, old | changes))
        _write(api, old, changes)
    undo = None
    served = old.get("Snapshot", "")
    if old and changes.get("Snapshot", served) != served and "SnapshotMissing" not in old:
        switch = ("--snapshot", served) if served else ("--live",)
        if served or not is_deployment:  # A deploy key cannot unpin the site.
            undo = command_line("bucket", "website", api.bucket, *switch)
    return _report(api, undo, served)


def _kept_pin(api: SnapshotApi) -> str:
    """Return the snapshot that a disabled website was pinned to, or ""."""
    return next(iter(releases(readable_listing(api), "kept")), "")


def _front_page_question(api: SnapshotApi, site: JsonObject) -> str | None:
    """Return a question if the switch would take a working website down."""
    name = site["Snapshot"]

    def is_listed(key: str | None = None) -> bool:
        listing = readable_listing(api, key)
        return listing is None or any(row["name"] == name for row in listing["snapshots"])

    index = site.get("IndexDocument", {}).get("Suffix", "index.html")
    fallback = (site.get("FallbackDocument") or {}).get("Key", index)
    pages = {index, fallback, fallback.lstrip("/")} - {""}
    if not _redirects_everything(site) and not any(map(is_listed, pages)) and is_listed():
        return f"The snapshot {name} has no {index!r}. Switch, and take the front page offline?"
    return None


def _redirects_everything(site: JsonObject) -> bool:
    rules = (rule for rule in site.get("RoutingRules", ()) if isinstance(rule, dict))
    is_general = (rule.get("Condition") in (None, {"KeyPrefixEquals": ""}) for rule in rules)
    return bool(site.get(_REDIRECT)) or any(is_general)


def _status(api: SnapshotApi) -> JsonObject:
    return dict(json.loads(api.setting("GET", "website&x-status").body))


def _changes(flags: JsonObject) -> JsonObject:
    """Return the new value of each element that the flags name. An empty value removes it."""
    if flags["snapshot"] and flags["live"]:
        raise click.UsageError("--live contradicts --snapshot: give one or the other")
    changes: JsonObject = {
        _OPTIONAL[name]: {"Key": flags[name]} for name in ("error", "fallback") if flags[name]
    }
    if flags["index"]:
        changes["IndexDocument"] = {"Suffix": flags["index"].lstrip("/")}
    if flags["rules"] is not None:
        changes["RoutingRules"] = _read_rules(flags["rules"])
    if target := flags["redirect_all"]:
        if changes or flags["snapshot"]:
            raise click.UsageError("--redirect-all serves no objects: give it alone")
        protocol, _, host = target.removesuffix("/").rpartition("://")
        changes[_REDIRECT] = {"HostName": host} | ({"Protocol": protocol} if protocol else {})
    for name in set(flags["unset"]):
        if _OPTIONAL[name] in changes:
            raise click.UsageError(f"--unset {name} contradicts --{name}: give one or the other")
        changes[_OPTIONAL[name]] = ""
    if flags["snapshot"] or flags["live"]:
        changes["Snapshot"] = flags["snapshot"] or ""
    return changes


def _read_rules(path: str) -> list[object]:
    try:
        rules = json.loads(read_text("--rules", path))
        _to_xml(rules).encode()
    except (ValueError, RecursionError) as error:
        fail(f"--rules {path}: {error}", 2)
    if not isinstance(rules, list):
        fail(f'--rules {path}: expected a list of {{"Condition": ..., "Redirect": ...}}', 2)
    return rules


def _read(api: SnapshotApi) -> JsonObject:
    try:
        return dict(_from_xml(api.setting("GET", "website").xml(_ROOT)))
    except S3Refused as error:
        if error.code != "NoSuchWebsiteConfiguration":
            raise
        return {}


def _write(api: SnapshotApi, old: JsonObject, changes: JsonObject) -> None:
    if not old and not any(changes.values()):
        fail(f"{api.bucket} has no website: add --index index.html to create one")
    # The node keeps a pin that is not sent, so this never undoes another client's switch.
    kept = {name: value for name, value in old.items() if not name.startswith("Snapshot")}
    if changes.get(_REDIRECT):
        if "IndexDocument" in old:
            confirm(f"Replace the page settings and routing rules of {api.bucket} by a redirect?")
        site = changes
    else:
        site = kept | changes
        if not site.get(_REDIRECT):
            site.setdefault("IndexDocument", {"Suffix": "index.html"})
        elif any(changes.values()):
            fail(f"{api.bucket} redirects all requests: add --unset redirect-all")
    # An extension of SOS is removed by an empty element, and an element of AWS by its absence.
    site = {
        name: site[name] for name in site if site[name] or name in ("Snapshot", "FallbackDocument")
    }
    try:
        api.setting("PUT", "website", document(_ROOT, _to_xml(site)))
    except S3Refused as error:
        if error.code != "NoSuchSnapshot":
            raise
        listing = command_line("snapshot", "list", api.bucket)
        fail(f"{error.cause}; `{listing}` shows the snapshots")


def _report(api: SnapshotApi, undo: str | None, old_pin: str) -> Output:
    status: JsonObject = {"is_public": False, "url": None, "problems": []}
    settings = ["--index", "index.html"]
    if site := _read(api):
        status = _status(api)
        status.pop("may_only_deploy", None)
    elif pin := old_pin or _kept_pin(api):
        settings += ["--snapshot", pin]
    enable = command_line("bucket", "website", api.bucket, *settings)
    state = "public" if status["is_public"] else "not public"
    redirect = site.get(_REDIRECT, {})
    source = f"the snapshot {site['Snapshot']}" if "Snapshot" in site else "the live objects"
    facts = [
        ("website", state if site else f"disabled: `{enable}` enables it"),
        ("address", status["url"]),
        ("content", ("IndexDocument" in site or "Snapshot" in site) and source),
        ("redirects to", "://".join(filter(None, map(redirect.get, ("Protocol", "HostName"))))),
        ("index", site.get("IndexDocument", {}).get("Suffix")),
        *((name, site.get(_OPTIONAL[name], {}).get("Key")) for name in ("error", "fallback")),
        *(("rule", json.dumps(rule, ensure_ascii=False)) for rule in site.get("RoutingRules", ())),
        ("undo switch", undo),
    ]
    for problem in status["problems"]:
        words = problem["command"]
        build = admin_command_line if problem["code"] == "no_permission" else command_line
        line = problem["command"] = build(*words) if words else None
        facts.append(("problem", problem["message"] + (f": `{line}`" if line else "")))
    lines = columns((label, fact) for label, fact in facts if fact)
    return Output({"configuration": site or None, **status, "undo": undo}, lines)


def _to_xml(value: object) -> str:
    """Return the content of an element, which the node validates. Raises: ValueError."""
    if isinstance(value, list):
        return "".join(_to_xml({"RoutingRule": rule}) for rule in value)
    if isinstance(value, dict) and all(map(str.isalpha, value)):
        return "".join(f"<{name}>{_to_xml(inner)}</{name}>" for name, inner in value.items())
    if type(value) not in (str, int):
        raise ValueError(f"a routing rule cannot contain {json.dumps(value)}")
    return escape(str(value))


def _from_xml(node: Any) -> Any:  # noqa: ANN401
    if node.tag == "RoutingRules":
        return [_from_xml(rule) for rule in node]
    return {child.tag: _from_xml(child) for child in node} or node.text or ""
