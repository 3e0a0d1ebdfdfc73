"""The package in Pyodide, which has no sockets, threads or TLS."""

import re
from pathlib import Path

import pytest

from support.pyodide import run_in_pyodide

pytestmark = pytest.mark.once

GREETER = Path(__file__).parents[2] / "docs" / "examples" / "greeter"
RUN = 'if __name__ == "__main__":\n    anyio.run(main)'

IN_MEMORY = """
from orbit_net.testing import ChannelFor

async with ChannelFor([Greeter()]) as channel:
    await call(GreeterStub(channel))
"""
SAID = """\
unary:            Hello, Ada
server streaming: ['1: hello, Bob', '2: hello, Bob', '3: hello, Bob']
client streaming: Hello, Ada and Bob
both streaming:   Hello, Cyd
both streaming:   Hello, Dee
refused:          INVALID_ARGUMENT - the name is empty
"""

ELSEWHERE = """
from orbit_net.errors import ConfigurationError
from orbit_net.net import TlsConfig

async def dial():
    async with Channel("127.0.0.1:50051") as channel:
        await GreeterStub(channel).say(Hello(name="Ada"), timeout=5)

async def listen():
    async with Server([Greeter()]) as server:
        await server.listen("127.0.0.1:50051")

async def encrypt():
    Channel("127.0.0.1:50051", tls=TlsConfig())

for attempt in dial, listen, encrypt:
    try:
        await attempt()
    except (ConfigurationError, RpcError) as error:
        print(f"{type(error).__name__}: {error}")
"""
REFUSED = """\
Unavailable: .*127.0.0.1:50051.*no sockets.*
ConfigurationError: .*127.0.0.1:50051.*no sockets.*
ConfigurationError: .*TLS.*ssl module.*
"""


@pytest.mark.release
def test_pyodide_runs_in_memory_calls_and_rejects_sockets_and_tls(tmp_path):
    program = (GREETER / "calls.py").read_text("utf-8")
    assert RUN in program
    program = program.replace(RUN, IN_MEMORY + ELSEWHERE)
    printed = run_in_pyodide(program, tmp_path, GREETER / "generated")
    assert re.fullmatch(re.escape(SAID) + REFUSED, printed), printed


@pytest.mark.release
def test_deadline_expires_although_the_loop_rejects_a_time_that_has_just_passed(tmp_path):
    program = """
import asyncio, types
from orbit_net._rpc.transport.timers import Timers

def too_late(*arguments, **options):
    raise ValueError("Can't schedule in the past")

loop, timers = asyncio.get_running_loop(), Timers()
loop.call_at, expired, task = too_late, loop.create_future(), loop.create_task(timers.run())
await asyncio.sleep(0)
timers.add(loop.time() + 0.2, types.SimpleNamespace(expire=lambda: expired.set_result("expired")))
await asyncio.wait([expired, task], return_when="FIRST_COMPLETED")
print(expired.result())
"""
    assert run_in_pyodide(program, tmp_path) == "expired\n"
