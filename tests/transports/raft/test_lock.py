"""``ReplicatedKeyValue.lock()``: one holder at a time with rising tokens, through faults."""

from itertools import count, pairwise
from random import Random

import anyio
import pytest

from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.raft.consensus import node_of
from orbit_net.errors import ConfigurationError, EncodeError, NotLeader, RaftError
from orbit_net.raft import AppendEntriesRequest, AppendEntriesResponse, KeyValueStore, ReplicatedKeyValue
from support.checkpoints import at_every_checkpoint
from support.key_values import MACHINES, Wrapper, compact_beyond, key_value_group, values_of
from support.raft_in_memory import A, B, C, eventually
from support.settle import stand_still

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

TTL = 15


class Job:
    """Records the holders of one lock, and checks that they do not overlap."""

    def __init__(self, cluster):
        self.cluster, self.holder, self.tokens, self.losses = cluster, None, [], []

    async def run(self, node, seconds=float("inf"), **options):
        try:
            async with values_of(self.cluster, node).lock("job", **options) as token:
                assert self.holder is None
                assert token > max(self.tokens, default=0)
                self.holder = node
                self.tokens.append(token)
                try:
                    await anyio.sleep(seconds)
                finally:
                    self.holder = None
        except TimeoutError as error:
            self.losses.append(error)

    async def start(self, tasks, node, **options):
        tasks.start_soon(lambda: self.run(node, **options))
        await eventually(lambda: self.holder == node)


@pytest.mark.slow
async def test_follower_gets_a_lock_that_the_leader_keeps_retaking():
    async def keep_working(node):
        while True:
            await job.run(node, 0.05)

    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, leader, [follower, _] = Job(cluster), await cluster.leader(), cluster.followers()
        tasks.start_soon(keep_working, leader.node_id)
        for _ in range(3):
            await anyio.sleep(1)
            before = len(job.tokens)
            with anyio.fail_after(TTL):
                await job.run(follower, 0)
            assert len(job.tokens) - before < 10
        tasks.cancel_scope.cancel()


async def test_node_that_has_left_the_queue_delays_only_one_acquisition():
    async with key_value_group() as cluster:
        job, leader, [follower, _] = Job(cluster), await cluster.leader(), cluster.followers()
        await job.run(leader.node_id, 0)
        await SystemClient(node_of(cluster.nodes[follower])).join_queue("job", 5)
        assert node_of(leader).system.table["lock-queue/1/job"] == f'["{follower}"]'  # the stored format
        waits = []
        for _ in range(2):
            began = anyio.current_time()
            await job.run(leader.node_id, 0)
            waits.append(anyio.current_time() - began)
        assert waits[1] < leader.config.election_timeout[0] / 2 <= waits[0]


@pytest.mark.slow
@pytest.mark.parametrize("machine", MACHINES)
async def test_100_waiters_enter_at_once_after_each_release_with_a_few_writes_each(machine):
    async with key_value_group(machine) as cluster:
        job, leader, began = Job(cluster), await cluster.leader(), anyio.current_time()
        first = leader.status().last_index
        async with anyio.create_task_group() as tasks:
            for number in range(100):
                tasks.start_soon(job.run, (A, B, C)[number % 3], 0.01)
        assert (len(job.tokens), job.losses) == (100, [])
        assert leader.status().last_index - first <= 100 * 5  # one attempt of each node, the token, and the release
        assert anyio.current_time() - began < TTL
        await leader.read_index()
        assert "job" not in getattr(cluster.machines[leader.node_id], "store", cluster.machines[leader.node_id]).values


