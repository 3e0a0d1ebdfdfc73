"""Each condition of the shared log's SQL has a scenario, which fails without that condition."""

import re
from itertools import count

import pytest

from orbit_net._transports.transactions.core.commits import first_number
from orbit_net._transports.transactions.core.records import Decided, Failed, Finished
from orbit_net._transports.transactions.replicas import schema
from orbit_net._transports.transactions.replicas.rounds import Rewound, Round, Sweep
from orbit_net.errors import StorageError
from orbit_net.model import NodeId
from orbit_net.transactions import StateKind, TransactionId
from support.by_hand import CHECKING
from support.shared_log import emptied, replaced, retain

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("PostgreSQL is stopped by a signal")]


class Replica:
    """Runs rounds by hand, in a slot of its own."""

    def __init__(self, log, node):
        self.log = log
        self.node = node
        self.claim()

    def claim(self):
        self.slot = self.log._claim()
        self.floor = first_number(self.slot.range)
        self.beat = self.confirmed = 0
        self._numbers = count(self.floor)
        return self

    def begin(self):
        return TransactionId.generate(self.node, log_id=self.slot.log_id, number=next(self._numbers))

    def new_round(self, commit=(), end=(), *, sweep=False, **work):
        self.beat += 1
        work["decided"] = [Decided(each, (CHECKING,)) for each in commit]
        work["sweep"] = Sweep(work.pop("adopted", ()), "", fences=True) if sweep else None
        return Round(self.slot, self.beat, self.confirmed, self.floor, ended=end, **work)

    def send(self, work):
        """Run a round whose response nobody reads."""
        from orbit_net._transports.transactions.replicas.postgres_log import _statements

        self.log._transact(*_statements(work))

    def run(self, *arguments, **work):
        result = self.log._run(self.new_round(*arguments, **work))
        if result is not None:
            self.confirmed = self.beat
        return result

    def decide(self, *, finish=True):
        """Commit a new transaction, and raise the floor past it."""
        identity = self.begin()
        self.run([identity])
        self.floor = identity.number + 1
        self.run(end=[Finished(identity)] * finish)
        return identity

    def state(self, identity):
        return self.run(asked=[identity]).states[0].kind


class Stage:
    """The replicas ``one`` and ``other``, and a connection to their database."""

    def __init__(self, logs, database):
        self._logs = iter(logs)
        self.database = database
        self.one, self.other = self.start(), self.start()

    def start(self, node="app"):
        log = next(self._logs)
        log._node = str(NodeId(node))
        log._connect()
        return Replica(log, NodeId(node))

    def age(self, replica, seconds=10):
        self.database.run(f"UPDATE orbit_slots SET seen = now() - interval '{seconds} s' {self._of(replica)}")

    def fence(self, replica):
        self.age(replica)
        assert self.other.run(sweep=True).fenced == [replica.slot.log_id]

    def take_slot(self, replica):
        self.age(replica)
        successor = self.start()
        assert successor.slot.log_id == replica.slot.log_id
        return successor

    def column(self, replica, name):
        return self.database.run(f"SELECT {name} FROM orbit_slots {self._of(replica)}")[0][0]

    def records(self):
        return {identity for [identity] in self.database.run("SELECT id::text FROM orbit_decisions")}

    def _of(self, replica):
        return f"WHERE log_id = {replica.slot.log_id}"


MUTANTS = []


def needs(statement, old, new=""):
    """Declare that a scenario must fail if ``old`` is replaced in a statement."""

    def register(scenario):
        name = f"{statement} {re.sub(r'[^a-zA-Z0-9 _<>=]', '', old).strip()[:40]}"
        MUTANTS.append(pytest.param(scenario, statement, old, new, id=name))
        return scenario

    return register


# --- WRITE ---


@needs("WRITE", "AND floor >> 40 = $2")
@needs("WRITE", "FROM held, jsonb", "FROM (SELECT $1::bigint AS log_id) AS slot, jsonb")
def fenced_replica_records_nothing_in_a_slot_that_was_claimed_again(stage):
    identity = stage.one.begin()
    stage.fence(stage.one)
    assert stage.other.state(identity) is StateKind.ABORTED
    stage.take_slot(stage.one)
    assert stage.one.run([identity]) is None
    assert stage.other.state(identity) is StateKind.ABORTED


