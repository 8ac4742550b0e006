"""The option that refuses a second, different value.

The last value of a repeated option normally wins, so that a user can override a flag of an alias.
That is dangerous where the value decides who has access or what is deleted. A user who writes
`--bucket a --access read --bucket b --access write` expects both levels to count.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import click
from click.core import ParameterSource
lazy from click.parser import _OptionParser


class OneValueOption(click.Option):
    """An option that may be repeated only with the same value. ``advice`` ends the refusal."""

    def __init__(
        self,
        declarations: Sequence[str],
        *,
        advice: str = "give only one",
        **attributes: Any,  # noqa: ANN401
    ) -> None:
        super().__init__(declarations, **attributes)
        assert not self.multiple
        assert bool(self.is_flag) == bool(self.secondary_opts)
        self._advice = advice

    def add_to_parser(self, parser: _OptionParser, ctx: click.Context) -> None:
        """Make the parser collect every value, instead of keeping the last one."""
        add = partial(parser.add_option, self, dest=self.name)
        if self.is_flag:
            add(self.opts, action="append_const", const=True)
            add(self.secondary_opts, action="append_const", const=False)
        else:
            add(self.opts, action="append")

    def consume_value(
        self, ctx: click.Context, opts: Mapping[str, Any]
    ) -> tuple[Any, ParameterSource]:
        if self.name not in opts:
            return super().consume_value(ctx, opts)
        *earlier, last = opts[self.name]
        if not ctx.resilient_parsing:  # Shell completion must not fail.
            for given in earlier:
                self._refuse_difference(given, last, ctx)
        return super().consume_value(ctx, {self.name: last})

    def _refuse_difference(self, first: object, second: object, ctx: click.Context) -> None:
        """Compare the parsed values, because 24h and 1d are the same duration."""
        if first == second or self.type(first, self, ctx) == self.type(second, self, ctx):
            return
        flag = self.opts[0]
        if self.is_flag:
            problem = f"{self.secondary_opts[0]} contradicts {flag}"
        else:
            problem = f"{flag} takes one value, but is given {first!r} and {second!r}"
        raise click.UsageError(f"{problem}: {self._advice}", ctx)


one_value_option: Final = partial(click.option, cls=OneValueOption)
