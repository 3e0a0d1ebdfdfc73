"""The caller's side of ``load()``, on a node and on a client: it encodes the rows, and sends them in batches."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import anyio.lowlevel

from orbit_net._actors.actor_type import is_typed
from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.editable import editable_text
from orbit_net._actors.state.ids import id_for
from orbit_net._actors.state.loads import MAX_ROW, Batch, Batcher, Row, is_too_large
from orbit_net._base.aio.slices import Breaks
from orbit_net._base.validation import instance, invalid_argument
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._actors.state.loads import Loaded

    Send = Callable[[Batch], Awaitable[Loaded]]

_log: Final = logging.getLogger("orbit_net.messaging")

_PAIRS: Final = "an iterable of (key, state), such as a dict's items()"


class Load:
    """One call of ``load()``, whose batches go to ``send``. Raises :class:`ConfigurationError`."""

    def __init__(self, actor_class: object, send: Send, *, replace: bool) -> None:
        if not (isinstance(actor_class, type) and is_typed(actor_class) and ActorDefinition.of(actor_class).stateful):
            raise invalid_argument("actor_class", actor_class, "a subclass of Actor with state")
        instance("replace", replace, bool, optional=False)
        self._definition = ActorDefinition.of(actor_class)
        self._send = send
        self._replace = replace
        self._batcher = Batcher()
        self._sent = 0
        self._written = 0
        self._differing = 0
        self._first_differing = ""

    async def run(self, rows: Iterable[Any] | AsyncIterable[Any]) -> int:
        """Store the rows, and return the number of actors that were written."""
        await anyio.lowlevel.checkpoint()
        breaks = Breaks()
        try:
            if isinstance(rows, AsyncIterable):
                async for pair in rows:
                    await self._add_and_send(pair, breaks)
            else:
                for pair in _checked(rows):
                    await self._add_and_send(pair, breaks)
        except Exception:
            await self._flush()  # the rows before a bad one are kept, however they fall into batches
            raise
        await self._flush()
        return self._finish()

    def run_blocking(self, rows: Iterable[Any], run: Callable[[Callable[[], Awaitable[None]]], None]) -> int:
        """Do what :meth:`run` does, but read the rows in this thread, to which a database cursor may be bound."""
        flush = partial(run, self._flush)
        try:
            for pair in _checked(rows):
                if self._add(pair):
                    flush()
        except Exception:
            flush()
            raise
        flush()
        return self._finish()

    async def _add_and_send(self, pair: object, breaks: Breaks) -> None:
        if self._add(pair):
            await self._flush()
        elif breaks.is_due():
            await breaks.take()

    def _add(self, pair: object) -> bool:
        """Encode a row, and return whether the batch is full."""
        definition = self._definition
        position = len(self._batcher.rows)
        if not isinstance(pair, tuple | list) or len(pair) != 2:
            raise self._bad_row(position, definition.name, "it is not a pair of a key and a state")
        key, state = pair
        try:
            actor = id_for(definition.name, key)
        except (ConfigurationError, TypeError) as error:
            raise self._bad_row(position, definition.name, str(error)) from None
        try:
            json = f'{{"schema":{definition.version},"state":{editable_text(definition.state.write(state))}}}'
        except Mismatch as error:
            raise self._bad_row(position, actor, str(error)) from None
        if is_too_large(json):
            raise self._bad_row(position, actor, f"its state takes more than {MAX_ROW} bytes")
        return self._batcher.add(Row(actor, json))

    def _bad_row(self, position: int, actor: str, reason: str) -> ConfigurationError:
        return ConfigurationError(f"load() has stopped at row {self._sent + position + 1}, {actor:.200}: {reason}")

    async def _flush(self) -> None:
        rows = self._batcher.take()
        if not rows:
            return
        loaded = await self._send(Batch(rows, replace=self._replace))
        if loaded.bad is not None:
            raise self._bad_row(loaded.bad.position, rows[loaded.bad.position].actor, loaded.bad.reason) from None
        self._sent += len(rows)
        self._written += loaded.written
        if loaded.differing and not self._differing:
            self._first_differing = loaded.differing[0]
        self._differing += len(loaded.differing)

    def _finish(self) -> int:
        if self._differing:
            text = "load() has skipped %d actors that are stored with another state, such as %s; see replace=True"
            _log.warning(text, self._differing, self._first_differing)
        return self._written


def _checked(rows: object) -> Iterable[Any]:
    if not isinstance(rows, Iterable) or isinstance(rows, Mapping | str | bytes):
        raise ConfigurationError(f"rows is a {type(rows).__name__}; it must be {_PAIRS}")
    return rows
