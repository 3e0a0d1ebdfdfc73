"""A chat room that drops a slow subscriber, and subscribers that resume without losing or repeating a line.

The package ``generated`` comes from:

    orbit-net gen --proto-path . --out generated chat.proto
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio

from generated.chat import Line, Position, Post
from generated.chat.services import ChatBase, ChatStub
from orbit_net.client import Channel
from orbit_net.errors import CallReset, RpcError
from orbit_net.server import Server, ServerStream, current_call
from orbit_net.status import Status


class Room(ChatBase):
    """Numbers its lines, and stores them in a file so that the numbers stay valid after a restart."""

    def __init__(self, file: Path) -> None:
        file.touch()
        self._file = file
        self._lines = [Line.from_json(row) for row in file.read_bytes().splitlines()]
        self._subscribers: dict[ServerStream[Position, Line], anyio.Event] = {}

    async def say(self, request: Post) -> Line:
        """Store a line, then publish it. Nothing here awaits, so no subscriber can delay the others."""
        line = Line(number=len(self._lines) + 1, text=request.text)
        with self._file.open("a", encoding="utf-8") as file:  # to survive a power failure, use a database
            print(line.to_json(), file=file)
        self._lines.append(line)
        for call, ended in self._subscribers.items():
            # After one rejected line a subscriber must get no later one, or it would have a gap.
            if not ended.is_set() and not call.send_nowait(line, max_queued=128 * 1024):
                print(f"room: dropping a subscriber at line {line.number}")
                ended.set()
        return line

    async def subscribe(self, request: Position) -> None:
        """Send the stored lines at the subscriber's pace, then leave the sending to ``say``."""
        call, ended, sent = current_call(), anyio.Event(), request.after
        if sent > len(self._lines):
            call.abort(Status.OUT_OF_RANGE, f"there is no line {sent}")
        call.on_drain(ended.set)  # or this stream would delay the shutdown
        while sent < len(self._lines) and not ended.is_set():
            await call.send_message(self._lines[sent])
            sent += 1
        self._subscribers[call] = ended  # no await since the last check, so no line is missed
        try:
            await ended.wait()
        finally:  # the handler is cancelled if its client leaves
            del self._subscribers[call]
        if call.draining:
            call.abort(Status.UNAVAILABLE, "the server is shutting down")
        call.abort(Status.RESOURCE_EXHAUSTED, "the subscriber is too slow")


async def follow(stub: ChatStub, name: str) -> AsyncGenerator[Line, None]:
    """Yield each line of the room once. When the stream breaks, subscribe again after the last line received."""
    after = 0
    while True:
        try:
            async with stub.subscribe(Position(after=after), wait_for_ready=True) as lines:
                async for line in lines:
                    after = line.number
                    yield line
        except RpcError as error:
            is_transient = error.status in (Status.UNAVAILABLE, Status.RESOURCE_EXHAUSTED)
            if not (is_transient or isinstance(error, CallReset)):  # a proxy resets a quiet stream
                raise
            print(f"{name}: {error.status.name}, resuming after line {after}")
        await anyio.sleep(0.1)  # with many clients, use exponential backoff with jitter


async def show(name: str, lines: AsyncGenerator[Line, None]) -> None:
    """Print the next line of a subscriber."""
    line = await anext(lines)
    print(f"{name}: line {line.number}, {line.text}")


async def main() -> None:
    """Let Bob fall behind Ada, then restart the server."""
    with TemporaryDirectory() as folder:
        history = Path(folder, "history.jsonl")
        async with Server([Room(history)]) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target) as channel:
                stub = ChatStub(channel)
                async with aclosing(follow(stub, "Ada")) as ada, aclosing(follow(stub, "Bob")) as bob:
                    await stub.say(Post(text="hello"), timeout=5)
                    await show("Ada", ada)
                    await show("Bob", bob)

                    # Bob stops reading, until his flow-control window and his queue on the server are full.
                    numbers: list[int] = []
                    for _ in range(49):
                        await stub.say(Post(text="blah " * 2_000), timeout=5)
                        numbers.append((await anext(ada)).number)
                    print(f"Ada: lines {numbers[0]} to {numbers[-1]}")
                    same = [(await anext(bob)).number for _ in numbers] == numbers
                    print("Bob:", "the same lines" if same else "other lines")

                    await server.drain()
                    async with Server([Room(history)]) as restarted:
                        await restarted.listen(target)
                        print("room: restarted")
                        await stub.say(Post(text="welcome back"), timeout=5, wait_for_ready=True)
                        await show("Ada", ada)
                        await show("Bob", bob)
                        await restarted.drain()


if __name__ == "__main__":
    anyio.run(main)
