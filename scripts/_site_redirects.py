"""A MkDocs hook that keeps the links in released alerts, messages and JSON working.

A server never sees the anchor of a link, so a script in the old page does the redirect.
"""

import json
import posixpath
from collections.abc import Mapping
from pathlib import Path

# Each former page or heading, and its successor. Paths are relative to the manual's directory.
MOVED = {
    "contributing/releasing.md": "contributing/changing.md",
    "decisions/01-raft-library.md": "decisions/index.md",
    "decisions/02-catalog-commits.md": "decisions/index.md",
    "decisions/03-catalog-checksums.md": "decisions/index.md",
    "decisions/04-decisions-in-apply.md": "decisions/index.md",
    "decisions/05-node-protocols.md": "decisions/index.md",
    "decisions/06-blob-files.md": "decisions/index.md",
    "decisions/07-http-servers.md": "decisions/index.md",
    "decisions/08-forked-processes.md": "decisions/index.md",
    "decisions/09-feature-levels.md": "decisions/index.md",
    "decisions/10-multipart-uploads.md": "decisions/index.md",
    "decisions/11-object-rows.md": "decisions/index.md",
    "decisions/12-authorization.md": "decisions/index.md",
    "decisions/13-upload-memory.md": "decisions/index.md",
    "decisions/14-catch-up.md": "decisions/index.md",
    "decisions/15-member-changes.md": "decisions/index.md",
    "decisions/16-damaged-nodes.md": "decisions/index.md",
    "decisions/17-forced-recovery.md": "decisions/index.md",
    "decisions/18-full-disks.md": "decisions/index.md",
    "decisions/19-admin-authentication.md": "decisions/index.md",
    "decisions/20-fault-testing.md": "decisions/index.md",
    "decisions/21-quorum-reads.md": "decisions/index.md",
    "decisions/22-placement.md": "decisions/index.md",
    "guides/access-control.md": "guides/users.md",
    "guides/bench.md": "guides/prove.md",
    "guides/change-feed.md": "guides/notifications.md",
    "guides/conditional-writes.md": "guides/transactions.md",
    "guides/console-administration.md": "guides/console.md",
    "guides/console-objects.md": "guides/console.md",
    "guides/encryption.md": "operating/security.md",
    "guides/python-client.md": "guides/transactions.md",
    "guides/temporary-credentials.md": "guides/single-sign-on.md",
    "guides/versioning.md": "guides/buckets.md",
    "internals/backup-format.md": "internals/formats.md",
    "internals/backup-maintenance.md": "internals/formats.md",
    "internals/change-feed.md": "internals/catalog.md",
    "internals/erasure-coding.md": "internals/blob-lifecycle.md",
    "internals/erasure-reads.md": "internals/blob-lifecycle.md",
    "internals/formation.md": "internals/raft.md",
    "internals/history.md": "internals/catalog.md",
    "internals/membership.md": "internals/raft.md",
    "internals/mirror.md": "internals/catalog.md",
    "internals/rebalancing.md": "internals/blob-lifecycle.md",
    "internals/recovery.md": "internals/raft.md",
    "internals/request-paths.md": "internals/architecture.md",
    "internals/rollback.md": "internals/catalog.md",
    "internals/s3-rules.md": "internals/architecture.md",
    "operating/capacity.md": "operating/sizing.md",
    "operating/containers.md": "operating/deploying.md",
    "operating/disks.md": "operating/drives.md",
    "operating/encryption.md": "operating/security.md",
    "operating/erasure-coding.md": "operating/sizing.md",
    "operating/other-stores.md": "operating/migration.md",
    "operating/sizing.md#an-idle-store": "reference/resources.md#an-idle-store",
    "operating/sizing.md#background-checks": "reference/resources.md#background-checks",
    "operating/sizing.md#cpu": "reference/resources.md#cpu",
    "operating/sizing.md#getting-space-back": "reference/resources.md#getting-space-back",
    "operating/sizing.md#what-grows-under-a-steady-load": (
        "reference/resources.md#what-grows-under-a-steady-load"
    ),
    "operating/sizing.md#what-is-encoded-and-when": (
        "reference/resources.md#what-is-encoded-and-when"
    ),
    "operating/sizing.md#when-space-runs-out": "reference/resources.md#when-space-runs-out",
    "reference/consistency.md": "reference/limits.md",
    "reference/exit-codes.md": "operating/recovery.md",
    "reference/glossary.md": "index.md",
    "reference/iam-api.md": "reference/policies.md",
    "reference/minio-admin.md": "reference/minio-server.md",
    "reference/mirror-api.md": "reference/admin-api.md#mirror-api",
    "reference/snapshot-api.md": "reference/admin-api.md#snapshot-api",
}


def on_post_build(config: Mapping[str, str]) -> None:
    """Write a page for each former page, and extend the pages that have lost a heading."""
    for page in {old.partition("#")[0] for old in MOVED}:
        file = Path(config["site_dir"], _directory(page), "index.html")
        targets = {
            old.removeprefix(page): _url(new, start=page)
            for old, new in MOVED.items()
            if old.partition("#")[0] == page
        }
        script = f"const moved = {json.dumps(targets)}; let target = moved[location.hash];"
        if page in MOVED:
            url = targets[""]
            script += ' target ??= moved[""]' + (";" if "#" in url else " + location.hash;")
            html = (
                "<!doctype html><head><title>Moved</title></head>"
                f'<a href="{url}">This page has moved.</a>'
            )
        else:
            html = file.read_text(encoding="utf-8")
        element = f"<script>{{ {script} if (target) location.replace(target); }}</script>"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(html.replace("</head>", f"{element}</head>", 1), encoding="utf-8")


def _directory(page: str) -> str:
    return page.removesuffix("index.md").removesuffix(".md") or "."


def _url(link: str, start: str) -> str:
    page, mark, anchor = link.partition("#")
    return f"{posixpath.relpath(_directory(page), _directory(start))}/{mark}{anchor}"
