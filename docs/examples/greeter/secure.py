"""TLS and bearer tokens, with a temporary certificate from openssl."""

import subprocess
import tempfile

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.net import TlsConfig
from orbit_net.server import Server

USERS = {"6f1c": "Ada"}
"""Users by token. A real server would query an identity provider."""


class Greeter(GreeterBase):
    """Greets the authenticated user."""

    async def say(self, request: Hello) -> Reply:
        """Greet the caller, whatever name the request has."""
        return Reply(text=f"Hello, {current_identity()}")


async def verify(token: str) -> str | None:
    """Return the user of a token, or None."""
    return USERS.get(token)


def make_certificate(folder: str) -> tuple[str, str]:
    """Create a self-signed certificate, and return its file and key file."""
    certificate, key = f"{folder}/server.crt", f"{folder}/server.key"
    kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    name = ["-subj", "/CN=greeter", "-addext", "subjectAltName=IP:127.0.0.1"]
    command = ["openssl", "req", "-x509", *kind, *name, "-days", "1", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True)
    return certificate, key


async def main() -> None:
    """Serve over TLS, and call with a token and without."""
    with tempfile.TemporaryDirectory() as folder:
        certificate, key = make_certificate(folder)
        tls = TlsConfig(certificate=certificate, private_key=key)
        async with Server([Greeter()], tls=tls, interceptors=[BearerAuthentication(verify)]) as server:
            [target] = await server.listen("127.0.0.1:0")
            for interceptors in ([BearerToken("6f1c")], []):
                async with Channel(target, tls=TlsConfig(ca=certificate), interceptors=interceptors) as channel:
                    try:
                        print((await GreeterStub(channel).say(Hello(), timeout=5)).text)
                    except RpcError as error:
                        print(error.status.name)


anyio.run(main)
