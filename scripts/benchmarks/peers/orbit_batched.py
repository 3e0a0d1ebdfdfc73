"""orbit_net with streams whose messages share writes."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from . import orbit

if TYPE_CHECKING:
    from orbit_net.server import ServerStream


class Echo(orbit.Echo):
    async def stream(self, stream: ServerStream[bytes, bytes]) -> None:
        stream.batch_writes = True
        await super().stream(stream)


serve = partial(orbit.serve, Echo)
connect = partial(orbit.connect, batch_writes=True)
