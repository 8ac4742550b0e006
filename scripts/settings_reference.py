"""Rewrites the table in docs/configuration.md from the declarations in sos/config/model.py.

Run it in the project's environment: .venv/bin/python scripts/settings_reference.py
"""

import re
from pathlib import Path

from sos.config.rendering import reference_table

PAGE = Path(__file__).parents[1] / "docs" / "configuration.md"
TABLE = re.compile(r"^\| flag \| variable .*\n(\|.*\n)+", re.MULTILINE)


def main() -> None:
    page, count = TABLE.subn(lambda _: reference_table(), PAGE.read_text())
    if count != 1:
        raise SystemExit(f"{PAGE}: expected one table of settings, found {count}")
    PAGE.write_text(page)


if __name__ == "__main__":
    main()
