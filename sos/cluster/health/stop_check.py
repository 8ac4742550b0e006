"""The Helm chart's jobs import this name, and may run in the image of another release."""

from sos.status.stop_check import reasons_not_to_stop

__all__ = ["reasons_not_to_stop"]
