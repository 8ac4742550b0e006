"""Source edits that do not depend on file paths, comments or formatting.

An edit names a definition anywhere in ``sos/`` and a pattern that must match its syntax tree
exactly once. Patterns and replacements are Python source: an expression, consecutive statements
or an ``except`` clause. These forms are special:

    ...        in a pattern, matches any expression or any block
    f(...)     in a pattern, matches a call of f with any arguments
    ANY_name   matches like ``...``; the replacement can use the matched code under the same name.
               Also use it for an assignment target, where Python does not allow ``...``
    ORIGINAL   in a replacement, stands for all of the matched code
    SOS.Name   in a replacement, imports Name from the module that defines it
"""

import ast
import builtins
import copy
import symtable
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

_Captures = dict[str, ast.AST | list[ast.AST]]
_IGNORED_FIELDS = ("ctx", "kind", "type_comment")


class MutantError(Exception):
    """A mutant no longer fits the source code or the tests."""


@dataclass(frozen=True, slots=True)
class Edit:
    """Replaces the one match of ``pattern`` in the definition ``target``.

    ``target`` is a function, a ``Class.method``, a class or a module-level constant. If several
    modules define that name, ``uses`` gives an identifier that only the intended one contains.
    ``within`` is a pattern that limits the search to one part of the definition.
    """

    target: str
    pattern: str
    replacement: str
    uses: str | None = None
    within: str | None = None


def delete(target: str, pattern: str, **scope: str) -> Edit:
    return Edit(target, pattern, "", **scope)


def insert_before(target: str, pattern: str, code: str, **scope: str) -> Edit:
    return Edit(target, pattern, f"{textwrap.dedent(code)}\nORIGINAL", **scope)


def insert_after(target: str, pattern: str, code: str, **scope: str) -> Edit:
    return Edit(target, pattern, f"ORIGINAL\n{textwrap.dedent(code)}", **scope)


@dataclass(frozen=True, slots=True)
class Patch:
    """The new source of each changed file, and the position of the first edit in it."""

    sources: dict[Path, str]  # The paths are relative to the repository.
    file: Path
    lines: range


def make_patch(edits: Sequence[Edit], root: Path) -> Patch:
    """Apply ``edits`` in memory to the repository at ``root``. Raises MutantError."""
    modules: dict[Path, ast.Module] = {}
    sites = []
    for edit in edits:
        try:
            file = find_file(root, edit.target, edit.uses)
            if file not in modules:
                modules[file] = ast.parse((root / file).read_text(encoding="utf-8"))
            sites.append((file, _apply(edit, modules[file], root)))
        except (MutantError, SyntaxError) as error:
            raise MutantError(f"{edit.target}: {error}") from error
    sources = {file: ast.unparse(module) + "\n" for file, module in modules.items()}
    file, site = sites[0]
    # Unparsing moves lines, so find the same node in the new source.
    pairs = zip(ast.walk(modules[file]), ast.walk(ast.parse(sources[file])), strict=True)
    moved = next(new for old, new in pairs if old is site)
    return Patch(sources, file, range(moved.lineno, moved.end_lineno + 1))


# Finding a definition


def find_file(root: Path, name: str, uses: str | None = None) -> Path:
    """Return the one file in ``sos/`` that defines ``name``. Raises MutantError."""
    files = [
        file
        for file, source in _sources(root).items()
        if all(part in source for part in name.split("."))
        for _ in _find_definitions(_parse_module(source), name, uses)
    ]
    if not files:
        condition = f" that uses {uses}" if uses else ""
        raise MutantError(f"sos/ has no definition of {name}{condition}")
    if len(files) > 1:
        places = ", ".join(map(str, files))
        raise MutantError(f"the name {name} is ambiguous ({places}); choose one with uses=")
    return files[0]


@cache
def _sources(root: Path) -> dict[Path, str]:
    files = sorted((root / "sos").rglob("*.py"))
    return {file.relative_to(root): file.read_text(encoding="utf-8") for file in files}


_parse_module = cache(ast.parse)  # These trees are shared, so they must not be edited.


def _find_definitions(module: ast.Module, name: str, uses: str | None) -> list[ast.AST]:
    found: list[ast.AST] = [module]
    for part in name.split("."):
        found = [
            node
            for scope in found
            for node in getattr(scope, "body", ())
            if _defined_name(node) == part
        ]
    return [node for node in found if uses is None or uses in _identifiers(node)]


def _defined_name(node: ast.AST) -> str | None:
    match node:
        case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
            return name
        case ast.Assign([ast.Name(name)]) | ast.AnnAssign(ast.Name(name)):
            return name
    return None


def _identifiers(scope: ast.AST) -> set[str | None]:
    return {getattr(node, field, None) for node in ast.walk(scope) for field in ("id", "attr")}


# Matching a pattern


@dataclass(frozen=True, slots=True)
class _Match:
    """``nodes`` are in ``field`` of ``parent``, starting at ``index`` if that field is a list."""

    parent: ast.AST
    field: str
    index: int | None
    nodes: list[ast.AST]
    captures: _Captures


def _parse(code: str) -> list[ast.AST]:
    code = textwrap.dedent(code).strip()
    if code.startswith(("except ", "except:")):
        return ast.parse(f"try: pass\n{code}").body[0].handlers
    return ast.parse(code).body


