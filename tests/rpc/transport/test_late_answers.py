"""Tracking of trailers that arrive for abandoned streams."""

from types import SimpleNamespace

from orbit_net._rpc.transport.stream import LateAnswers


def stream(number, *, ended=False, failure=None):
    """Return what is asked of a stream; ``released`` is set by its release."""
    made = SimpleNamespace(id=number, ended=ended, failure=failure, released=False)
    made.release = lambda: setattr(made, "released", True)
    return made


def late_answers():
    """Return an empty one, and the streams that its wire looks out for."""
    wire = SimpleNamespace(state=SimpleNamespace(awaited=set()))
    return LateAnswers(wire), wire.state.awaited


def test_late_trailers_of_an_abandoned_stream_are_reported_once():
    given, awaited = late_answers()
    told = []
    one = stream(1)
    given.add(one, told.append)
    assert one.released
    assert awaited == {1}
    given.answered(1, "trailers")
    given.answered(1, "again")
    given.answered(3, "of another")
    assert told == ["trailers"]
    assert not awaited
    assert "0 streams" in repr(given)


def test_client_does_not_wait_for_late_trailers_on_ended_or_failed_streams():
    given, awaited = late_answers()
    for over in (stream(1, ended=True), stream(3, failure="lost")):
        given.add(over, print)
        assert over.released
    assert not awaited
    assert not len(given)


def test_late_trailer_tracking_evicts_the_oldest_beyond_1024_streams():
    given, awaited = late_answers()
    told = []
    for number in range(1, 2_101, 2):
        given.add(stream(number), told.append)
    assert len(given) == len(awaited) == 1_024
    assert min(awaited) == 2_099 - 2 * 1_023
    given.answered(1, "too late")
    given.answered(2_099, "in time")
    assert told == ["in time"]
