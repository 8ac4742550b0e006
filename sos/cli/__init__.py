"""The `sos` command line. A command parses its arguments, calls another package, and prints.

Read ``commands`` first: it lists the subcommands and maps errors to exit codes. Every error is one
line that gives the next step, never a traceback. ``options`` has the shared flags, and ``target``
finds the cluster. The other subpackages have the commands by topic.
"""

import time
from typing import Final

STARTED_S: Final = time.monotonic()  # The entry point imports this package first.
