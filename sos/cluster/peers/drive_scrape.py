"""Collects the metrics of all drives of a machine over the connections between their cores."""

import asyncio
import json
import zlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from sos.base.names.node_id import name_of
from sos.base.timing.slowdown import Slowdown
from sos.cluster.peers.messages import MetricsAnswer, MetricsQuestion
from sos.raft.node import RaftNode

_ANSWER_S: Final = 2.0  # A slower drive is left out.
_ANSWER_S_MAX: Final = 6.0  # Even when CPU is short. Prometheus gives up after ten seconds.


class DriveScrape:
    """Asks the other drives for their page of metrics, and answers their questions."""

    def __init__(
        self, raft: RaftNode, scrape: Callable[[], Awaitable[bytes]], *, slowdown: Slowdown
    ) -> None:
        self._raft = raft
        self._slowdown = slowdown
        self._scrape = scrape
        self._count = 0
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        self._answering: set[asyncio.Task[None]] = set()

    async def collect(self, own: str, peers: list[str], paths: Mapping[str, str]) -> bytes:
        """Return one page for this node and ``peers``. ``paths`` has the path for each name."""
        own_page, *others = await asyncio.gather(self._scrape(), *map(self._ask, peers))
        names = [name_of(node) for node in (own, *peers)]
        pages = zip(names, (own_page, *others), strict=True)
        return merge_pages({paths.get(name, name): page for name, page in pages if page})

    async def _ask(self, peer: str) -> bytes:
        number = self._count = self._count + 1
        answer = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            self._raft.send_app(peer, MetricsQuestion(number).encode())
            async with asyncio.timeout(min(self._slowdown.stretched(_ANSWER_S), _ANSWER_S_MAX)):
                return zlib.decompress(await answer)
        except TimeoutError, zlib.error:
            return b""
        finally:
            del self._waiting[number]

    def take_answer(self, _peer: str, sent: MetricsAnswer) -> None:
        if (answer := self._waiting.get(sent.number)) is not None and not answer.done():
            answer.set_result(sent.page)

    def take_question(self, peer: str, sent: MetricsQuestion) -> None:
        async def answer() -> None:
            page = zlib.compress(await self._scrape(), 1)
            self._raft.send_app(peer, MetricsAnswer(sent.number, page).encode())

        task = asyncio.create_task(answer())
        self._answering.add(task)
        task.add_done_callback(self._answering.discard)


def merge_pages(pages: Mapping[str, bytes]) -> bytes:
    """Merge pages in Prometheus text format by family, and label each sample with its drive."""
    families: dict[bytes, list[bytes]] = {}
    for path, page in pages.items():
        label = b"{drive=%s," % json.dumps(path, ensure_ascii=False).encode()
        for family in (b"\n" + page.rstrip()).split(b"\n# HELP ")[1:]:
            help_text, kind, *samples = family.split(b"\n")
            header = [b"# HELP " + help_text, kind]
            if help_text.startswith(b"sos_drive_"):  # Every page has these for all drives.
                families.setdefault(kind, header + samples)
            else:
                labelled = (sample.replace(b"{", label, 1) for sample in samples)
                families.setdefault(kind, header).extend(labelled)
    return b"".join(line + b"\n" for lines in families.values() for line in lines)
