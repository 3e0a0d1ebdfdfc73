"""An observer that records events and checks their order."""

from collections import defaultdict

from orbit_net.observe import AttemptEnded, AttemptStarted, CallEnded, CallStarted, observe
from support.settle import assert_no_leaks, until


class Witness:
    """Records the events of ``kinds`` (default: all) during a ``with`` block."""

    def __init__(self, *kinds):
        self.events = []
        self._kinds = kinds
        self._observation = None

    def __enter__(self):
        self._observation = observe(self.events.append, *self._kinds)
        return self

    def __exit__(self, *_):
        self._observation.close()

    def of(self, kind, **fields):
        """Return the events of a class whose fields are as given."""
        return [
            event
            for event in self.events
            if type(event) is kind and all(getattr(event, name) == value for name, value in fields.items())
        ]

    def story(self, call):
        """Return the names of the events of one call."""
        return [type(event).__name__ for event in self.events if getattr(event, "call", None) == call]

    def clients(self):
        """Return the event names of each client call, in start order."""
        return [self.story(event.call) for event in self.of(CallStarted, side="client")]

    def open(self):
        """Return the numbers of the calls in progress."""
        return {event.call for event in self.of(CallStarted)} - {event.call for event in self.of(CallEnded)}

    def check(self):
        """Check that each call and attempt starts and ends exactly once, in order, with correct totals."""
        by_call = defaultdict(list)
        for event in self.events:
            if getattr(event, "call", None) is not None:
                by_call[event.call].append(event)
        for events in by_call.values():
            kinds = [type(event) for event in events]
            assert kinds[0] is CallStarted, events
            assert kinds[-1] is CallEnded, events
            assert (kinds.count(CallStarted), kinds.count(CallEnded)) == (1, 1), events
            if events[0].side == "client":
                self._check_attempts(events)

    def _check_attempts(self, events):
        begun = [event.attempt for event in events if type(event) is AttemptStarted]
        ended = [event for event in events if type(event) is AttemptEnded]
        last = events[-1]
        assert begun == list(range(1, last.attempts + 1)), events
        assert sorted(event.attempt for event in ended) == begun, events
        assert last.sent_bytes == sum(event.sent_bytes for event in ended)
        assert last.received_bytes == sum(event.received_bytes for event in ended)


async def check_events(witness, *owners):
    """Wait until all calls have ended and ``owners`` have released them, then check the recorded events."""
    await until(lambda: not witness.open())
    witness.check()
    await assert_no_leaks(*owners)
