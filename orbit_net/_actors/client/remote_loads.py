"""Sends a batch of actors to a node, for a client and for the command line."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._actors.state.loads import BadRow, Loaded
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import LoadStatesRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._actors.state.loads import Batch
    from orbit_net.client import Channel

NO_LOADS: Final = "cannot load actors: that needs a node of orbit_net 0.15 or later that has their classes"
"""Follows the address of a node that responds with UNIMPLEMENTED."""
_NO_NODE: Final = (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED)
_PAUSE: Final = 0.25


async def send_batch(stub: StateServiceStub, batch: Batch, timeout: float | None) -> Loaded:
    """Return the outcome of a batch on one node. Raises :class:`RpcError`."""
    request = LoadStatesRequest(
        ids=[row.actor for row in batch.rows],
        documents=[row.json for row in batch.rows],
        replace=batch.replace,
        check_only=batch.check_only,
        dropped_fields=list(batch.dropped_fields),
        ignore_reminders=batch.ignore_reminders,
    )
    response = await stub.load_states(request, timeout=timeout)
    loaded = Loaded(response.written, list(response.differing))
    if (bad := response.rejected) is not None:
        loaded.bad = BadRow(bad.position, bad.reason, bad.lacks_class)
    return loaded


class RemoteLoads:
    """Sends batches to the first of ``targets()`` that can store them. Each has ``timeout`` seconds on a node."""

    def __init__(
        self, channel: Callable[[str], Awaitable[Channel]], targets: Callable[[], Sequence[str]], timeout: float
    ) -> None:
        self._channel = channel
        self._targets = targets
        self._timeout = timeout

    async def send(self, batch: Batch) -> Loaded:
        """Return the outcome of a batch, which is repeated while no node is available. Raises :class:`RpcError`."""
        deadline = anyio.current_time() + self._timeout
        while True:
            try:
                return await self._try_each(batch)
            except RpcError as error:
                if error.status not in _NO_NODE or anyio.current_time() + _PAUSE >= deadline:
                    raise
            await anyio.sleep(_PAUSE)

    async def _try_each(self, batch: Batch) -> Loaded:
        unavailable: RpcError | None = None
        outdated: RpcError | None = None
        without_class: Loaded | None = None
        for target in self._targets():
            try:
                loaded = await send_batch(StateServiceStub(await self._channel(target)), batch, self._timeout)
            except RpcError as error:
                if error.status in _NO_NODE:
                    unavailable = unavailable or error
                elif error.status is Status.UNIMPLEMENTED:
                    outdated = RpcError(error.status, f"{target} {NO_LOADS}")
                else:
                    raise
                continue
            if loaded.bad is None or not loaded.bad.lacks_class:
                return loaded
            without_class = loaded
        if unavailable is not None:  # it may be the one that has the class
            raise unavailable
        if outdated is not None:
            raise outdated
        assert without_class is not None
        return without_class
