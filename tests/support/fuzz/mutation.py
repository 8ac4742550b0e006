"""Derives inputs from a corpus by changing, cutting, repeating and splicing bytes.

The same seed always gives the same inputs.
"""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from tests.support.fuzz.parsers import verdict

CORPUS: Final = Path(__file__).parent / "corpus"
INPUT_BYTES_MAX: Final = 4096
# Tokens that often break parsers: line endings, boundary numbers, invalid text and markup.
_TOKENS: Final = (
    *(b"\r\n", b"\r", b"\n", b"\r\n\r\n", b"\0", b"\x7f", b" ", b"\t", b'"', b"'", b"\\"),
    *(b"%", b"%00", b"%2F", b"%ff", b"%C3%A4", b"+", b"&", b"=", b"?", b"/", b"//", b"..", b"*"),
    *(b"0", b"-1", b"+1", b"1_0", b"0x1", b"1e999", b"NaN", b"Infinity", b"-0", b"4294967296"),
    *(b"9223372036854775808", b"9" * 400, b"\xd9\xa3", b"\xc2\xb2", b"\xff", b"\xed\xa0\x80"),
    *(b"\\ud800", b"\\u0000", b"\xef\xbb\xbf", b"\xe2\x80\xa8", b"null", b"true", b"[]", b"{}"),
    *(b"<", b">", b"</", b"/>", b"<!--", b"<![CDATA[", b"&amp;", b"&#0;", b"&x;", b"<a/>"),
    *(b"<!DOCTYPE a>", b"--", b"--edge", b"--edge--", b";", b",", b":", b"bytes=", b"[" * 300),
)


def load(name: str) -> list[bytes]:
    """Load a parser's corpus. Each character in the file represents one byte."""
    return [text.encode("latin-1") for text in json.loads(_path(name).read_text())]


def keep(name: str, inputs: Sequence[bytes]) -> None:
    texts = [data.decode("latin-1") for data in inputs]
    _path(name).write_text(json.dumps(texts, indent=1) + "\n")


def _path(name: str) -> Path:
    return CORPUS / f"{name}.json"


def mutations(corpus: list[bytes], seed: int) -> Iterator[bytes]:
    """Yield mutated inputs forever, including mutations of later additions to ``corpus``."""
    rng = random.Random(seed)
    while True:
        data = rng.choice(corpus)
        for _ in range(rng.choice((1, 1, 1, 2, 4, 8))):
            data = _mutate(data, corpus, rng)
        yield data[:INPUT_BYTES_MAX]


def _mutate(data: bytes, corpus: Sequence[bytes], rng: random.Random) -> bytes:
    start, stop = sorted(rng.randint(0, len(data)) for _ in range(2))
    match rng.randrange(7):
        case 0:
            new = bytes([rng.randrange(256)])
            return data[:start] + new + data[start + 1 :]
        case 1:
            return data[:start] + data[stop:]
        case 2:
            return data[:start] + data[start:stop] * rng.randint(2, 12) + data[stop:]
        case 3:
            return data[:start]
        case 4:
            return data[:start] + rng.choice(corpus)[stop:]
        case 5:
            return data[:start] + rng.choice(_TOKENS) + data[start:]
        case _:
            return data[:start] + rng.choice(_TOKENS) + data[stop:]


def search(
    parser: Callable[[bytes], object],
    corpus: list[bytes],
    *,
    seed: int,
    ends: Callable[[int], bool],
) -> Iterator[tuple[bytes, Exception]]:
    """Run inputs until ``ends(count)`` and yield each one that raises an undeclared error.

    An input with a new verdict is added to ``corpus``.
    """
    seen = {verdict(parser, data) for data in corpus}
    for count, data in enumerate(mutations(corpus, seed)):
        if ends(count):
            return
        try:
            found = verdict(parser, data)
        except Exception as error:  # noqa: BLE001 - this is what is looked for
            yield data, error
            continue
        if found not in seen:
            seen.add(found)
            corpus.append(data)
