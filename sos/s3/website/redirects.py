"""Routing rules and the responses that redirect a visitor."""

from string import punctuation
from typing import Final
from urllib.parse import quote

from sos.catalog.schema.buckets.website import RoutingRule, Website
from sos.s3.errors import AccessDenied, NoSuchKey
from sos.s3.exchange import Response
from sos.s3.http.head import RequestHead

# Without it, browsers guess how long a page stays fresh, and keep a 301 forever.
REVALIDATE: Final = ("Cache-Control", "no-cache")
_PATH_SAFE: Final = "/!$&'()*+,;=:@"  # RFC 3986, 3.3

LookupFailure = AccessDenied | NoSuchKey  # the errors after which a rule can apply


def find_rule(site: Website, key: str, error_status: int = 0) -> RoutingRule | None:
    """Return the first rule that applies before the lookup of ``key``, or after its error."""
    if site.redirect_all is not None:
        return RoutingRule(site.redirect_all)
    for rule in site.rules:
        if rule.error_status == error_status and key.startswith(rule.prefix or ""):
            return rule
    return None


def follow_rule(rule: RoutingRule, key: str, head: RequestHead, scheme: str) -> Response:
    """Redirect to the rule's host, or within the site. ``head`` has a validated ``Host``."""
    redirect = rule.redirect
    replacement = ""
    kept = key
    if redirect.key is not None:
        replacement = redirect.key
        kept = ""
    elif redirect.key_prefix is not None:
        replacement = redirect.key_prefix
        kept = key.removeprefix(rule.prefix or "")
    replacement = replacement.lstrip("/")
    if not replacement and kept != key and not (rule.prefix or "").endswith("/"):
        kept = kept.removeprefix("/")  # Without the prefix "v1", "v1/page" becomes "page".
    # Only the site's owner can start a query or a fragment, as with the prefix "#!/".
    path = quote(replacement, safe=_PATH_SAFE + "?#%") + quote(kept, safe=_PATH_SAFE)
    path = _with_query(path, _query(head))
    protocol = redirect.protocol or scheme
    host = redirect.host.rstrip("/")
    if not host and protocol != scheme:  # The request's port does not speak that protocol.
        host = head.headers["host"].partition(":")[0]
    return _redirect(redirect.status or 301, f"{protocol}://{host}" if host else "", path)


def follow_object(location: str) -> Response:
    """Redirect to the location that is stored with an object."""
    return Response(301, [("Location", quote(location, safe=_PATH_SAFE + "?#%[]")), REVALIDATE])


def add_slash(key: str, head: RequestHead) -> Response:
    return _redirect(302, "", quote(key, safe=_PATH_SAFE) + "/" + _query(head))


def _with_query(path: str, query: str) -> str:
    """Add the visitor's query before the fragment, unless the rule has set a query."""
    if "?" in path:
        return path
    page, mark, fragment = path.partition("#")
    if fragment.startswith(("!", "/")):  # A single-page application's route includes its query.
        return path + query
    return page + query + mark + fragment


def _query(head: RequestHead) -> str:
    query = quote(head.raw_query, safe=punctuation, encoding="latin-1")
    return f"?{query}" if query else ""


def _redirect(status: int, origin: str, path: str) -> Response:
    if not origin and path.startswith("/"):  # Browsers read "//name" as another host.
        path = "%2F" + path[1:]
    return Response(status, [("Location", f"{origin}/{path}"), REVALIDATE])
