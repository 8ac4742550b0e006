"""The types of arguments that name a bucket, a snapshot or keys."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import click

from sos.base.names.bucket_names import check_bucket_name
from sos.base.text.text_input import trim


class _Text(click.ParamType[str]):
    def __init__(self, name: str, parse: Callable[[str], str]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            value.encode()
            text = self._parse(value)
        except UnicodeError:
            self.fail("it must be UTF-8 text", param, ctx)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if not text:  # An unset shell variable must not select the whole bucket, or the present.
            self.fail("it is empty", param, ctx)
        return text


def _parse_bucket(text: str) -> str:
    name = trim(text).removeprefix("s3://").removesuffix("/")
    if name.endswith("-s3alias"):
        raise ValueError("only S3 clients take a snapshot's alias: give the bucket's own name")
    check_bucket_name(name)
    return name


BUCKET: Final = _Text("bucket", _parse_bucket)
SNAPSHOT: Final = _Text("name", trim)  # The node checks the rules for names.
KEY_TEXT: Final = _Text("text", str)
