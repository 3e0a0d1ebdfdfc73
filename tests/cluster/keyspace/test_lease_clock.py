"""When leases run out."""

from random import Random

from orbit_net._cluster.keyspace.core.lease_clock import LeaseClock


def test_a_lease_runs_out_once_at_its_latest_end():
    """Against a simple dictionary, with renewals, ends before the time, and numbers that are used again."""
    random, clock, model = Random(1), LeaseClock([(0, 3.0)]), {0: 3.0}
    for now in range(3_000):
        lease, end = random.randrange(20), now + random.choice([1.0, 5.0, 500.0])
        if lease not in model:
            clock.add(lease, end)
            model[lease] = end
        elif random.random() < 0.6:
            clock.renew(lease, end)
            model[lease] = max(end, model[lease])
        else:
            clock.remove(lease)
            del model[lease]
        assert (lease in clock) == (lease in model)
        assert clock.remaining(lease, now) == max(0.0, model.get(lease, now) - now)
        due = clock.next_end()
        assert not model or due <= min(model.values())
        expired = sorted(number for number, end in model.items() if end <= now)
        assert sorted(clock.take_expired(now, 100)) == expired
        for number in expired:
            del model[number]
        assert len(clock) == len(model)
    assert len(clock._due) <= 2 * len(clock) + 101, "those that are gone are forgotten"


def test_few_are_taken_at_once():
    """The rest is there the next time."""
    clock = LeaseClock((lease, 1.0) for lease in range(5))
    assert [len(clock.take_expired(2.0, 2)) for _ in range(4)] == [2, 2, 1, 0]
    assert (clock.next_end(), repr(clock)) == (None, "<LeaseClock of 0>")
