"""Test deploy/compose.yaml under Docker.

    python3 scripts/containers.py

The script kills containers, swaps their addresses, deletes their volumes and recreates them. It
needs `docker compose`, the base image of the Dockerfile, and ports 9000 to 9002. It creates
its own Compose project and removes it afterwards. The exit code is 0 if, after each step, every
node returned all acknowledged writes and `sos doctor` passed.
"""

import argparse
import os
import subprocess
import sys

from _environment import ROOT, run_inside, say


def main() -> int:
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    run_inside("dev")
    sys.path.insert(0, str(ROOT))
    from tests.support.chaos.containers import Project, live_through

    project = Project(say, os.environ)
    try:
        project.compose("ps")
    except FileNotFoundError, subprocess.CalledProcessError:
        say("this needs `docker compose`, and permission to use the Docker engine")
        return 2
    say("building the image and starting three containers")
    try:
        live_through(project)
    except subprocess.CalledProcessError as error:
        say(f"{' '.join(error.cmd)} failed:\n{error.stdout}{error.stderr}")
        return 1
    finally:
        project.compose("down", "--volumes", "--rmi", "local")
    return 0


if __name__ == "__main__":
    sys.exit(main())
