"""What `sos bucket show` prints: usage, settings, and who has access."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import to_builtins

from sos.admin.bucket_text import settings_in
from sos.admin.client import decode, for_terminal
from sos.admin.messages import JsonObject
from sos.admin.operations.buckets import (
    DESCRIBE_BUCKET,
    DESCRIBE_SETTINGS,
    LIST_ACCESS,
    AccessQuestion,
    AccessRow,
    BucketRow,
    ExistingBucket,
)
from sos.base.errors import SosError
from sos.base.text.times import format_iso_time
from sos.base.text.units import format_bytes
from sos.cli.replies import ask
from sos.net.address import Address
from sos.status.mirror_types import RemoteMirror

_NAMES_MAX: Final = 10  # on one line


def overview(admin: Address, data: str | None, name: str) -> tuple[JsonObject, list[str]]:
    """Return the JSON document and the text. ``access`` is null if it cannot be read."""
    row, document = ask(admin, data, DESCRIBE_BUCKET, ExistingBucket(name))
    facts: dict[str, Sequence[str]] = {label: [text] for label, text in _state(row)}
    settings = ask(admin, data, DESCRIBE_SETTINGS, ExistingBucket(name)).reply.settings
    facts |= {setting.label: setting.lines for setting in settings}
    facts["access"] = [row.exposure_text]
    access = None
    try:
        access = _fetch_access(admin, data, name)
        facts["who may"] = list(_access_lines(access, row.account)) or ["nobody"]
    except SosError as error:
        facts["who may"] = [f"not shown: {error}"]
    lines = [
        f"{'' if position else label:12} {for_terminal(text)}"
        for label, texts in facts.items()
        for position, text in enumerate(texts)
    ]
    # The document has fields for the settings of the row.
    settings = [setting for setting in settings if setting not in settings_in(row)]
    return document | {"settings": to_builtins(settings), "access": to_builtins(access)}, lines


def _state(row: BucketRow) -> Iterator[tuple[str, str]]:
    counting = ", still counting" if row.is_counting else ""
    yield "bucket", row.name
    yield "account", row.account
    yield "created", format_iso_time(row.created)
    yield "objects", f"{row.objects:,}"
    yield "size", f"{format_bytes(row.bytes)}, including old versions"
    yield "versions", f"{row.versions:,} old versions and delete markers"
    yield "uploads", f"{row.uploads:,} unfinished, {format_bytes(row.upload_bytes)}{counting}"
    if row.is_mirror:
        yield "mirror", "read-only; `sos mirror list` shows its source and lag"
    if remote := decode(row.mirrored_by, list[RemoteMirror]):
        yield "mirrored by", "; ".join(mirror.describe() for mirror in remote)


def _fetch_access(admin: Address, data: str | None, name: str) -> list[AccessRow]:
    rows: list[AccessRow] = []
    after = ""
    while True:
        page = ask(admin, data, LIST_ACCESS, AccessQuestion(name, after)).reply
        rows += page.access
        if not (after := page.next):
            return sorted(rows, key=lambda row: (row.kind, row.account, row.name))


def _access_lines(rows: list[AccessRow], owner: str) -> Iterator[str]:
    """Yield one line for each set of holders with the same kind, account and rights."""
    alike = defaultdict(list)
    for row in rows:
        title = f"{row.name} ({row.label})".strip() if row.label else row.name
        alike[row.kind, row.account, row.may].append(title)
    for (kind, account, may), names in alike.items():
        who = f"{kind}{'s' if names[1:] else ''} {', '.join(names[:_NAMES_MAX])}".strip()
        if surplus := names[_NAMES_MAX:]:
            who += f" and {len(surplus):,} more (see --json)"
        if account not in ("", owner):
            who += f" of account {account}"
        yield f"{who}: {may}"