@needs("WRITE", "log_id = $1 AND")
def fenced_replica_cannot_use_another_slot_in_its_range(stage):
    stage.fence(stage.one)
    stage.one.beat = 100
    assert stage.one.run([stage.one.begin()]) is None


@needs("WRITE", "AND beat < $3")
def delayed_round_records_nothing_after_a_later_one(stage):
    identity = stage.one.begin()
    delayed = stage.one.new_round([identity])
    stage.one.floor = identity.number + 1
    stage.one.run()
    assert stage.other.state(identity) is StateKind.ABORTED
    stage.one.send(delayed)
    assert stage.other.state(identity) is StateKind.ABORTED


@needs("WRITE", "AND beat >= $4")
@needs("WRITE", "AND is_held")
def lost_round_stops_all_replicas(stage):
    stage.one.run()
    stage.database.run("UPDATE orbit_slots SET beat = 0")
    for action in (stage.one.run, stage.other.run, stage.start):
        with pytest.raises(Rewound):
            action()


@needs("WRITE", "greatest(floor, $5)", "$5")
@needs("WRITE", "greatest(floor, $5)", "floor")
def floor_only_rises(stage):
    identity = stage.one.begin()
    for stage.one.floor in (identity.number + 1, identity.number):
        stage.one.run()
        assert stage.other.state(identity) is StateKind.ABORTED


@needs("WRITE", "ON CONFLICT DO NOTHING")
def round_can_be_repeated(stage):
    identity = stage.one.begin()
    stage.one.send(stage.one.new_round([identity]))
    assert stage.one.run([identity]) is not None
    assert stage.other.state(identity) is StateKind.COMMITTING


@needs("WRITE", ", seen = now()")
@needs("FENCE", "AND abs(extract(epoch FROM now() - seen)) > 5.0")
def replica_that_writes_is_not_fenced(stage):
    stage.age(stage.one)
    stage.one.run()
    assert stage.other.run(sweep=True).fenced == []


# --- END and READ ---


@needs("END", "AND NOT finished")
def late_refusal_does_not_revive_a_forgotten_commit(stage):
    identity = stage.one.decide()
    stage.other.run(end=[Failed(identity, "late")])
    assert stage.other.state(identity) is StateKind.COMMITTED


@needs("READ", "slot.log_id = (one->>0)::bigint", "true")
@needs("READ", "(own.log_id, number, id) = (slot.log_id, (one->>1)::bigint, (one->>2)::uuid)", "false")
def query_reads_the_floor_and_the_record_of_its_own_slot(stage):
    undecided = stage.one.begin()
    committed = stage.other.decide()
    assert stage.other.state(undecided) is StateKind.PREPARING
    assert stage.one.state(committed) is StateKind.COMMITTED


@needs(
    "READ",
    "number, id) = (slot.log_id, (one->>1)::bigint, (one->>2)::uuid)",
    "number) = (slot.log_id, (one->>1)::bigint)",
)
def commit_does_not_count_for_another_transaction_with_its_number(stage):
    committed = stage.one.decide()
    twin = TransactionId.generate(committed.coordinator, log_id=committed.log_id, number=committed.number)
    assert not stage.other.state(twin).commits


@needs("READ", "AND (one->>1)::bigint >> 40 < (floor >> 40) + is_held::integer")
@needs("READ", "is_held::integer", "1")
@needs("READ", "is_held::integer", "0")
def only_a_range_that_was_claimed_has_transactions(stage):
    stage.fence(stage.one)
    slot = stage.one.slot
    identity = TransactionId.generate(stage.one.node, log_id=slot.log_id, number=first_number(slot.range + 1))
    assert stage.other.state(identity) is StateKind.UNKNOWN
    stage.take_slot(stage.one)
    assert stage.other.state(identity) is StateKind.PREPARING


# --- FENCE, RELEASE and CLAIM ---


