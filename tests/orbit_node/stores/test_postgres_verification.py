"""Certificates are verified by libpq's rules, whatever the defaults of this Python are."""

import shutil
import ssl
import subprocess
from contextlib import suppress

import pytest

from orbit_net._transports.common.postgres.sockets import tls_context

pytestmark = [
    pytest.mark.slow,
    pytest.mark.once,
    pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl"),
]


@pytest.fixture
def handshake(tmp_path, monkeypatch):
    """Connect in memory, with the defaults of Python 3.13, to a server whose CA has no keyUsage extension."""
    create = ssl.create_default_context

    def strict(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2"
    signed = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:db"
    for name, more in (("ca", ""), ("other", ""), ("db", signed)):
        command = f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt {more}"
        subprocess.run(command.split(), cwd=tmp_path, capture_output=True, check=True)
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(tmp_path / "db.crt", tmp_path / "db.key")

    def handshake(ca, host):
        context = tls_context({"sslmode": "verify-full", "sslrootcert": str(tmp_path / ca)})
        up = ssl.MemoryBIO()
        down = ssl.MemoryBIO()
        client = context.wrap_bio(down, up, server_hostname=host)
        server = serving.wrap_bio(up, down, server_side=True)
        for side in (client, server, client, server):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        return client.getpeercert()

    return handshake


def test_ca_without_key_usage_is_accepted(handshake):
    assert handshake("ca.crt", "db")


@pytest.mark.parametrize(("ca", "host"), [("other.crt", "db"), ("ca.crt", "other")])
def test_wrong_ca_or_host_is_rejected(handshake, ca, host):
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(ca, host)
