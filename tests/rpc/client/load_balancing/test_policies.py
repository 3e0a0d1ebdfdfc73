"""Picking algorithms of the balancing policies, with a seeded generator and no event loop."""

from collections import Counter
from itertools import pairwise
from random import Random

import anyio
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from orbit_net._rpc.client.balancer.config import LeastRequest, PickFirst, RingHash, WeightedRoundRobin
from orbit_net._rpc.client.balancer.policies.builtin import Cycle, EdfScheduler, least_busy, policy_for, usable
from orbit_net._rpc.client.balancer.policies.policy import aggregate
from orbit_net._rpc.client.balancer.policies.ring_hash import Ring, aggregate_ring, xxh64
from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
from orbit_net._rpc.transport.sockets.happy_eyeballs import HappyEyeballs, interleave, race
from orbit_net.client import Connectivity, ResolvedEndpoint
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress, UnixAddress
from support.cpu_limits import best, within

pytestmark = pytest.mark.once

SEED = 20261127
IDLE, CONNECTING, READY, FAILING = (
    Connectivity.IDLE,
    Connectivity.CONNECTING,
    Connectivity.READY,
    Connectivity.TRANSIENT_FAILURE,
)


@pytest.fixture
def random():
    """Return the same chance each time; a failure shows the seed."""
    print(f"seed {SEED}")
    return Random(SEED)


# --- round robin -------------------------------------------------------------------------------------


@pytest.mark.parametrize("start", [0, 2, 7])
def test_round_robin_pick_counts_never_differ_by_more_than_one(start):
    turns, counts = Cycle("abc", start), Counter(dict.fromkeys("abc", 0))
    first = turns.pick()
    counts[first] += 1
    assert first == "abc"[start % 3]
    for _ in range(100):
        counts[turns.pick()] += 1
        assert max(counts.values()) - min(counts.values()) <= 1


# --- weighted round robin ----------------------------------------------------------------------------


def test_edf_scheduler_picks_in_proportion_to_weights_of_any_scale(random):
    for unit in (1.0, 1e-6, 1e9):
        weights = [unit * weight for weight in (1, 2, 3, 4)]
        shares = EdfScheduler("abcd", weights, random)
        counts = Counter(shares.pick() for _ in range(1_000))
        for item, weight in zip("abcd", (100, 200, 300, 400), strict=True):
            assert abs(counts[item] - weight) <= 2


def test_edf_scheduler_interleaves_heavy_and_light_items(random):
    shares = EdfScheduler("abcdef", [5, 1, 1, 1, 1, 1], random)
    picked = "".join(shares.pick() for _ in range(1_000))
    assert "aaaa" not in picked
    for item in "bcdef":
        places = [place for place, one in enumerate(picked) if one == item]
        assert max(b - a for a, b in pairwise(places)) <= 14


@pytest.mark.slow
def test_edf_scheduler_rebuilt_after_every_pick_still_follows_weights(random):
    weights = [1.0] * 8 + [2.0] * 4
    counts = Counter(EdfScheduler(range(12), weights, random).pick() for _ in range(20_000))
    heavy = sum(counts[item] for item in range(8, 12)) / 20_000
    assert heavy == pytest.approx(0.5, abs=0.03)


def test_unknown_backend_weights_default_to_the_mean_of_known_ones():
    """gRFC A58: the mean of the others; with fewer than two there is nothing to compare."""
    assert usable([0, 2, 4]) == [3, 2, 4]
    assert usable([0, 2, 0]) is None
    assert usable([]) is None


def test_reported_weight_is_qps_over_utilization_with_error_penalty():
    """gRFC A58: calls a second over what is in use, and errors count on top."""
    settings = WeightedRoundRobin(blackout=0)
    weight = ReportedWeight()
    weight.report(0.0, utilization=0.5, qps=100, eps=0, penalty=1.0)
    assert weight.now(0.0, settings) == 200
    weight.report(0.0, utilization=0.5, qps=100, eps=50, penalty=1.0)
    assert weight.now(0.0, settings) == 100
    weight.report(0.0, utilization=0.5, qps=100, eps=50, penalty=0.0)
    assert weight.now(0.0, settings) == 200
    for utilization, qps in ((0, 100), (0.5, 0), (float("nan"), 100), (float("inf"), 1), (0.5, float("nan"))):
        weight.report(0.0, utilization=utilization, qps=qps, eps=0, penalty=1.0)
        assert weight.now(0.0, settings) == 200, "a report that says nothing is ignored"