@needs("FENCE", "floor = ((floor >> 40) + 1) << 40,")
@needs("FENCE", "is_held = false,")
@needs("FENCE", "abs(", "(")
def fence_aborts_the_whole_range_and_frees_the_slot_whichever_way_the_clock_has_moved(stage):
    identity = stage.one.begin()
    stage.age(stage.one, -10)
    assert stage.other.run(sweep=True).fenced
    assert stage.other.state(identity) is StateKind.ABORTED
    assert not stage.column(stage.one, "is_held")


@needs("FENCE", "AND is_held AND abs", "AND abs")
def free_slot_is_not_fenced_again(stage):
    stage.fence(stage.one)
    stage.age(stage.one)
    assert stage.other.run(sweep=True).fenced == []


@needs("FENCE", "log_id BETWEEN $4 AND $4::bigint + 65535 AND")
def slots_of_another_coordinator_are_not_fenced(stage):
    stage.age(stage.start("warehouse"))
    assert stage.other.run(sweep=True).fenced == []


@needs("FENCE", "SKIP LOCKED", "NOWAIT")
def fence_does_not_wait_for_a_round_in_progress(stage):
    stage.age(stage.one)
    stage.database.run(f"BEGIN; UPDATE orbit_slots SET beat = 1 WHERE log_id = {stage.one.slot.log_id}")
    assert stage.other.run(sweep=True).fenced == []


@needs("FENCE", "AND beat = $3")
@needs("FENCE", "log_id = $1 AND")
def delayed_round_fences_nobody(stage):
    delayed = stage.other.new_round(sweep=True)
    stage.other.run()
    stage.one.run()
    stage.age(stage.one)
    stage.other.send(delayed)
    assert stage.column(stage.one, "is_held")


@needs("FENCE", "AND floor >> 40 = $2")
@needs("RELEASE", "AND floor >> 40 = $2")
def fenced_replica_neither_fences_others_nor_frees_the_slot_of_its_successor(stage):
    stage.fence(stage.one)
    stage.take_slot(stage.one).run()
    stage.age(stage.other)
    stage.one.send(stage.one.new_round(sweep=True, is_last=True))
    assert stage.column(stage.other, "is_held")
    assert stage.column(stage.one, "is_held")


@needs("FENCE", "AND is_held AND beat", "AND beat")
def stopped_replica_fences_nobody(stage):
    repeated = stage.one.new_round(sweep=True)
    stage.one.send(repeated)
    stage.database.run(f"UPDATE orbit_slots SET is_held = false WHERE log_id = {stage.one.slot.log_id}")
    stage.age(stage.other)
    stage.one.send(repeated)
    assert stage.column(stage.other, "is_held")


@needs("CLAIM", "AND abs(extract(epoch FROM now() - seen)) > 5.0")
@needs("FENCE", ", seen = now()")
def fenced_slot_rests_so_that_its_holder_notices_a_lost_round(stage):
    stage.one.run()
    stage.database.run("UPDATE orbit_slots SET beat = 0")
    stage.fence(stage.one)
    stage.start()
    with pytest.raises(Rewound):
        stage.one.run()


@needs("CLAIM", "AND NOT is_held")
def silent_slot_is_not_claimed_before_its_fence(stage):
    stage.age(stage.one)
    assert stage.start().slot.log_id != stage.one.slot.log_id


@needs("FENCE_ABANDONED", "> 60", "> 6000")
def replicas_that_crash_before_their_first_fence_leave_few_slots(stage):
    for _ in range(10):
        stage.database.run("UPDATE orbit_slots SET seen = seen - interval '35 s'")
        stage.one.claim()
    assert stage.database.run("SELECT count(*) FROM orbit_slots")[0][0] <= 4


# --- ORPHANS ---


@needs("ORPHANS", "AND NOT finished")
@needs("ORPHANS", "AND refusal IS NULL")
@needs("ORPHANS", "AND number >> 40 < floor >> 40")
@needs("ORPHANS", "AND id <> ALL (string_to_array($3, ' ')::uuid[])")
def only_unfinished_commits_of_fenced_ranges_are_adopted_once(stage):
    stage.one.decide()
    stage.one.run(end=[Failed(stage.one.decide(finish=False), "refused")])
    unfinished = stage.one.decide(finish=False)
    stage.other.decide(finish=False)
    stage.fence(stage.one)
    assert [each.transaction_id for each in stage.other.run(sweep=True).orphans] == [unfinished]
    assert stage.other.run(sweep=True, adopted=[unfinished]).orphans == []


