"""The limits of a change feed, and the forms of a webhook's name and secret. Pure."""

import re
from typing import Final

KEEP_MAX_S: Final = 100 * 365 * 86_400
SECRET_PREFIX: Final = "whsec_"  # noqa: S105 - not a secret
WEBHOOK_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")
