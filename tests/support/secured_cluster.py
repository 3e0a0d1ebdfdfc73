"""A cluster of processes with mutual TLS, tokens, protected keys and no trust in loopback."""

import re

from administration.cluster import Cluster

from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net.client import Channel, TlsConfig
from orbit_net.interceptors import BearerToken
from support.certificates import Authority

TOKEN = "token-of-the-test"
_SETTINGS = """\
protected = true
{extra}
[security]
certificate = "{name}.crt"
private_key = "{name}.key"
ca = "ca.crt"
client_verification = "required"
trust_loopback = false
"""
_APPLICATION = """\
{imports}
from orbit_net.interceptors import BearerAuthentication
from orbit_net.node import OrbitNode


async def verify(token):
    return "client" if token == {token!r} else None


def new_node(config):
    node = OrbitNode(config, authenticate=BearerAuthentication(verify))
    return {result}
"""


class SecuredCluster(Cluster):
    """Clients have a token and a certificate without a node's name. Operators have a node's certificate, and no token.

    With ``participants``, the nodes run the usual application, which uses two-phase commit.
    """

    def __init__(self, folder, *, participants=True):
        super().__init__(folder, application="secured:new_node")
        imports = "from app import equip" if participants else ""
        source = _APPLICATION.format(imports=imports, token=TOKEN, result="equip(node)" if participants else "node")
        (folder / "secured.py").write_text(source, "utf-8")
        self._authority = Authority()
        self._ca = folder / "ca.crt"
        self._ca.write_bytes(self._authority.pem)
        self._names = {}
        """The node that has a certificate for each address."""
        files = self._authority.issue("client", hosts=["client.example"]).write(folder, "client")
        self._tls = {"client": TlsConfig(ca=self._ca, **files)}
        self.client_options = ConnectionOptions(
            cacert=self._ca,
            cert=files["certificate"],
            key=files["private_key"],
            header=[f"authorization: Bearer {TOKEN}"],
        )

    def configure(self, names, peers, *, joins=False, extra=""):
        for name in names:
            address = self.address(name)
            if address not in self._names:
                self._names[address] = name
                pair = self._authority.issue(name, hosts=[name, address.partition(":")[0]])
                self._tls[name] = TlsConfig(ca=self._ca, **pair.write(self.folder, name))
            super().configure(name, peers, joins=joins, extra=_SETTINGS.format(name=name, extra=extra))

    def client_channel(self, name):
        return Channel(self.address(name), tls=self._tls["client"], interceptors=[BearerToken(TOKEN)])

    def operator_channel(self, name, *, sender=None):
        """Return a channel with the certificate of the node ``sender``, or else of the node that it calls."""
        return Channel(self.address(name), tls=self._tls[sender or name])

    async def run(self, command):
        """Run a command with the certificate of the node that it calls, in place of ``--plaintext``."""

        def secured(found):
            name = self._names[found[1]]
            return f"--cacert ca.crt --cert {name}.crt --key {name}.key {found[1]}"

        return await super().run(re.sub(r"--plaintext (\S+)", secured, command))
