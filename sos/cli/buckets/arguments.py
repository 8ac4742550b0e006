"""The types of all arguments that name a bucket, a snapshot or keys."""

import shlex
from typing import Final

import click

from sos.base.limits import KEY_BYTES_MAX
from sos.base.names.bucket_names import check_bucket_name, split_bucket_path
from sos.base.text.text_input import trim
from sos.cli.completion.kinds import Name, Names
from sos.shared.grant_pairs import check_pairs


def label_of(param: click.Parameter | None) -> str:
    """Return the name by which the help calls an argument, such as --prefix or BUCKET."""
    if param is None:
        return "the argument"
    return param.opts[0] if isinstance(param, click.Option) else param.human_readable_name


class _Text(Name):
    """UTF-8 text. ``parse`` raises a ValueError whose message can follow the argument's name."""

    def __init__(self, names: Names | None = None) -> None:
        super().__init__(names)

    def parse(self, text: str, ctx: click.Context | None) -> str:
        """Return the value for ``text``. ``convert`` checks the encoding."""
        return trim(text)

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            value.encode()
            return self.parse(value, ctx)
        except UnicodeError:
            raise click.UsageError(f"{label_of(param)} must be UTF-8 text", ctx) from None
        except ValueError as error:
            raise click.UsageError(f"{label_of(param)} {error}", ctx) from None


class _SnapshotName(_Text):
    """The name of a snapshot. The node checks the rules for names."""

    name = "name"


class _KeyText(_Text):
    """A key or a key prefix, up to the length limit for keys. Blanks are not trimmed."""

    def parse(self, text: str, ctx: click.Context | None) -> str:
        if len(text.encode()) > KEY_BYTES_MAX:
            raise ValueError(f"must be UTF-8 text of at most {KEY_BYTES_MAX} bytes")
        return text


class _Resource(Name):
    """A bucket, an object or an ARN, which the node checks. A key may end with blanks."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return value


class Bucket(_Text):
    """A whole bucket, written as photos, photos/ or s3://photos.

    A path after the name is refused. Dropping it would widen the command to the whole bucket, and
    a prefix cannot simply be implied, because --prefix applies to every --bucket of a command.

    Args:
        names: What Tab offers. None is for a new bucket, or a bucket of another store.
        has_prefix: Whether the command's --prefix, if any, selects keys of this bucket.
        checks_name: Whether to refuse a name that no bucket of SOS can have.
        naming_advice: What to add to the refusal of a name.
    """

    name = "bucket"

    def __init__(
        self,
        names: Names | None = Names.BUCKETS,
        *,
        has_prefix: bool = True,
        checks_name: bool = True,
        naming_advice: str = "",
    ) -> None:
        super().__init__(names)
        self._has_prefix = has_prefix
        self._checks_name = checks_name
        self._naming_advice = naming_advice

    def parse(self, text: str, ctx: click.Context | None) -> str:
        text = trim(text)
        if not text:
            return text
        name, path = split_bucket_path(text)
        if not name or name.endswith(":"):  # A path of the file system, or another kind of URL.
            raise ValueError(f"{text!r} names no bucket: write NAME or s3://NAME")
        if self._checks_name:
            self._check_name(name, ctx)
        if path:
            advice = self._path_advice(name, path, ctx)
            raise ValueError(f"{text!r} has a path after the bucket's name: {advice}")
        return name

    def _check_name(self, name: str, ctx: click.Context | None) -> None:
        """Raise UsageError if ``name`` is invalid, or is the alias of a snapshot."""
        if name.endswith("-s3alias"):
            raise click.UsageError(
                "only S3 clients take a snapshot's alias: give the bucket's own name", ctx
            )
        try:
            check_bucket_name(name)
        except ValueError as error:
            raise click.UsageError(f"{error}{self._naming_advice}", ctx) from None

    def _path_advice(self, name: str, path: str, ctx: click.Context | None) -> str:
        prefix = path.rstrip("*").lstrip("/")  # A prefix has no wildcards.
        params = ctx.command.params if ctx else ()
        if prefix and self._has_prefix and any("--prefix" in param.opts for param in params):
            return f"write {name} --prefix {shlex.quote(prefix)}"
        return f"only a whole bucket can be named here, so write {name} if you mean all of it"


BUCKET: Final = Bucket()
NEW_BUCKET: Final = Bucket(None)
# The store that receives this name checks it. Another store has other rules, and SOS accepts `*`
# in some requests.
UNCHECKED_BUCKET: Final = Bucket(checks_name=False)
SNAPSHOT: Final = _SnapshotName(Names.SNAPSHOTS)
NEW_SNAPSHOT: Final = _SnapshotName()
RESOURCE: Final = _Resource(Names.BUCKETS)
KEY_TEXT: Final = _KeyText()


def refuse_ambiguous_pairs(buckets: tuple[str, ...], prefixes: tuple[str, ...]) -> None:
    """Refuse several prefixes with several buckets, as a usage error."""
    try:
        check_pairs(buckets, prefixes)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
