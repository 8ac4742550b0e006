"""The Helm chart's jobs import this name, and may run in the image of another release."""

from __future__ import annotations

from sos.status.status_types import parse_status

__all__ = ["parse_status"]
