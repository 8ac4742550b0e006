"""Finds the code blocks of the manual."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[2]
# These pages start their own nodes. `test_documented_examples.py` covers all their blocks.
FIRST_PAGES = ("README.md", "docs/guides/quick-start.md", "docs/guides/clients.md")
# A block in any other language, or in none, counts as shell code, so that none is overlooked.
_OTHER_LANGUAGES = {
    *("diff", "haproxy", "hcl", "ini", "java", "js", "json", "mermaid", "nginx"),
    *("python", "sql", "text", "toml", "xml", "yaml"),
}
_FENCED = re.compile(
    r"^(?: *<!-- (?P<note>.*) -->\n+)?"
    r"(?P<fence> *(?:```+|~~~+)) *(?P<language>\w*).*\n(?P<code>(?s:.*?))^(?P=fence)$",
    re.MULTILINE,
)


@dataclass(frozen=True)
class Block:
    page: str
    language: str
    code: str
    note: str  # the text of the HTML comment before the block

    @property
    def is_shell(self):
        return self.language not in _OTHER_LANGUAGES

    @property
    def commands(self):
        """The code, without the prompts and the output of a ``console`` block."""
        typed = re.findall(r"^\$ ((?:.*\\\n)*.*\n)", self.code, re.MULTILINE)
        return "".join(typed) if self.language == "console" and typed else self.code


def parse_blocks(page, text):
    return [
        Block(page, found["language"], textwrap.dedent(found["code"]), found["note"] or "")
        for found in _FENCED.finditer(text)
    ]


def read_blocks(page):
    return parse_blocks(page, (ROOT / page).read_text())


def read_recipes():
    """Return the blocks of the client page that `test_recipes.py` runs."""
    page = "docs/guides/clients.md"
    return parse_blocks(page, (ROOT / page).read_text().split("\n## Recipes\n")[1])


def find_pages(directory):
    return sorted(str(path.relative_to(ROOT)) for path in (ROOT / directory).rglob("*.md"))
