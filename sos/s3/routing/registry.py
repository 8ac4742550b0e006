"""Lookup tables over the declarations of all S3 operations. Pure."""

from typing import Any, Final

from sos.s3.routing import operations
from sos.s3.routing.declaration import DECLARED, Declaration, Resource

DECLARATIONS: Final = tuple(DECLARED)


def _index_routes(resource: Resource) -> dict[tuple[str, str], list[Declaration[Any]]]:
    routes: dict[tuple[str, str], list[Declaration[Any]]] = {}
    for declaration in sorted(DECLARATIONS, key=lambda declaration: declaration.when is None):
        if declaration.resource is resource and not declaration.is_copy:
            candidates = routes.setdefault((declaration.method, declaration.selector), [])
            assert all(other.when for other in candidates), f"{declaration.label} repeats a route"
            candidates.append(declaration)
    return routes


def _index_types() -> dict[type, dict[str, Declaration[Any]]]:
    types: dict[type, dict[str, Declaration[Any]]] = {}
    for declaration in DECLARATIONS:
        types.setdefault(declaration.operation, {})[declaration.selector] = declaration
    return types


# The candidates for each resource, method and selector. Those with a ``when`` come first.
ROUTES: Final = {resource: _index_routes(resource) for resource in Resource}
# The copy that replaces an upload if the request has x-amz-copy-source.
COPIES: Final = {
    ROUTES[declaration.resource][declaration.method, declaration.selector][-1]: declaration
    for declaration in DECLARATIONS
    if declaration.is_copy
}
_BY_TYPE: Final = _index_types()


def declaration_of(operation: operations.Operation) -> Declaration[Any]:
    """Return the declaration of a parsed operation. Raises: KeyError if it has none.

    A class that is declared for several selectors must have the attribute ``selector``.
    """
    by_selector = _BY_TYPE[type(operation)]
    if len(by_selector) > 1:
        return by_selector[getattr(operation, "selector", "")]
    (only,) = by_selector.values()
    return only