@pytest.mark.slow
async def test_first_lock_waits_for_the_upgrade_of_a_member_and_names_it_once(caplog):
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, support = Job(cluster), node_of(await cluster.leader()).support
        support.objection = lambda members: "c runs an older release"
        tasks.start_soon(job.run, A)
        await anyio.sleep(4 * TTL)
        assert (job.tokens, job.losses, caplog.text.count("c runs an older release")) == ([], [], 1)
        support.objection = lambda members: None
        await eventually(lambda: job.holder == A, 5)
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_waiters_write_nothing_while_the_lock_is_held():
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, leader = Job(cluster), await cluster.leader()
        await job.start(tasks, A)
        first = leader.status().last_index
        for number in range(100):
            tasks.start_soon(job.run, (A, B, C)[number % 3])
        await anyio.sleep(4 * TTL)
        assert leader.status().last_index - first <= 20 + 2  # the renewals, and nodes that had not seen the record
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["transfer", "partition", "crash"])
async def test_holder_keeps_the_lock_through_a_change_of_leader(fault):
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, leader, [holder, waiter] = Job(cluster), await cluster.leader(), cluster.followers()
        await job.start(tasks, holder)
        tasks.start_soon(job.run, waiter)
        await anyio.sleep(2.8)  # just before a renewal
        if fault == "transfer":
            await leader.transfer_leadership(waiter)
        elif fault == "partition":
            cluster.isolated = {leader.node_id}
        else:
            await cluster.stop(leader.node_id)
        await anyio.sleep(3 * TTL)
        assert await cluster.leader() is not leader
        assert (job.holder, len(job.tokens), job.losses) == (holder, 1, [])
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
async def test_holder_in_a_minority_is_cancelled_within_its_ttl_before_another_enters(is_leader):
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, [follower, waiter] = Job(cluster), cluster.followers()
        holder = (await cluster.leader()).node_id if is_leader else follower
        await job.start(tasks, holder)
        tasks.start_soon(lambda: job.run(waiter, ttl=4))  # the holder's ttl counts
        cluster.isolated = {holder}
        await eventually(lambda: job.losses, TTL)
        assert job.holder is None
        assert "not renewed in time" in str(job.losses[0])
        await eventually(lambda: job.holder == waiter, 10)
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_holders_never_overlap_under_random_partitions_and_lost_messages(seed):
    async def work(node):
        while True:
            with anyio.move_on_after(random.uniform(0, 30)):
                await job.run(node, random.uniform(0, 8), ttl=random.choice([2, 5]))

    random = Random(seed)
    async with key_value_group(snapshot_threshold=20) as cluster, anyio.create_task_group() as tasks:
        job = Job(cluster)
        for node in (A, B, C) * 2:
            tasks.start_soon(work, node)
        for number in range(500):
            if number >= 50 and len(job.tokens) > 15 and job.losses:  # the elections are not seeded
                break
            cluster.isolated = set(random.sample([job.holder or A, B, C], random.randrange(2)))
            loss = random.choice([0, 0, 0.5])
            cluster.drops = lambda message, loss=loss: random.random() < loss
            await anyio.sleep(random.uniform(0, 8))
        tasks.cancel_scope.cancel()
    assert len(job.tokens) > 15
    assert job.losses


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [4, 9, 14, 20])
async def test_holder_whose_acquisition_is_confirmed_late_does_not_overlap_the_next(seconds):
    async with key_value_group(proposal_timeout=60) as cluster, anyio.create_task_group() as tasks:
        job, [late, other] = Job(cluster), cluster.followers()
        cluster.drops = lambda message: isinstance(message, AppendEntriesRequest) and message.target == str(late)
        tasks.start_soon(job.run, late)
        await eventually(lambda: "job" in cluster.machines[other].values)
        tasks.start_soon(job.run, other)
        await anyio.sleep(seconds)
        cluster.drops = lambda message: False
        await anyio.sleep(0.5)
        cluster.isolated = {late}
        await eventually(lambda: job.holder == other)
        tasks.cancel_scope.cancel()


async def test_acquisition_with_an_unknown_outcome_does_not_wait_for_its_own_record():
    async with key_value_group(proposal_timeout=0.3) as cluster, anyio.create_task_group() as tasks:
        job, leader = Job(cluster), await cluster.leader()
        cluster.drops = lambda message: isinstance(message, AppendEntriesResponse)
        tasks.start_soon(job.run, leader.node_id)
        await anyio.sleep(0.5)
        cluster.drops = lambda message: False
        await eventually(lambda: job.holder, 5)
        tasks.cancel_scope.cancel()


async def test_short_waits_add_up_to_take_over_from_a_holder_whose_node_has_stopped():
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job, began = Job(cluster), anyio.current_time()
        await job.start(tasks, C)
        await cluster.stop(C)
        await eventually(lambda: job.losses, 1)
        assert isinstance(job.losses[0].__cause__, RaftError)
        while len(job.tokens) < 2 and anyio.current_time() < began + 2 * TTL:
            with anyio.move_on_after(1):
                await job.run(B, 0)
        assert TTL <= anyio.current_time() - began < TTL + 3


@pytest.mark.slow
@pytest.mark.parametrize("machine", MACHINES)
async def test_holder_keeps_the_lock_through_a_snapshot_install(machine):
    async with key_value_group(machine, snapshot_threshold=5) as cluster, anyio.create_task_group() as tasks:
        job, leader, [holder, _] = Job(cluster), await cluster.leader(), cluster.followers()
        await job.start(tasks, holder, ttl=60)
        cluster.isolated = {holder}
        await compact_beyond(leader, values_of(cluster, leader.node_id))
        cluster.isolated = set()
        await anyio.sleep(70)
        assert (job.holder, job.losses) == (holder, [])
        tasks.cancel_scope.cancel()


