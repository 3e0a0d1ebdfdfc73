"""Valid and invalid test certificates for CAs, servers and clients."""

import datetime
import os
import secrets
from pathlib import Path

from orbit_net.net import TlsConfig
from support import x509

NOW = datetime.datetime.now(datetime.UTC)
DAY = datetime.timedelta(days=1)
HOSTS = ("localhost", "127.0.0.1", "::1")


class Pair:
    """A certificate with its key; ``serial`` is the number of the certificate."""

    def __init__(self, key, **fields):
        self._key = key
        self.serial = 1 + secrets.randbits(158)
        self.der = x509.certificate(serial=self.serial, key=key, **fields)
        self.chain = x509.pem("CERTIFICATE", self.der)

    def key_pem(self, password=None):
        """Return the key as PEM, encrypted if there is a password."""
        return self._key.pem(password)

    def write(self, directory, name="node", *, password=None):
        """Write ``name.crt`` and ``name.key`` and return their paths as arguments of a TlsConfig."""
        certificate, key = Path(directory, f"{name}.crt"), Path(directory, f"{name}.key")
        certificate.write_bytes(self.chain)
        key.touch(0o600)
        key.write_bytes(self.key_pem(password))
        return {"certificate": certificate, "private_key": key}


class Authority:
    """Signs certificates; ``pem`` is its own."""

    def __init__(self, name="test authority"):
        key = x509.Key()
        self._issuer = {"issuer": name, "issuer_key": key}
        self.pem = Pair(key, subject=name, start=NOW - 10 * DAY, end=NOW + 10 * DAY, **self._issuer).chain

    def issue(self, common_name="node-1", *, hosts=HOSTS, start=NOW - DAY, end=NOW + DAY, **options):
        """Issue a certificate for client and server use. If ``hosts`` is None, it has no alternative names."""
        return Pair(x509.Key(), subject=common_name, start=start, end=end, hosts=hosts, **self._issuer, **options)

    def revoke(self, *pairs, **options):
        """Return a revocation list of these pairs, as PEM."""
        serials = [pair.serial for pair in pairs]
        return x509.pem(
            "X509 CRL", x509.revocation_list(serials=serials, start=NOW - DAY, end=NOW + DAY, **self._issuer, **options)
        )

    def expired(self, common_name="node-1", **options):
        return self.issue(common_name, start=NOW - 3 * DAY, end=NOW - 2 * DAY, **options)


class Site:
    """A CA with server and client certificates in a directory, and a second, untrusted CA."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.authority, self.stranger = Authority(), Authority("another authority")
        self.server, self.client = self.authority.issue("server-1"), self.authority.issue("client-1")
        self.ca = self.directory / "ca.crt"
        self.ca.write_bytes(self.authority.pem)
        self._server_files = self.server.write(self.directory, "server")
        self._client_files = self.client.write(self.directory, "client")

    def for_server(self, pair=None, **options):
        """Return a TlsConfig of a server; ``pair`` replaces its own certificate."""
        return TlsConfig(**{**self._files(pair, self._server_files), **options})

    def for_mtls(self, pair=None, **options):
        """Return a TlsConfig of a server that requires client certificates."""
        return self.for_server(pair, **{"ca": self.ca, "client_verification": "required", **options})

    def for_client(self, pair=None, **options):
        """Return a TlsConfig of a channel; ``pair`` is the certificate that it presents."""
        return TlsConfig(**{"ca": self.ca, **self._files(pair, {}), **options})

    def with_certificate(self, **options):
        """Return a TlsConfig of a channel that presents a good certificate."""
        return TlsConfig(**{"ca": self.ca, **self._client_files, **options})

    def _files(self, pair, default):
        return default if pair is None else pair.write(self.directory, f"{pair.serial:x}")


class NodeFiles:
    """One endpoint's replaceable mutual TLS files: certificate, key and trusted CAs."""

    POLL = 0.02

    def __init__(self, directory, name, authority, *, hosts=HOSTS):
        self.hosts = hosts
        self.directory = Path(directory, name)
        self.directory.mkdir()
        self.authority = authority
        self.serial = 0
        self.ca = self.directory / "ca.crt"
        self.trust(authority)
        self.renew()

    def trust(self, *authorities):
        """Replace the CA file."""
        new = self.directory / "ca.new"
        new.write_bytes(b"".join(authority.pem for authority in authorities))
        os.replace(new, self.ca)

    def renew(self):
        """Overwrite the certificate and the key non-atomically."""
        pair = self.authority.issue(hosts=self.hosts)
        pair.write(self.directory)
        self.serial = pair.serial

    def config(self):
        """Return the config of either side."""
        return TlsConfig(
            certificate=self.directory / "node.crt",
            private_key=self.directory / "node.key",
            ca=self.ca,
            client_verification="required",
            poll_interval=self.POLL,
        )
