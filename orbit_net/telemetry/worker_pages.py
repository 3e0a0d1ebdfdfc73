"""Merges the Prometheus metrics of several worker processes, each served on a Unix socket in a shared directory."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.gather import gather
from orbit_net._rpc.transport.sockets.loss import LOST
from orbit_net._rpc.transport.sockets.socket import close_stream
from orbit_net.errors import ConnectError
from orbit_net.net import UnixAddress, connect

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

__all__ = ["merge_pages", "page_address", "read_pages"]

_SUFFIX: Final = ".metrics"
_TIMEOUT: Final = 5.0
"""The timeout per worker in seconds, so that a stuck one does not block the scrape."""


def page_address(folder: str | os.PathLike[str]) -> str:
    """Return where this process serves its page in ``folder``."""
    return str(UnixAddress(os.path.join(folder, f"{os.getpid()}{_SUFFIX}")))


async def read_pages(folder: str | os.PathLike[str]) -> dict[str, str]:
    """Return the metrics text of each live worker in ``folder``, by process ID."""
    pages: dict[str, str] = {}

    async def read(path: Path) -> None:
        with anyio.move_on_after(_TIMEOUT):
            try:
                pages[path.stem] = await _read(str(path))
            except (ConnectError, *LOST):
                return  # a process that was killed has left its file

    rows = _found_in(folder)
    if rows:
        await gather(read, rows)
    return pages


def _found_in(folder: str | os.PathLike[str]) -> list[tuple[Path]]:
    return [(path,) for path in sorted(Path(folder).glob(f"*{_SUFFIX}"))]


async def _read(path: str) -> str:
    stream = await connect(UnixAddress(path))
    try:
        await stream.send(b"GET /metrics HTTP/1.0\r\n\r\n")
        answer = b"".join([part async for part in stream])
    finally:
        await close_stream(stream, 1.0)
    return answer.partition(b"\r\n\r\n")[2].decode()


def merge_pages(pages: Mapping[str, str]) -> Iterator[bytes]:
    """Yield one page with the samples of all, each with the label ``pid``; a metric stands there once."""
    families: dict[str, list[tuple[str, str]]] = {}
    for process, text in pages.items():
        for family in f"\n{text}".split("\n# HELP ")[1:]:
            families.setdefault(family.partition(" ")[0], []).append((process, family))
    for parts in families.values():
        description, kind, _ = f"{parts[0][1]}\n".split("\n", 2)
        yield f"# HELP {description}\n{kind}\n".encode()
        for process, family in parts:
            yield "".join(_labelled(line, process) for line in family.split("\n")[2:] if line).encode()


def _labelled(sample: str, process: str) -> str:
    name, brace, rest = sample.partition("{")
    if brace and " " not in name:
        return f'{name}{{pid="{process}",{rest}\n'
    name, _, rest = sample.partition(" ")
    return f'{name}{{pid="{process}"}} {rest}\n'
