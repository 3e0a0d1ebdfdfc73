"""Deterministic simulation of a coordinator's replicas, and a comparison of its model of the log with PostgreSQL."""

from dataclasses import replace
from random import Random

import pytest
from anyio.to_thread import run_sync

from orbit_net._transports.transactions.core.commits import first_number
from orbit_net._transports.transactions.core.records import Decided, Failed, Finished
from orbit_net._transports.transactions.replicas.rounds import Round, Sweep
from orbit_net._transports.transactions.transaction_id import family_of
from orbit_net.transactions import TransactionId
from support.postgres_server import postgres
from support.simulation.replicas.bugs import BUGS
from support.simulation.replicas.cluster import SHOP, simulate_replicas
from support.simulation.replicas.model import Tables
from support.simulation.runs import assert_detected
from support.simulation.transactions.accounts import account

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.gate
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_replicas_agree_and_finish_under_simulated_faults(seed):
    assert set(simulate_replicas(seed)) == {True, False}


@pytest.mark.stress
@pytest.mark.parametrize("name", BUGS)
def test_simulation_detects_a_removed_rule_of_the_shared_log(name, monkeypatch):
    BUGS[name].inject(monkeypatch)
    assert_detected(simulate_replicas, BUGS[name])


class Holder:
    """Makes random rounds for one claim."""

    def __init__(self, slot, random):
        self.slot, self.random = slot, random
        self.beat, self.number = 0, first_number(slot.range)

    def round(self, known):
        random, floor = self.random, self.number
        self.beat, self.number = self.beat + 1, self.number + 3
        numbers = range(floor, self.number)
        begun = [TransactionId.generate(SHOP, log_id=self.slot.log_id, number=each, random=random) for each in numbers]
        ended = [
            random.choice([Finished(each), Failed(each, "\0 refused")]) for each in random.sample(known, len(known) > 0)
        ]
        known += begun
        decided = [Decided(each, (account("a", 1),)) for each in begun if random.random() < 0.5]
        sweep = random.choice([None, Sweep(known[::5], "", fences=random.random() < 0.5)])
        return Round(self.slot, self.beat, 0, floor, decided, ended, list(known), sweep, is_last=random.random() < 0.05)


def comparable(result):
    if result is None:
        return None
    orphans = sorted(result.orphans, key=lambda record: record.transaction_id.id)
    return replace(result, fenced=sorted(result.fenced), orphans=orphans, refusals="")


@pytest.mark.anyio
@pytest.mark.posix("needs PostgreSQL")
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_model_of_the_log_responds_as_postgresql_does():
    with postgres() as server:
        from pg8000.native import Connection

        from orbit_net._transports.transactions.replicas.postgres_log import PostgresLog
        from support.postgres_server import PASSWORD

        random, log, now = Random(1), PostgresLog(server.url("postgres"), SHOP), 0.0
        await log.connect()
        first = await log.claim()
        model, known, fenced = Tables(family_of(first.log_id)), [], 0
        assert model.claim(now) == first
        holders = [Holder(first, random)]
        with Connection("orbit", host="127.0.0.1", port=server.port, database="postgres", password=PASSWORD) as direct:

            def set_ages():
                for log_id, row in model.slots.items():
                    ages = "UPDATE orbit_slots SET seen = now() - :age * interval '1 second' WHERE log_id = :id"
                    direct.run(ages, age=now - row.seen, id=log_id)

            for _ in range(150):
                now += random.choice([0] * 9 + [25])  # far from each limit, since real time passes too
                await run_sync(set_ages)
                if random.random() < 0.2:
                    holders.append(Holder(await log.claim(), random))
                    assert model.claim(now) == holders[-1].slot
                    continue
                work = random.choice(holders[-4:]).round(known)
                expected = model.run(work, now)
                assert comparable(await log.run(work)) == comparable(expected)
                fenced += expected is None
        await log.aclose(None)
    assert fenced > 5
    assert len(model.slots) < len(holders)