def test_backend_weight_from_load_reports_applies_only_between_blackout_and_expiry():
    settings, weight = WeightedRoundRobin(), ReportedWeight()
    report = {"utilization": 0.5, "qps": 50, "eps": 0, "penalty": 1.0}
    assert weight.now(0.0, settings) == 0
    weight.report(100.0, **report)
    assert weight.now(109.9, settings) == 0
    assert weight.now(110.0, settings) == 100
    assert weight.now(279.9, settings) == 100
    assert weight.now(280.0, settings) == 0
    weight.report(300.0, **report)
    assert weight.now(309.9, settings) == 0, "after an expiry there is a blackout"
    assert weight.now(310.0, settings) == 100
    weight.restart()
    weight.report(320.0, **report)
    assert weight.now(329.0, settings) == 0
    assert weight.now(330.0, settings) == 100


# --- least request -----------------------------------------------------------------------------------


class Busy:
    """Something with open calls."""

    def __init__(self, active=0):
        self.active = active


def test_least_request_rarely_picks_the_busiest_backend(random):
    """The busiest of ten is chosen only when it is drawn twice: one time in a hundred."""
    items = [Busy(number) for number in range(10)]
    counts = Counter(least_busy(items, random, 2).active for _ in range(20_000))
    assert counts[9] / 20_000 == pytest.approx(0.01, abs=0.004)
    assert counts[0] / 20_000 == pytest.approx(0.19, abs=0.02)
    assert [counts[n] for n in range(10)] == sorted(counts.values(), reverse=True)


def test_least_request_keeps_backend_loads_nearly_equal(random):
    """Calls that never end spread over 100 backends with a few of difference, where chance alone would have dozens."""
    items = [Busy() for _ in range(100)]
    for _ in range(10_000):
        least_busy(items, random, 2).active += 1
    assert max(item.active for item in items) - min(item.active for item in items) <= 10


# --- ring hash ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("data", "digest"),
    [
        (b"", 0xEF46DB3751D8E999),
        (b"a", 0xD24EC4F1A98C6E5B),
        (b"abc", 4952883123889572249),
        (b"ABC", 0xE66AE7354FCFEE98),
        (b"xxhash", 0x32DD38952C4BC720),
        (b"abcdefghijklmnopqrstuvwxyz12345", 0x467605901B01D6F6),
        (b"Nobody inspects the spammish repetition", 0xFBCEA83C8A378BF1),
    ],
)
def test_xxh64_matches_published_test_vectors(data, digest):
    """The values that other implementations publish; the last one is longer than a stripe."""
    assert xxh64(data) == digest


@pytest.mark.slow
def test_hash_ring_has_minimum_size_rounded_up_to_whole_entries_per_host():
    """gRFC A42: the lightest host has a whole number of places, so that there are at least the smallest number."""
    assert len(Ring.of([("a:1", 1.0)], smallest=1_024, largest=4_096)) == 1_024
    assert len(Ring.of([(f"h{n}:1", 1.0) for n in range(10)], smallest=1_024, largest=4_096)) == 1_030
    assert len(Ring.of([("a:1", 1.0), ("b:1", 3.0)], smallest=1_024, largest=4_096)) == 1_024
    assert len(Ring.of([(f"h{n}:1", 1.0) for n in range(10)], smallest=8_000, largest=8_000)) == 8_000


@pytest.mark.slow
def test_hash_ring_distributes_keys_in_proportion_to_weights():
    ring = Ring.of([("a:1", 1.0), ("b:1", 2.0), ("c:1", 1.0)], smallest=4_096, largest=4_096)
    counts = Counter(ring.find(xxh64(b"key %d" % n)) for n in range(20_000))
    for host, part in enumerate((0.25, 0.5, 0.25)):
        assert counts[host] / 20_000 == pytest.approx(part, abs=0.04)
        assert ring.share(host) == pytest.approx(counts[host] / 20_000, abs=0.015)


NAMES = [f"10.0.0.{n}:50051" for n in range(10)]
KEYS = [xxh64(b"user-%d" % n) for n in range(20_000)]


def ring_of(names, settings, weight=1.0):
    """Return the ring of hosts of one weight."""
    smallest, largest = settings.min_ring_size, settings.max_ring_size
    return Ring.of([(name, weight) for name in names], smallest=smallest, largest=largest, places=settings.places)


