"""The connection state machine and its transition tables."""

import re
from itertools import product

import pytest

from orbit_net._rpc.http2.frames import MAX_STREAM_ID
from orbit_net._rpc.http2.settings import WireSettings
from orbit_net._rpc.http2.state import CLIENT, SERVER, ConnectionPhase, ConnectionState, Move
from orbit_net._rpc.http2.stream import Phase
from orbit_net.errors import LocalProtocolError, RemoteProtocolError

TABLES = [pytest.param(True, CLIENT, id="client"), pytest.param(False, SERVER, id="server")]
KEYS = list(product(ConnectionPhase, Move))


def state_in(phase=ConnectionPhase.OPEN, *, client=True, **settings):
    """Return a state that has come as far as ``phase``."""
    state = ConnectionState(client=client, settings=WireSettings(**settings))
    state.phase = phase
    return state


def everything(state):
    """Return all that a move might change, in a form to be compared."""
    streams = {number: repr(stream) for number, stream in state.streams.items()}
    numbers = (state.open_streams, state.goaway_sent, state.goaway_received, state.counters.opened)
    return state.phase, state.failure, streams, numbers, state.outbox.control_size


@pytest.mark.parametrize(("client", "table"), TABLES)
@pytest.mark.parametrize(("phase", "move"), KEYS)
def test_connection_state_follows_its_transition_table_or_raises(client, table, phase, move):
    state = state_in(phase, client=client)
    before = everything(state)
    if (phase, move) in table:
        state.advance(move)
        assert state.phase is table[phase, move]
        return
    with pytest.raises(LocalProtocolError, match=f"on a connection that is {phase.name.lower()}$"):
        state.advance(move)
    assert everything(state) == before


@pytest.mark.parametrize(("client", "table"), TABLES)
def test_connection_phase_transitions_never_go_backwards(client, table):
    assert all(after >= before for (before, _), after in table.items())
    assert all(before is not ConnectionPhase.CLOSED for before, _ in table)
    assert set(table.values()) == set(ConnectionPhase)


VERBS = {
    Move.STREAM_OPENED: lambda state: state.add_stream(1),
    Move.GOAWAY_SENT: lambda state: state.send_goaway(0, 0, b""),
    Move.GOAWAY_RECEIVED: lambda state: state.receive_goaway(0, 0),
    Move.FAILED: lambda state: state.fail(RemoteProtocolError("broken")),
}


@pytest.mark.parametrize(("client", "table"), TABLES)
@pytest.mark.parametrize(("phase", "move"), KEYS)
def test_illegal_http2_connection_state_transition_raises_and_changes_nothing(client, table, phase, move):
    state = state_in(phase, client=client)
    before = everything(state)
    if (phase, move) in table:
        VERBS[move](state)
        assert state.phase is table[phase, move]
    else:
        with pytest.raises(LocalProtocolError):
            VERBS[move](state)
        assert everything(state) == before


@pytest.mark.parametrize("phase", ConnectionPhase)
def test_only_clients_can_open_streams_and_only_in_connection_states_that_allow_it(phase):
    assert state_in(phase).can_open == ((phase, Move.STREAM_OPENED) in CLIENT)
    assert not state_in(phase, client=False).can_open


def test_stream_limit_blocks_opening_temporarily_and_id_exhaustion_forever():
    """The peer's limit of streams, for now; the end of the ids, for good (RFC 9113 §5.1.1)."""
    state = state_in()
    state.peer.max_concurrent_streams = 1
    stream = state.add_stream(1)
    assert not state.can_open
    assert not state.exhausted
    state.abandon(stream)
    assert state.can_open
    state.next_stream_id = MAX_STREAM_ID + 2
    assert not state.can_open
    assert state.exhausted


def test_failed_connection_can_never_open_streams():
    state = state_in()
    state.fail(RemoteProtocolError("broken"))
    assert state.exhausted
    assert not state.can_open


@pytest.mark.parametrize("client", [True, False], ids=["client", "server"])
def test_connection_is_drained_after_final_goaway_and_last_stream(client):
    state = state_in(client=client)
    stream = state.add_stream(1)
    if client:
        state.send_goaway(0, 0, b"")
        state.receive_goaway(MAX_STREAM_ID, 0)
    else:
        state.receive_goaway(0, 0)
        state.send_goaway(MAX_STREAM_ID, 0, b"")
    assert not state.drained
    stream.released = True
    state.abandon(stream)
    assert state.drained is client
    if not client:
        state.send_goaway(1, 0, b"")
        assert state.drained


def test_abandoned_stream_keeps_its_credit_until_released():
    state = state_in(client=False)
    stream = state.add_stream(1)
    state.window.charge(1_000)
    stream.unread = 1_000
    state.abandon(stream)
    assert (state.open_streams, state.streams, state.window.owed) == (0, {1: stream}, 0)
    other = state.add_stream(3)
    state.window.charge(500)
    other.unread, other.released = 500, True
    state.abandon(other)
    assert (state.open_streams, state.streams, state.window.owed) == (0, {1: stream}, 500)


def test_abandoning_a_stream_twice_counts_one_failure():
    state = state_in()
    stream = state.add_stream(1)
    state.abandon(stream)
    state.abandon(stream)
    assert (state.open_streams, state.counters.failed) == (0, 1)


def test_only_a_server_ending_early_sends_rst_stream_no_error():
    """RST_STREAM with NO_ERROR (RFC 9113 §8.1), and the stream is closed; a client waits for the response."""
    for client in (True, False):
        state = state_in(client=client)
        stream = state.add_stream(1)
        stream.send_phase, stream.receive_phase = Phase.DONE, Phase.OPEN
        state.end_sending(stream)
        assert stream.closed is not client
        assert state.outbox.take(0) == ([] if client else [b"\0\0\4\3\0\0\0\0\1\0\0\0\0"])


def test_small_stream_window_does_not_apply_before_settings_ack():
    """A window below the protocol's default holds only once the peer has acknowledged it (RFC 9113 §6.9.2)."""
    assert state_in(stream_window=1_000).flow_control.stream_window == 65_535
    assert state_in(stream_window=100_000).flow_control.stream_window == 100_000


def test_connection_state_repr_shows_role_phase_and_streams():
    state = state_in(client=False)
    state.add_stream(1)
    assert re.search(r"server OPEN.*1 streams", repr(state))
