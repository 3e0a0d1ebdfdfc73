"""The exit of a blocking bidirectional call, which fetches replies ahead of its reader."""

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._rpc.client import lifecycle
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.blocking import serving
from support.echo import Echo
from support.timeouts import HANG


@pytest.fixture(autouse=True)
def no_brief_wait(monkeypatch):
    monkeypatch.setattr(lifecycle, "_AFTER_BREAK", lifecycle.ExitRule(10 * HANG, 0))


def leave_at(last, commit):
    class Importer(Echo):
        async def chat(self, stream):
            await stream.recv_message()
            for reply in (b"a", b"b"):
                await stream.send_message(reply)
            await anyio.sleep(commit)
            raise GRPCError(Status.ABORTED)

    with serving(Importer()) as stub, stub.chat() as call:
        call.end()
        for reply in call:
            if reply == last:
                break
    return call.status


def test_exit_after_the_last_reply_raises_the_status():
    with pytest.raises(RpcError, match="ABORTED"):
        leave_at(b"b", commit=0.02)


def test_reply_that_was_fetched_but_not_read_makes_the_exit_cancel():
    assert leave_at(b"a", commit=float("inf")) is Status.CANCELLED