async def test_deleted_lock_cancels_its_holder_and_the_next_token_is_higher():
    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        job = Job(cluster)
        await job.start(tasks, A)
        await values_of(cluster, B).delete("job")
        await eventually(lambda: job.losses, 1)
        assert "deleted" in str(job.losses[0])
        await job.run(B, 0)
        assert len(job.tokens) == 2


async def test_block_that_stalls_beyond_its_ttl_raises_without_awaiting():
    async with key_value_group(members=[A]) as cluster:
        with pytest.raises(TimeoutError, match="is lost"):
            async with values_of(cluster, A).lock("job"):
                stand_still(TTL)


async def test_error_of_the_block_is_raised_as_it_is_and_releases_the_lock():
    async with key_value_group() as cluster:
        with pytest.raises(LookupError):
            async with values_of(cluster, A).lock("job"):
                raise LookupError
        assert await values_of(cluster, B).get("job") is None


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["acquiring", "waiting", "renewing"])
async def test_lock_that_is_cancelled_at_any_checkpoint_is_free_at_once(stage):
    async def scenario(cancel):
        name, armed, tokens = f"job{next(numbers)}", anyio.Event(), []

        async def hold(task_status):
            async with other.lock(name):
                task_status.started()
                await anyio.sleep(1)
                armed.set()

        async def use():
            async with values.lock(name) as token:
                tokens.append(token)
                if stage == "renewing":
                    stand_still(TTL / 3)
                    armed.set()
                    await values.get(name)

        async with anyio.create_task_group() as tasks:
            if stage == "waiting":
                await tasks.start(hold)
            await cancel(use, arm=None if stage == "acquiring" else armed)
        with anyio.fail_after(1):
            for client in (other, values):
                async with client.lock(name) as token:
                    tokens.append(token)
        assert all(earlier < later for earlier, later in pairwise(tokens))

    async with key_value_group() as cluster:
        numbers, [values, other] = count(), [values_of(cluster, node) for node in cluster.followers()]
        tasks_before = len(anyio.get_running_tasks())
        await at_every_checkpoint(scenario, least=1)
        assert len(anyio.get_running_tasks()) <= tasks_before


async def test_waiters_raise_when_their_node_stops():
    async def wait():
        with pytest.raises(RaftError, match="has stopped"):
            async with values.lock("job"):
                pytest.fail("entered")

    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        values = values_of(cluster, C)
        async with values_of(cluster, A).lock("job"):
            tasks.start_soon(wait)
            tasks.start_soon(wait)
            await anyio.sleep(1)
            await cluster.stop(C)
            await cluster.leader()


async def test_wrong_use_is_refused_and_overwrites_nothing():
    async def enter(name, **options):
        async with values.lock(name, **options):
            pass

    async with key_value_group(members=[A]) as cluster:
        values = values_of(cluster, A)
        await values.put("stock", {"tea": 3})
        with pytest.raises(ConfigurationError, match="no lock"):
            await enter("stock")
        with pytest.raises(EncodeError, match="key of type int"):
            await enter(7)
        with pytest.raises(ConfigurationError, match="name"):
            await enter("x" * 2_000_000)
        for ttl in (0, -1, float("inf"), float("nan"), "15", None):
            with pytest.raises(ConfigurationError, match="ttl"):
                await enter("job", ttl=ttl)
        async with values_of(cluster, A).lock("job"):
            with pytest.raises(ConfigurationError, match="re-entrant"):
                await enter("job")
        assert await values.get("", prefix=True) == {"stock": {"tea": 3}}


async def test_ttl_that_is_shorter_than_a_write_is_reported():
    class Slow(KeyValueStore):
        def apply(self, index, command):
            stand_still(0.1)
            return super().apply(index, command)

    async with key_value_group(Slow, [A]) as cluster:
        job = Job(cluster)
        await job.run(A, ttl=0.1)
        assert (job.tokens, "half of ttl=0.1" in str(job.losses[0])) == ([], True)


async def test_lock_on_a_follower_that_does_not_forward_is_refused():
    async with key_value_group(forward=False) as cluster:
        with pytest.raises(NotLeader):
            await Job(cluster).run(cluster.followers()[0])


async def test_wrapper_that_drops_results_or_has_another_store_is_refused():
    class Silent(Wrapper):
        def apply(self, index, command):
            super().apply(index, command)

    async with key_value_group(Silent, [A]) as cluster:
        with pytest.raises(ConfigurationError, match="must return the result"):
            await Job(cluster).run(A)
        assert await values_of(cluster, A).get("job") is None
    async with key_value_group(Wrapper, [A]) as cluster:
        with pytest.raises(ConfigurationError, match="does not apply its commands"):
            async with ReplicatedKeyValue(cluster.nodes[A], KeyValueStore()).lock("job"):
                pytest.fail("entered")
