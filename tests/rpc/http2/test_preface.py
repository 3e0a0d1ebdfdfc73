"""The connection preface, and diagnostics for peers that use another protocol (RFC 9113 §3.4)."""

import re

import pytest

from orbit_net._rpc.http2 import H2Connection
from orbit_net._rpc.http2.events import ConnectionFailed, SettingsReceived
from support import rawframes as raw
from support.wirepair import feed

HTTP_CLIENTS = [
    b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    b"POST /test.Echo/Unary HTTP/1.1\r\n\r\n",
    b"PUT / HTTP/1.1\r\n\r\n",
    b"PATCH / HTTP/1.1\r\n\r\n",
    b"HEAD / HTTP/1.0\r\n\r\n",
    b"OPTIONS * HTTP/1.1\r\n\r\n",
    b"CONNECT a:1 HTTP/1.1\r\n\r\n",
    b"DELETE / HTTP/1.1\r\n\r\n",
]
TLS_HELLO = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(500)
TLS_ALERT = b"\x15\x03\x03\x00\x02\x02\x46"
SSH = b"SSH-2.0-OpenSSH_9.6\r\n"
OTHERS = [
    SSH,
    bytes(100),
    b"\xff" * 100,
    b"PRI * HTTP/1.1\r\n\r\nSM\r\n\r\n",
    b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n",
    b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n",
    b"\x00\x00\x00\x04\x00\x00\x00\x00\x00" * 5,
]


def failure(connection, data, chunk, *, eof=False):
    """Feed wrong bytes; return the text of the one error, and check its GOAWAY."""
    events = feed(connection, data, chunk)
    if eof:
        assert events == []
        events = connection.receive_eof()
    [failed] = events
    assert isinstance(failed, ConnectionFailed)
    [(last, code, _)] = raw.goaways(connection.data_to_send())
    assert (last, code) == (0, raw.PROTOCOL_ERROR)
    return str(failed.error)


@pytest.mark.parametrize("chunk", [None, 1, 5])
@pytest.mark.parametrize("data", HTTP_CLIENTS)
def test_preface_error_identifies_an_http1_client(data, chunk):
    assert "the client speaks HTTP/1" in failure(H2Connection(client=False), data, chunk)


@pytest.mark.parametrize("chunk", [None, 1, 5])
def test_preface_error_identifies_a_tls_client(chunk):
    assert "the client speaks TLS" in failure(H2Connection(client=False), TLS_HELLO, chunk)


@pytest.mark.parametrize("chunk", [None, 1, 5])
@pytest.mark.parametrize("data", OTHERS)
def test_preface_error_quotes_the_first_bytes_of_an_unknown_client(data, chunk):
    text = failure(H2Connection(client=False), data, chunk)
    assert re.search(r"client.*first bytes", text)
    assert repr(data[:4])[2:-1] in text


@pytest.mark.parametrize("chunk", [None, 1, 5])
def test_preface_error_quotes_the_status_line_of_an_http1_server(chunk):
    answer = b"HTTP/1.1 400 Bad Request\r\nServer: nginx\r\n\r\n"
    text = failure(H2Connection(client=True), answer, chunk)
    assert "the server speaks HTTP/1" in text
    assert chunk or "'HTTP/1.1 400 Bad Request'" in text


@pytest.mark.parametrize("chunk", [None, 1, 5])
def test_preface_error_identifies_a_tls_server(chunk):
    """An alert is all that a TLS server has to say to plain text; it may be shorter than a frame header."""
    assert "the server speaks TLS" in failure(H2Connection(client=True), TLS_ALERT, chunk, eof=True)
    assert "the server speaks TLS" in failure(H2Connection(client=True), TLS_HELLO, chunk)


@pytest.mark.parametrize("chunk", [None, 1, 5])
@pytest.mark.parametrize(
    "data", [SSH, bytes(50), b"220 mail.example.com ESMTP\r\n", raw.PREFACE, raw.ping(), raw.goaway(0)]
)
def test_preface_error_quotes_the_first_bytes_of_an_unknown_server(data, chunk):
    text = failure(H2Connection(client=True), data, chunk)
    assert re.search(r"server.*first bytes", text)
    assert repr(data[:9])[2:-1] in text


@pytest.mark.parametrize("frame", [raw.ping(), raw.settings(ack=True), raw.frame(raw.SETTINGS, 0, 1), raw.headers(1)])
def test_the_first_frame_of_a_client_is_settings(frame):
    """RFC 9113 §3.4: the preface is followed by a SETTINGS frame, which is no acknowledgement."""
    for chunk in (None, 1):
        text = failure(H2Connection(client=False), raw.PREFACE + frame, chunk)
        assert "must be SETTINGS" in text


@pytest.mark.parametrize("size", range(1, 34))
def test_eof_inside_the_client_preface_is_reported_as_truncation(size):
    hello = (raw.PREFACE + raw.settings((3, 1)))[:size]
    connection = H2Connection(client=False)
    assert connection.receive_data(hello) == []
    [failed] = connection.receive_eof()
    assert ("client's SETTINGS" if size < 33 else "middle of a frame") in str(failed.error)


@pytest.mark.parametrize("size", range(1, 9))
def test_eof_inside_the_server_preface_is_reported_as_truncation(size):
    connection = H2Connection(client=True)
    connection.receive_data(raw.settings((3, 1))[:size])
    [failed] = connection.receive_eof()
    assert "middle of a frame" in str(failed.error) or "before the server's SETTINGS" in str(failed.error)


def test_eof_before_any_byte_is_not_an_error():
    """A port scan opens and closes: no error, no event."""
    for client in (True, False):
        connection = H2Connection(client=client)
        assert connection.receive_eof() == []
        assert connection.failure is None


def test_first_settings_frame_marks_peer_settings_as_received():
    connection = H2Connection(client=True)
    assert not connection.peer.received
    [event] = connection.receive_data(raw.settings((3, 5)))
    assert event == SettingsReceived(first=True)
    assert connection.peer.received
    assert connection.peer.max_concurrent_streams == 5
