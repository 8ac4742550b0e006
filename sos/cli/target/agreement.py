"""The one rule for sources that name different clusters: a change is refused, and a read warns."""

from collections.abc import Iterable
from typing import Final

from sos.admin.client import AdminUnreachable, for_terminal
from sos.base.errors import SosError
from sos.cli.options import CommandFailed, fail, warn
from sos.cli.target.advice import how_to_choose
from sos.cli.target.effects import Effect
from sos.cli.target.sources import Cluster, Finding, Source, probe_all, verified_name

# The longest delay that silent endpoints add to a command. A change can afford more certainty.
READ_WAIT_S: Final = 1.0
CHANGE_WAIT_S: Final = 3.0


class Agreement:
    """What the sources of one command name. Each source is examined at most once."""

    def __init__(self, effect: Effect) -> None:
        self.conflict = ""  # Only a read continues after this is set.
        self._is_change = effect is Effect.CHANGE
        self._wait_s = CHANGE_WAIT_S if self._is_change else READ_WAIT_S
        self._probed: dict[Source, Cluster | Finding] = {}
        self._asked: set[Source] = set()
        self._compared: list[Source] = []  # The command uses the first one.
        self._required: Source | None = None

    def probe(self, source: Source) -> Cluster | Finding:
        """Return what the source reveals without a credential."""
        self._probe([source])
        return self._probed[source]

    def identify(self, source: Source) -> Cluster | Finding:
        """Like ``probe``, but ask with the source's credentials if the cluster is hidden."""
        if self.probe(source) is Finding.HIDDEN and source not in self._asked:
            self._asked.add(source)
            try:
                self._probed[source] = source.ask(self._wait_s)
            except AdminUnreachable:
                self._probed[source] = Finding.SILENT
            except SosError:
                self._probed[source] = Finding.NOTHING
        return self._probed[source]

    def compare(
        self, used: Source, others: Iterable[Source], required: Source | None = None
    ) -> None:
        """Compare the source that provides the port with the others. Raises: CommandFailed.

        A source that names no cluster contradicts nothing. ``required`` is the exception: the user
        has chosen that store, so ``used`` must be shown to belong to it.
        """
        unrelated = (Finding.NOTHING, Finding.OTHER_STORE)
        others = [source for source in others if source.probe not in unrelated]
        self._compared = list(dict.fromkeys([used, *filter(None, [required]), *others]))
        self._required = required
        if len(self._compared) == 1:
            return
        self._probe(self._compared)
        if required and not verified_name(self.identify(required)):
            self._judge()
            self._require(required)
            return
        candidates = [source for source in self._compared if self._probed[source] not in unrelated]
        if candidates in ([], [used]):
            return
        doubts = [Finding.HIDDEN, Finding.UNKNOWN, *([Finding.SILENT] if self._is_change else [])]
        for source in candidates:
            if self.identify(source) in doubts and source != used:
                warn(for_terminal(f"{used} is used, and cannot be compared with {source}"))
        self._judge()

    def needs(self, source: Source) -> bool:
        """Whether the source has named no cluster yet, and could contradict one that has.

        A node that was slow or stopped during ``compare`` may answer the command's request. The
        caller therefore identifies its port with the usual timeout, and calls ``add``.
        """
        is_open = source in self._compared and not self.conflict
        is_unproved = is_open and not verified_name(self._probed.get(source, Finding.NOTHING))
        return is_unproved and any(named != source for named in self._named())

    def add(self, source: Source, found: Cluster | Finding) -> None:
        """Compare an answer that came late. Raises: CommandFailed."""
        self._probed[source] = found
        try:
            self._judge()
            if self._required and not verified_name(found):
                self._require(self._required)
        except CommandFailed:
            self._probed[source] = Finding.NOTHING  # A caller that retries is then refused again.
            raise

    def cluster_id(self) -> str | None:
        """Return the id of the used source's cluster, if any source has revealed it."""
        named = self._named()
        if not self._compared or (own := named.get(self._compared[0])) is None:
            return None
        ids = (cluster.cluster_id for cluster in named.values() if cluster.name == own.name)
        return next(filter(None, ids), None)

    def _probe(self, sources: list[Source]) -> None:
        new = [source for source in sources if source not in self._probed]
        self._probed |= probe_all(new, self._wait_s)

    def _named(self) -> dict[Source, Cluster]:
        answers = ((source, self._probed.get(source)) for source in self._compared)
        return {source: found for source, found in answers if isinstance(found, Cluster)}

    def _judge(self) -> None:
        named = self._named()
        if self.conflict or len({cluster.name for cluster in named.values()}) < 2:
            return
        first, *rest = named
        second = next(source for source in rest if named[source].name != named[first].name)
        self._refuse_or_warn(first, second, "name different clusters")

    def _require(self, required: Source) -> None:
        if not self.conflict:
            self._refuse_or_warn(self._compared[0], required, "cannot be shown to be one cluster")

    def _refuse_or_warn(self, first: Source, second: Source, problem: str) -> None:
        used = self._compared[0]
        conflict = for_terminal(f"{first} and {second} {problem}")
        if self._is_change:
            step = for_terminal(how_to_choose(first, second, used))
            fail(f"{conflict}, so nothing was changed. {step}", 2)
        self.conflict = conflict
        warn(f"{conflict}; {used.origin} is used")