@pytest.mark.slow
@pytest.mark.parametrize("gone", range(10))
def test_removing_a_host_from_the_hash_ring_moves_only_its_keys(gone):
    before = ring_of(NAMES, RingHash())
    rest = NAMES[:gone] + NAMES[gone + 1 :]
    after = ring_of(rest, RingHash())
    moved = [(NAMES[before.find(key)], rest[after.find(key)]) for key in KEYS]
    moved = [(old, new) for old, new in moved if old != new]
    assert {old for old, _ in moved} == {NAMES[gone]}
    assert len(moved) / len(KEYS) == pytest.approx(before.share(gone), abs=0.01)
    assert len({new for _, new in moved}) == 9
    assert 0.07 < before.share(gone) < 0.13


def test_fixed_size_ring_moves_at_most_twice_the_share_of_a_removed_host():
    """There the places of all hosts grow when one leaves, because the ring keeps its size."""
    before, after = (ring_of(names, RingHash(places=None)) for names in (NAMES, NAMES[:9]))
    moved = sum(before.find(key) != after.find(key) for key in KEYS) / len(KEYS)
    assert before.share(9) <= moved <= 2.1 * before.share(9)


@pytest.mark.slow
def test_ring_entries_per_weight_are_halved_until_the_ring_fits_max_size():
    hosts = [("a:1", 1.0), ("b:1", 2.0), ("c:1", 0.001)]
    assert len(Ring.of(hosts, smallest=1, largest=4_096, places=100)) == 301
    assert len(Ring.of(hosts, smallest=1, largest=300, places=100)) == 151
    assert len(Ring.of(hosts, smallest=1, largest=2, places=100)) == 3
    assert len(ring_of([f"h{n}:1" for n in range(33)], RingHash())) == 33 * 64
    assert len(ring_of([f"h{n}:1" for n in range(5_000)], RingHash())) == 5_000


@pytest.mark.slow
def test_keys_of_excluded_hosts_go_to_the_next_host_on_the_ring():
    ring = ring_of(NAMES, RingHash())
    for live in ({0, 1, 2, 3, 4, 5, 6, 7, 8}, {2, 7}, {5}):
        rest = ring.only(live)
        for key in KEYS[:2_000]:
            home = ring.find(key)
            assert rest.find(key) == home or home not in live
            assert rest.find(key) in live
    assert len(ring.only(())) == 0
    for key in KEYS[:200]:
        around = [ring.find(key), *ring.following(key, 10_000)]
        assert len(around) == len(ring)
        assert ring.only({3, 8}).find(key) == next(host for host in around if host in (3, 8))
        assert list(ring.following(key, 5)) == around[1:6]
    assert ring.find((1 << 64) - 1) == ring.find(0), "past the last place comes the first"


# --- pick first --------------------------------------------------------------------------------------


def test_address_interleaving_alternates_families_and_drops_duplicates():
    """RFC 8305: the first stays the first, then the other family, each in its own order, nothing twice."""
    six = [TcpAddress("::1", n) for n in range(3)]
    four = [TcpAddress("127.0.0.1", n) for n in range(2)]
    assert interleave([*six, *four, six[0]]) == [six[0], four[0], six[1], four[1], six[2]]
    assert interleave([four[0], *six]) == [four[0], *six]
    assert interleave([UnixAddress("/a"), UnixAddress("/b")]) == [UnixAddress("/a"), UnixAddress("/b")]


def test_happy_eyeballs_starts_next_attempt_after_delay_or_on_failure():
    eyeballs = HappyEyeballs(3, 0.25)
    assert eyeballs.due(10.0) == 0
    assert eyeballs.due(10.0) is None
    assert eyeballs.next_at == 10.25
    assert eyeballs.due(10.25) == 1
    eyeballs.failed(10.3)
    assert eyeballs.due(10.3) == 2
    assert eyeballs.next_at == float("inf")
    eyeballs.failed(10.4)
    assert not eyeballs.lost
    eyeballs.failed(30.0)
    assert eyeballs.lost
    assert eyeballs.due(31.0) is None


@pytest.mark.anyio
async def test_cancelled_connection_race_closes_the_connection_it_just_opened():
    closed = []
    with anyio.CancelScope() as scope:

        async def attempt():
            scope.cancel()
            return "opened"

        await race([attempt], 60.0, OSError, closed.append)
    assert scope.cancelled_caught
    assert closed == ["opened"]


