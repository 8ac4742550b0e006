"""The entry point of a node that the keeper has forked."""

import json
import os
import runpy
import sys


def main() -> None:
    """Run `python -m sos` with the arguments and variables in the JSON of ``sys.argv[1]``."""
    arguments, variables = json.loads(sys.argv[1])
    os.environ.update(variables)
    sys.argv = ["sos", *arguments]
    runpy.run_module("sos", run_name="__main__")