# --- PRUNE, which here retains one commit ---


@needs("PRUNE", "OFFSET 1", "OFFSET 0")
@needs("PRUNE", "AND number <= last")
@needs("PRUNE", "greatest(horizon, last + 1)", "horizon")
@needs("PRUNE", "last + 1", "last")
def pruned_commit_is_unknown_and_not_aborted(stage):
    old, new = stage.one.decide(), stage.one.decide()
    stage.one.run(sweep=True)
    assert stage.records() == {new.id}
    assert stage.other.state(old) is StateKind.UNKNOWN


@needs("PRUNE", "AND finished AND number <= last", "AND number <= last")
@needs("PRUNE", "greatest(horizon, last + 1)", "last + 1")
def unfinished_commit_is_kept_and_does_not_lower_the_horizon_later(stage):
    unfinished, old, _ = stage.one.decide(finish=False), stage.one.decide(), stage.one.decide()
    stage.one.run(sweep=True)
    assert stage.other.state(unfinished) is StateKind.COMMITTING
    stage.one.run(end=[Finished(unfinished)], sweep=True)
    assert stage.other.state(old) is StateKind.UNKNOWN


@needs("PRUNE", "AND finished AND number < (", "AND number < (")
def unfinished_commits_do_not_displace_finished_ones(stage):
    finished = stage.one.decide()
    stage.one.decide(finish=False)
    stage.one.run(sweep=True)
    assert stage.other.state(finished) is StateKind.COMMITTED


@needs("PRUNE", "AND number < (SELECT floor FROM orbit_slots WHERE log_id = $1)")
def commit_above_the_floor_is_kept(stage):
    stage.one.begin()
    commits = [stage.one.begin(), stage.one.begin()]
    stage.one.run(commits, list(map(Finished, commits)), sweep=True)
    assert stage.other.state(commits[0]) is StateKind.COMMITTED


@needs("PRUNE", "USING cut WHERE log_id = $1 AND", "USING cut WHERE")
@needs("PRUNE", "FROM cut WHERE log_id = $1", "FROM cut")
@needs("PRUNE", "WHERE log_id = $1 AND finished AND number < (", "WHERE finished AND number < (")
def pruning_concerns_one_slot(stage):
    first = stage.one.decide()
    foreign = stage.other.decide()
    stage.one.run(sweep=True)
    assert stage.other.state(first) is StateKind.COMMITTED
    stage.one.decide()
    stage.one.run(sweep=True)
    assert stage.other.state(foreign) is StateKind.COMMITTED
    assert stage.column(stage.other, "horizon") == 0


@pytest.fixture(scope="module")
def logs(server):
    """Connections that all scenarios share, since the handshake costs more than a scenario."""
    from orbit_net._transports.transactions.replicas.postgres_log import PostgresLog

    logs = [PostgresLog(server.url("postgres"), NodeId("app")) for _ in range(3)]
    yield logs
    for log in logs:
        log._disconnect()


@pytest.fixture(scope="module")
def connection(server):
    with emptied(server) as connection:
        yield connection


@pytest.fixture
def stage(logs, connection, monkeypatch):
    retain(monkeypatch, 1)
    yield Stage(logs, connection)
    connection.run("ROLLBACK; DELETE FROM orbit_coordinators")


@pytest.mark.parametrize("scenario", dict.fromkeys(each.values[0] for each in MUTANTS), ids=lambda each: each.__name__)
def test_scenario_passes(stage, scenario):
    scenario(stage)


@pytest.mark.parametrize(("scenario", "statement", "old", "new"), MUTANTS)
def test_scenario_fails_without_its_condition(stage, monkeypatch, scenario, statement, old, new):
    monkeypatch.setattr(schema, statement, replaced(getattr(schema, statement), old, new))
    with pytest.raises((AssertionError, pytest.fail.Exception, StorageError)) as raised:
        scenario(stage)
    assert "SQLSTATE 42" not in str(raised.value), "the mutant is not valid SQL"
