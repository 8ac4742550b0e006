"""The status of a healthy cluster of three nodes, in which a test replaces fields."""

from typing import Any


def member_row(name: str, **changes: object) -> dict[str, Any]:
    return {
        "name": name,
        "address": f"10.0.0.{name[1:]}:7000",
        "s3": "",
        "reachable": True,
        "voter": True,
        "applied_index": 10,
        "in_sync": True,
        "blobs_owed": 0,
        "bytes_owed": 0,
        "eta_s": None,
        "disk_low": False,
        "free_bytes": 10**12,
        "version": "0.1.0",
        **changes,
    }


def cluster_status(*rows: dict[str, Any], **changes: object) -> dict[str, Any]:
    return {
        "cluster_id": "00",
        "node": "n1@0000000000000000",
        "leader": "n1@0000000000000000",
        "ready": True,
        "members": [*rows] or [member_row("n1"), member_row("n2"), member_row("n3")],
        "blobs_at_risk": 0,
        "unreachable_blobs": 0,
        "quorum_impossible": None,
        "version": "0.1.0",
        "disk": {"free_bytes": 10**12, "total_bytes": 2 * 10**12, "low": False},
        "warnings": [],
        **changes,
    }


def warned(code: str, text: str, peer: str = "") -> dict[str, Any]:
    """Return the fields of a status that has one warning."""
    return {"warnings": [text], "coded_warnings": [{"code": code, "text": text, "peer": peer}]}
