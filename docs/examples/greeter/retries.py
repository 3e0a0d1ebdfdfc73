"""Retries and deadlines."""

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel, RetryPolicy
from orbit_net.errors import RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status


class Greeter(GreeterBase):
    """An unreliable service."""

    async def say(self, request: Hello) -> Reply:
        """Succeed on the third attempt, and never respond to Bob."""
        if request.name == "Bob":
            await anyio.sleep(3600)
        if current_call().previous_attempts < 2:
            current_call().abort(Status.UNAVAILABLE, "not now")
        return Reply(text=f"Hello, {request.name}, at last")


async def main() -> None:
    """Call with a policy, without one, and with a deadline."""
    patient = RetryPolicy(
        max_attempts=4,
        initial_backoff=0.01,
        max_backoff=1,
        backoff_multiplier=2,
        retryable_status_codes=frozenset({Status.UNAVAILABLE}),
    )
    async with Server([Greeter()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            stub = GreeterStub(channel)
            reply = await stub.say(Hello(name="Ada"), retry=patient)
            print(reply.text)
            for name, timeout in {"Ada": 5, "Bob": 0.1}.items():
                try:
                    await stub.say(Hello(name=name), timeout=timeout)
                except RpcError as error:
                    print(f"{name}: {error.status.name}")


anyio.run(main)
