"""A server with several certificates chooses one by the name that the client requests."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor

import pytest

from orbit_net import grpcio
from support.timeouts import HANG


def presented_to(name, site):
    """Return the host of the certificate that a server for two hosts presents to a client of ``name``."""
    pairs = [site.authority.issue(host, hosts=[host]) for host in ("first.test", "second.test")]
    context = ssl.create_default_context(cadata=site.authority.pem.decode())
    context.check_hostname = False
    with ThreadPoolExecutor(1) as pool:
        server = grpcio.server(pool)
        credentials = grpcio.ssl_server_credentials([(pair.key_pem(), pair.chain) for pair in pairs])
        port = server.add_secure_port("127.0.0.1:0", credentials)
        server.start()
        try:
            with (
                socket.create_connection(("127.0.0.1", port), HANG) as raw,
                context.wrap_socket(raw, server_hostname=name) as secured,
            ):
                return secured.getpeercert()["subjectAltName"][0][1]
        finally:
            server.stop(0).wait(HANG)


@pytest.mark.private_names
@pytest.mark.parametrize(("name", "expected"), [("second.test", "second.test"), ("other.test", "first.test")])
def test_server_presents_the_certificate_of_the_requested_name_or_else_the_first(site, name, expected):
    assert presented_to(name, site) == expected


def test_server_presents_the_first_certificate_if_python_cannot_parse_them(site, monkeypatch):
    monkeypatch.delattr(ssl._ssl, "_test_decode_cert")
    assert presented_to("second.test", site) == "first.test"