def _is_expression(nodes: list[ast.AST]) -> bool:
    return len(nodes) == 1 and isinstance(nodes[0], ast.Expr)


def _wildcard(pattern: object) -> str | None:
    """Return the name of the wildcard, if ``pattern`` is one or is a block of only one."""
    match pattern:
        case [ast.Expr(value)]:
            return _wildcard(value)
        case ast.Constant(value) if value is ...:
            return "..."
        case ast.Name(name) if name.startswith("ANY_"):
            return name
    return None


def _matches(pattern: object, node: object, captures: _Captures) -> bool:
    if name := _wildcard(pattern):
        captures[name] = node
        return bool(node)
    if type(pattern) is not type(node):
        return False
    if isinstance(pattern, list):
        return len(pattern) == len(node) and all(
            _matches(part, item, captures) for part, item in zip(pattern, node, strict=True)
        )
    if not isinstance(pattern, ast.AST):
        return pattern == node
    match pattern:
        case ast.Call(function, [argument], []) if _wildcard(argument) == "...":
            return _matches(function, node.func, captures)
    return all(
        _matches(value, getattr(node, field), captures)
        for field, value in ast.iter_fields(pattern)
        if field not in _IGNORED_FIELDS
    )


def _search(scope: ast.AST, pattern: list[ast.AST]) -> Iterator[_Match]:
    for parent in ast.walk(scope):
        for field, value in ast.iter_fields(parent):
            for index in range(len(value)) if isinstance(value, list) else [None]:
                nodes = [value] if index is None else value[index : index + len(pattern)]
                captures: _Captures = {}
                if _matches(pattern, nodes, captures):
                    yield _Match(parent, field, index, nodes, captures)


def _find_one(scope: ast.AST, code: str, *, allow_expression: bool) -> _Match:
    pattern = _parse(code)
    if allow_expression and _is_expression(pattern):
        pattern = [pattern[0].value]
    found = list(_search(scope, pattern))
    if len(found) != 1:
        problem = f"matches {len(found)} times" if found else "was not found"
        raise MutantError(f"the pattern `{textwrap.dedent(code).strip()}` {problem}")
    return found[0]


# Replacing the match


class _Expander(ast.NodeTransformer):
    """Expands the special forms in a replacement."""

    def __init__(self, captures: _Captures, root: Path) -> None:
        self._captures = captures
        self._root = root

    def visit_Expr(self, node: ast.Expr) -> ast.AST | list[ast.AST]:
        value = self.visit(node.value)
        return value if isinstance(value, list) else ast.Expr(value)

    def visit_Name(self, node: ast.Name) -> ast.AST | list[ast.AST]:
        return copy.deepcopy(self._captures.get(node.id, node))

    def visit_Attribute(self, node: ast.Attribute) -> ast.AST:
        if not (isinstance(node.value, ast.Name) and node.value.id == "SOS"):
            return self.generic_visit(node)
        file = find_file(self._root, node.attr)
        parts = [part for part in file.with_suffix("").parts if part != "__init__"]
        attributes = ".".join([*parts[1:], node.attr])
        return ast.parse(f"__import__({'.'.join(parts)!r}).{attributes}", mode="eval").body


def _apply(edit: Edit, module: ast.Module, root: Path) -> ast.AST:
    """Edit ``module`` in place, and return a node that runs when the edited code is reached."""
    undefined_before = _undefined_names(module)
    (scope,) = _find_definitions(module, edit.target, edit.uses)
    if edit.within is not None:
        scope = _find_one(scope, edit.within, allow_expression=True).nodes[0]
    template = _parse(edit.replacement)
    match = _find_one(scope, edit.pattern, allow_expression=_is_expression(template))
    is_expression = isinstance(match.nodes[0], ast.expr)
    original = match.nodes[0] if is_expression else match.nodes
    expander = _Expander({**match.captures, "ORIGINAL": original}, root)
    new = expander.visit(ast.Module(template, [])).body
    if is_expression:
        new = [new[0].value]
    if list(map(ast.dump, new)) == list(map(ast.dump, match.nodes)):
        raise MutantError("the replacement changes nothing")
    if match.index is None:
        site = new[0]
        setattr(match.parent, match.field, site)
    else:
        block = getattr(match.parent, match.field)
        block[match.index : match.index + len(match.nodes)] = new
        if not block:
            block.append(ast.Pass())
        site = block[min(match.index, len(block) - 1)]
    if undefined := _undefined_names(module) - undefined_before:
        raise MutantError(f"the edit leaves names undefined: {', '.join(sorted(undefined))}")
    return site


def _undefined_names(module: ast.Module) -> set[str]:
    """Return the names that would raise NameError, as they do after a rename in the source."""
    top = symtable.symtable(ast.unparse(module), "mutant", "exec")
    defined = {symbol.get_name() for symbol in top.get_symbols() if symbol.is_local()}
    used, tables = set(), [top]
    while tables:
        table = tables.pop()
        used |= {symbol.get_name() for symbol in table.get_symbols() if symbol.is_global()}
        tables += table.get_children()
    return used - defined - set(dir(builtins))
