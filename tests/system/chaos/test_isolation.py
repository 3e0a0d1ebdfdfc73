"""The benchmark's abusive inputs, each against a new server with default settings and an address space of 1 GiB.

To save time, an input meets the server on one event loop. ``TEST_ORBIT_NET_SEED`` selects which.
"""

import sys
from random import Random

import pytest
from benchmarks.isolation import trial
from benchmarks.isolation.inputs import ALL, CONTROL, CROWDS, INPUTS, MANY_MESSAGES, MIB, ROWS, SMALL_LIMIT

from support.cpu_limits import within
from support.seeding import SEED
from support.timeouts import HANG

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.stress,
    pytest.mark.skipif(sys.platform != "linux", reason="not applicable: the cap needs Linux"),
]

STALL = 0.75
"""CPU seconds of the process between two passes of its loop: the target of 0.25 s, with the usual margin of three."""
STALL_FOR_ROWS = 0.3
"""The same for ordinary data, whose target is 0.1 s."""
PEAK_MEMORY = {CONTROL: 128 * MIB, MANY_MESSAGES: 128 * MIB}
"""An idle server has about 45 MiB. The other inputs may fill its budget."""
CROWD_CALLS = 20
"""Per connection. Their initial windows alone exceed the cap. The benchmark opens 100, which takes too long here."""


@pytest.fixture
def anyio_backend():
    """The loop of the ordinary client does not matter."""
    return "asyncio"


async def run(name, calls=None):
    loop = Random(f"{SEED} {name}").choice(["asyncio", "trio"])
    result = await trial.run(name, loop, limit=SMALL_LIMIT, seconds=0.5, deadline=HANG / 4, calls=calls)
    print(loop, result.server, f"{result.peak_memory // MIB} MiB", f"{result.sent} bytes sent", result.outcomes)
    assert result.sent
    assert result.server, result.exit
    assert result.server["memory_errors"] == 0
    assert result.latencies
    assert result.errors == []
    return result


@pytest.mark.parametrize("name", INPUTS)
async def test_input_neither_stalls_the_loop_nor_fails_the_calls_of_another_client(name):
    result = await run(name)
    stall = result.server["stall_cpu_ms"] / 1e3
    assert within(stall, STALL_FOR_ROWS if name == ROWS else STALL), f"the loop stalled for {stall:.2f} s of CPU"
    assert result.peak_memory < PEAK_MEMORY.get(name, SMALL_LIMIT)
    if name in (CONTROL, ROWS):
        assert set(result.outcomes) == {"0"}
    elif not ALL[name].stays_open:
        assert result.outcomes


@pytest.mark.parametrize("name", CROWDS)
async def test_server_survives_one_client_on_256_connections_and_serves_another(name):
    await run(name, CROWD_CALLS)
