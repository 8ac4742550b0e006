"""The Helm chart's jobs import this name, and may run in the image of another release."""

from sos.status.status_types import parse_status

__all__ = ["parse_status"]
