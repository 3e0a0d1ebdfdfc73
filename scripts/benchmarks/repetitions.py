"""The interleaved measurement of a section: all its processes start, warm up, and then take turns."""

from __future__ import annotations

import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from .processes import Missing, Worker, WorkerFailed
from .sections import Peer, Section

Samples = dict[str, dict[str, dict[str, list[float]]]]
"""By peer, workload and figure, the value of each repetition."""

_LIMIT = 60.0
_JIT = 24
"""PyPy's warm-up for each workload, in samples of the plain length. The section "warm-up" shows what it needs."""


@dataclass(frozen=True, slots=True)
class Plan:
    repetitions: int
    seconds: float
    generated: Path
    """The folder of the code that was generated from shop.proto."""
    pypy: str | None = None
    free_threaded: str | None = None


class _Pair:
    """The processes of a peer."""

    def __init__(self, peer: Peer, plan: Plan, stack: ExitStack) -> None:
        interpreter = plan.pypy if peer.pypy else plan.free_threaded if peer.free_threaded else sys.executable
        if interpreter is None:
            flag, name = ("--pypy", "pypy") if peer.pypy else ("--free-threaded", "3.14t")
            raise Missing(f"{flag} was not given; make bench passes it after make python-{name}")
        environment = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python" if peer.pure or peer.pypy else "upb"}
        start = partial(Worker, interpreter=interpreter, environment=environment, folder=plan.generated)
        flags = ["--adapter"] if peer.adapter else []
        self._server, address = None, peer.argument
        if address is None:
            self._server = stack.enter_context(start(peer.server or peer.client, peer.server_loop or peer.loop, *flags))
            address = self._server.answer(limit=_LIMIT)["address"]
        self._client = stack.enter_context(start(peer.client, peer.loop, address, *flags))
        if missing := self._client.answer(limit=_LIMIT).get("missing"):
            raise Missing(missing)

    def sample(self, work: str, seconds: float) -> dict[str, float]:
        before = self._server and self._server.ask(limit=_LIMIT)["cpu"]
        figures = self._client.ask(limit=_LIMIT + seconds, work=work, seconds=seconds)
        if self._server and "calls" in figures:
            figures["server_us"] = (self._server.ask(limit=_LIMIT)["cpu"] - before) / figures["calls"] * 1e6
        return figures


def measure(section: Section, plan: Plan, log: Callable[[str], None]) -> tuple[Samples, list[str]]:
    """Return the samples, and the labels of the peers that failed. Those have no samples."""
    pairs: dict[str, _Pair] = {}
    samples: Samples = {peer.label: {} for peer in section.peers}
    failed: list[str] = []

    def attempt(action: Callable[[Peer], None], peer: Peer) -> None:
        try:
            if peer.label in samples:
                action(peer)
        except (Missing, WorkerFailed) as error:
            log(f"{peer.label} is left out: {error}")
            del samples[peer.label]
            if isinstance(error, WorkerFailed):
                failed.append(peer.label)

    def start(peer: Peer) -> None:
        pairs[peer.label] = _Pair(peer, plan, stack)

    def sample(work: str, warm: bool, peer: Peer) -> None:
        if work in (peer.only or section.workloads):
            seconds = plan.seconds * (_JIT if peer.pypy and not warm else section.stretch)
            figures = pairs[peer.label].sample(work, seconds)
            for name, value in figures.items() if warm else ():
                samples[peer.label].setdefault(work, {}).setdefault(name, []).append(round(value, 1))

    for peers in zip(section.peers) if section.apart else [section.peers]:
        with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
            list(pool.map(partial(attempt, start), peers))
            each, repetitions = (map, plan.repetitions) if section.timed else (pool.map, 1)
            for number in range(not section.warms_up, min(repetitions, section.max_repetitions or repetitions) + 1):
                for work in dict.fromkeys(work for peer in peers for work in peer.only or section.workloads):
                    list(each(partial(attempt, partial(sample, work, number > 0)), peers))
    return samples, failed
