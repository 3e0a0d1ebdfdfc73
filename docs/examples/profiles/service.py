"""A service with validation, a role from a method option, an update by mask and a background job."""

import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import anyio

from orbit_net.compiler import load_protos
from orbit_net.interceptors import BearerAuthentication, Validation, current_identity
from orbit_net.protobuf import apply_mask, options_of
from orbit_net.server import Server, ServerStream, current_call
from orbit_net.status import Status

protos = load_protos(Path(__file__).parent)


class Profiles(protos.profiles.services.ProfilesBase):
    """Stores one profile."""

    def __init__(self) -> None:
        self._profile = protos.profiles.Profile(name="Ada", email="ada@example.com")
        self._changed = anyio.Event()

    async def update(self, request: Any) -> Any:
        """Replace the fields that the mask names."""
        try:
            apply_mask(request.update_mask, request.profile, self._profile, aip134=True)
        except ValueError as error:
            current_call().abort(Status.INVALID_ARGUMENT, str(error))
        self._changed.set()
        return self._profile

    async def announce(self) -> None:
        """Print the address now and after changes, until cancelled."""
        while True:
            print("mail goes to", self._profile.email, flush=True)
            await self._changed.wait()
            self._changed = anyio.Event()


async def verify(token: str) -> set[str] | None:
    """Return the roles of a token."""
    return {"token-of-ada": {"reader", "editor"}, "token-of-bob": {"reader"}}.get(token)


async def authorize(call: ServerStream[Any, Any], proceed: Callable[[Any], Awaitable[None]]) -> None:
    """Require the role in the method's options. A method without one cannot be called."""
    role = options_of(call).get("profiles.role")
    if role not in current_identity():
        call.abort(Status.PERMISSION_DENIED, f"this method needs the role {role}")
    await proceed(call)


async def main() -> None:
    """Serve until SIGTERM or Ctrl-C."""
    profiles = Profiles()
    async with Server([profiles], interceptors=[BearerAuthentication(verify), authorize, Validation()]) as server:
        await server.serve(sys.argv[1], background=[profiles.announce])
    print("stopped")


if __name__ == "__main__":
    anyio.run(main)
