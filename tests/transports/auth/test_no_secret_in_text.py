"""A marker planted in each kind of secret appears in no repr, error, log line, channelz entry or ``config show``."""

import base64
import logging
import os
import subprocess
import sys
import traceback

import pytest

from orbit_net._orbit_node.etcd.client import EtcdClient
from orbit_net._orbit_node.node.configuration.sections import SecuritySettings
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.channelz import Channelz, ChannelzRegistry
from orbit_net.client import Channel, TlsConfig, TlsMaterial
from orbit_net.errors import OrbitError
from orbit_net.interceptors import BearerAuthentication, BearerToken, CallLogging
from orbit_net.proto.grpc.channelz import v1
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec

MARKER = "MIIplantedSecretMarker" * 3
KEY = f"-----BEGIN PRIVATE KEY-----\n{MARKER}\n-----END PRIVATE KEY-----\n"


def serve(**tls):
    return Server([], tls=TlsConfig(**tls))


MISTAKES = {
    "broken key as str": lambda site: serve(certificate=site.server.chain, private_key=KEY),
    "broken key as bytes": lambda site: serve(certificate=site.server.chain, private_key=KEY.encode()),
    "key without its header": lambda site: serve(certificate=site.server.chain, private_key=MARKER),
    "key as DER": lambda site: serve(certificate=site.server.chain, private_key=b"\x30\x82" + MARKER.encode()),
    "key in base64": lambda site: serve(certificate=site.ca, private_key=base64.b64encode(KEY.encode()).decode()),
    "key in a list": lambda site: serve(certificate=site.ca, private_key=[MARKER]),
    "key as certificate": lambda _: serve(certificate=KEY),
    "key as ca": lambda _: Channel("localhost:1", tls=TlsConfig(ca=KEY)),
    "key from a provider": lambda _: serve(provider=lambda: (KEY, KEY)),
    "key as tls": lambda _: Server([], tls=KEY),
    "key as a path of a node": lambda _: SecuritySettings(private_key=KEY),
    "wrong password": lambda site: serve(certificate=site.server.chain + site.server.key_pem("a"), password=MARKER),
    "dict as tls": lambda _: Channel("localhost:1", tls={"password": MARKER}),
    "str as cluster secret": lambda _: ClusterSecurity(secret=MARKER),
    "token with a newline": lambda _: BearerToken(MARKER + "\n"),
    "token as verifier": lambda _: BearerAuthentication(MARKER),
    "token in metadata": lambda _: encode_metadata({"x-auth-token": MARKER + "\n"}),
    "password in a target": lambda _: Channel(f"user:{MARKER}@localhost"),
}


def assert_hidden(text, *more):
    for secret in (MARKER[:22], base64.b64encode(KEY.encode()).decode()[40:60], *more):
        assert secret not in text


@pytest.mark.parametrize("mistake", MISTAKES)
def test_errors_and_their_tracebacks_contain_no_secret(mistake, site):
    with pytest.raises(OrbitError) as caught:
        MISTAKES[mistake](site)
    assert_hidden(repr(caught.value) + "".join(traceback.format_exception(caught.value)))


def test_reprs_of_credential_holders_contain_no_secret():
    tls = TlsConfig(certificate=KEY.encode(), private_key=KEY, password=MARKER, ca=KEY)
    holders = [
        TlsMaterial(certificate=KEY, private_key=KEY.encode(), password=MARKER),
        ClusterSecurity(tls=tls, secret=ClusterSecret(MARKER)),
        SecuritySettings(certificate="a.crt", password=MARKER, secrets=(MARKER,)),
        BearerToken(MARKER),
        EtcdClient(["localhost:1"], user="root", password=MARKER),
        Channel("localhost:1", proxy=f"http://user:{MARKER}@localhost:2"),
    ]
    assert_hidden(repr(holders))


@pytest.mark.parametrize("text", [KEY, KEY[:-30], f"Bearer 1|{MARKER}", f"bearer perm:a!{MARKER}"])
def test_log_filter_redacts_private_keys_and_bearer_tokens(text, caplog):
    logging.getLogger("orbit_net.server").error("failed: %r", text, exc_info=ValueError(text))
    assert "failed: " in caplog.text
    assert_hidden(caplog.text)


@pytest.mark.anyio
async def test_debug_logs_and_channelz_of_a_tls_call_contain_no_secret(site, caplog):
    caplog.set_level(logging.DEBUG)
    keys = [site.server.key_pem(MARKER), site.server.key_pem(MARKER), site.server.key_pem()]
    results = iter(TlsMaterial(certificate=site.server.chain + key, password=MARKER) for key in keys)

    async def verify(_):
        return "ada"

    tls = TlsConfig(provider=lambda: next(results), poll_interval=0)
    guards, senders = [CallLogging(), BearerAuthentication(verify)], [CallLogging(), BearerToken(MARKER)]
    registry = ChannelzRegistry()
    channelz = Channelz(registry)
    async with registry.add(Server([Echo()], codec=RawCodec(), tls=tls, interceptors=guards)) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with registry.add(
            Channel(target, codec=RawCodec(), tls=site.for_client(), interceptors=senders)
        ) as channel:
            assert await EchoStub(channel).unary(b"x") == b"x"
            servers = await channelz.get_servers(v1.GetServersRequest())
            request = v1.GetServerSocketsRequest(server_id=servers.server[0].ref.server_id)
            [reference] = (await channelz.get_server_sockets(request)).socket_ref
            socket = await channelz.get_socket(v1.GetSocketRequest(socket_id=reference.socket_id))
            channels = await channelz.get_top_channels(v1.GetTopChannelsRequest())
            shown = repr([server, server.tls, channel, channel.tls, servers, socket, channels])
    assert "reloaded TLS certificates" in caplog.text
    assert_hidden(shown + caplog.text, *(key.splitlines()[1].decode() for key in keys))


@pytest.mark.release
@pytest.mark.once
@pytest.mark.parametrize("key", ["SECURITY_SECRETS", "SECURITY_PASSWORD", "SECURITY_PRIVATE_KEY"])
def test_config_show_masks_valid_and_invalid_secrets(key, tmp_path):
    environment = {**os.environ, "ORBIT_NET_NODE_NAME": "n1", f"ORBIT_NET_{key}": KEY if "KEY" in key else MARKER}
    command = [sys.executable, "-m", "orbit_net.cli", "config", "show"]
    done = subprocess.run(
        command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert "***" in done.stdout + done.stderr
    assert_hidden(done.stdout + done.stderr)
