"""`python -m sos`: the same as the `sos` command."""

from sos.cli.main import run_program

if __name__ == "__main__":
    run_program()
