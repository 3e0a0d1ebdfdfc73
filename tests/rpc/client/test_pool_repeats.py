"""Which calls a pool repeats."""

from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from orbit_net._rpc.overload.shedding import SHED
from orbit_net.client import ConnectionPool, RetryPolicy, TransportConfig
from orbit_net.compiler import load_protos
from orbit_net.errors import RpcError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceBase, HealthServiceStub
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

PROTO = """syntax = "proto3"; package repeats;
message Note { string text = 1; }
service Bank {
  rpc Debit(Note) returns (Note);
  rpc Read(Note) returns (Note) { option idempotency_level = NO_SIDE_EFFECTS; }
  rpc Set(Note) returns (Note) { option idempotency_level = IDEMPOTENT; }
}
"""


@pytest.fixture(scope="module")
def protos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("repeats")
    (folder / "repeats.proto").write_text(PROTO, encoding="utf-8")
    return load_protos(folder).repeats


@asynccontextmanager
async def bank(protos, **options):
    """Yield a connection, and the texts of the requests that have run. A text says how its call fails."""
    runs = []

    async def run(_, request):
        runs.append(text := getattr(request, "text", "unavailable"))
        if text == "slow":
            await anyio.sleep(100)
        elif text == "brief":
            await anyio.sleep(0.2)
        elif text == "unavailable":
            current_call().abort(Status.UNAVAILABLE)
        elif text == "passes on a shed call":
            current_call().abort(Status.RESOURCE_EXHAUSTED, SHED)
        return request

    class Bank(protos.services.BankBase):
        debit = read = set = run

    class Health(HealthServiceBase):
        check = run

    async with Server([Bank(), Health()], **options) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("bank:1", server.serve_stream)
        async with ConnectionPool(TransportConfig(request_timeout=5), connector=network.connect) as pool:
            yield await pool.get_connection("bank:1"), runs
        server.close()


@pytest.mark.parametrize("fault", ["slow", "unavailable", "passes on a shed call"])
@pytest.mark.parametrize(
    ("method", "options", "count"),
    [
        ("debit", {}, 1),
        ("debit", {"retry": None}, 1),
        ("debit", {"retry": True}, 4),
        ("read", {}, 4),
        ("set", {}, 4),
        ("set", {"retry": False}, 1),
    ],
)
async def test_a_call_that_may_have_run_is_repeated_only_if_that_is_safe_or_asked_for(
    protos, fault, method, options, count
):
    async with bank(protos) as (connection, runs):
        with pytest.raises(RpcError):
            await getattr(protos.services.BankStub(connection), method)(protos.Note(fault), **options)
    assert runs == [fault] * count


async def test_a_policy_of_the_caller_repeats_any_method(protos):
    policy = RetryPolicy(
        max_attempts=2,
        initial_backoff=1,
        max_backoff=1,
        backoff_multiplier=1,
        retryable_status_codes={Status.UNAVAILABLE},
    )
    async with bank(protos) as (connection, runs):
        with pytest.raises(RpcError):
            await protos.services.BankStub(connection, retry=policy).debit(protos.Note("unavailable"))
    assert len(runs) == 2


async def test_a_health_check_is_repeated(protos):
    async with bank(protos) as (connection, runs):
        with suppress(RpcError):
            await HealthServiceStub(connection).check(HealthCheckRequest())
    assert len(runs) == 4


async def test_a_call_that_a_limit_has_refused_is_repeated_and_runs_once(protos):
    limit = ConcurrencyLimit(1, queue=0)
    async with bank(protos, interceptors=[limit]) as (connection, runs), anyio.create_task_group() as tasks:
        stub = protos.services.BankStub(connection)
        tasks.start_soon(stub.debit, protos.Note("brief"))
        await until(lambda: runs)
        await stub.debit(protos.Note("second"))
    assert limit.shed > 0
    assert runs == ["brief", "second"]
