"""The paths of the public routes, which take no body and need no signature by default."""

from typing import Final

LIVENESS_PATH: Final = "/healthz"
READINESS_PATH: Final = "/readyz"
STATUS_PATH: Final = "/status"
METRICS_PATH: Final = "/metrics"
DRIVE_METRICS_PATH: Final = "/metrics/drives"
SCRUB_PATH: Final = "/scrub"

NAME_SEGMENT: Final = "NAME"  # As the last segment of a path, it matches any text.
MAY_STOP_PATH: Final = f"/may-stop/{NAME_SEGMENT}"