# --- states ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("states", "plain", "ring"),
    [
        ([READY, FAILING, FAILING], READY, READY),
        ([CONNECTING, FAILING], CONNECTING, CONNECTING),
        ([IDLE, FAILING], IDLE, CONNECTING),
        ([IDLE, FAILING, FAILING], IDLE, FAILING),
        ([IDLE, CONNECTING], CONNECTING, CONNECTING),
        ([IDLE, IDLE], IDLE, IDLE),
        ([FAILING], FAILING, FAILING),
        ([], FAILING, FAILING),
    ],
)
def test_channel_state_is_best_backend_state_but_ring_fails_at_two_failures(states, plain, ring):
    """The best of all; and a ring fails with its second failure (gRFC A42)."""
    assert aggregate(Counter(states)) is plain
    assert aggregate_ring(Counter(states)) is ring


# --- cost --------------------------------------------------------------------------------------------


def cost(pick, number=5_000):
    """Return the microseconds of one pick, in the best of five rounds."""

    def work():
        for _ in range(number):
            pick()

    return best(work, 5) / number * 1e6


@pytest.mark.timed
@pytest.mark.parametrize("count", [10, 10_000])
def test_picking_algorithms_take_under_20_microseconds_per_pick(count, random):
    items = [Busy(number % 7) for number in range(count)]
    ring = Ring.of([(f"h{n}:1", 1.0) for n in range(count)], smallest=102_400, largest=1_048_576)
    shares = EdfScheduler(items, [1 + number % 5 for number in range(count)], random)
    turns = Cycle(items, 3)
    costs = {
        "round_robin": cost(turns.pick),
        "weighted_round_robin": cost(shares.pick),
        "least_request": cost(lambda: least_busy(items, random, 2)),
        "ring_hash": cost(lambda: ring.find(xxh64(b"user-%d" % 4711))),
        "ring_hash, no hash": cost(lambda: ring.find(4711 << 50)),
    }
    print(count, {name: round(value, 2) for name, value in costs.items()})
    assert within(max(costs.values()), 20), costs


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: PickFirst(attempt_delay=0.01), "attempt_delay is 0.01; it must be a number from 0.1 to 2"),
        (lambda: LeastRequest(choices=1), "choices is 1; it must be an integer of at least 2"),
        (lambda: RingHash(min_ring_size=5_000), "min_ring_size is 5000; it must be at most max_ring_size, 4096"),
        (lambda: RingHash(places=0), "places is 0; it must be an integer from 1 to 65536, or None"),
        (lambda: RingHash(header="X-User"), "header is 'X-User'; it must be a metadata key in lower case"),
        (lambda: WeightedRoundRobin(update_period=0.01), "update_period is 0.01; it must be a number of at least 0.1"),
        (lambda: WeightedRoundRobin(expiry=-1), "expiry is -1; it must be"),
    ],
)
def test_invalid_balancing_settings_are_rejected_by_name_and_value(make, text):
    with pytest.raises(ConfigurationError, match=text.replace("(", r"\(")):
        make()


def test_least_request_caps_choices_at_ten():
    """GRFC A48 caps them."""
    assert LeastRequest(choices=50).choices == 10


class Host:
    """A backend as a ring sees it."""

    state = Connectivity.READY

    def __init__(self, number, weight):
        self.name = f"10.0.0.{number}:50051"
        self.endpoint = ResolvedEndpoint(addresses=(TcpAddress(f"10.0.0.{number}", 50051),), weight=weight)


class Keyed:
    """A call with a key."""

    fields = ()

    def __init__(self, key):
        self.hash_key = key


@pytest.mark.slow
@given(st.lists(st.sampled_from([0.3, 1.0, 1.5, 7.0]), min_size=1, max_size=12), st.randoms(use_true_random=False))
@settings(max_examples=40)
@pytest.mark.parametrize("places", [None, 10])
def test_ring_hash_picks_do_not_depend_on_address_order(places, weights, chance):
    hosts = [Host(number, weight) for number, weight in enumerate(weights)]
    keys = [b"%d" % number for number in range(200)]
    found = []
    for _ in range(3):
        policy = policy_for(RingHash(places=places, min_ring_size=50), Random(1))
        policy.update_backends(hosts)
        picker = policy.update_state(hosts, 0.0)
        found.append([picker.pick(Keyed(key)).name for key in keys])
        chance.shuffle(hosts)
    assert found[0] == found[1] == found[2]
