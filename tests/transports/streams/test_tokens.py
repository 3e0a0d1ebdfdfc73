"""Each invocation on a shared stream runs under its caller's bearer token, and only while that is valid."""

import json
from contextlib import asynccontextmanager
from contextvars import ContextVar

import anyio
import pytest

from orbit_net import sync
from orbit_net._transports.streams import grants
from orbit_net.actors import LinkSettings, connect, current_message
from orbit_net.errors import InvocationFailed, OrbitTimeout, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.etcd_server import free_ports
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

SECRET = "a secret only for this test"
SETTINGS = LinkSettings(timeout=HANG)
user, verified_user = ContextVar("user"), ContextVar("verified_user")


@pytest.fixture(autouse=True)
async def without_user():
    token = user.set(None)
    yield
    user.reset(token)


async def token_of_user():
    return "token-of-" + user.get()


def credentials(provider=token_of_user):
    return {"interceptors": [BearerToken(provider, allow_plaintext=True)], "settings": SETTINGS}


class Site:
    def __init__(self):
        self.users = {"token-of-ann": "ann", "token-of-bob": "bob"}
        self.verified, self.authorized, self.ran, self.messages = [], [], [], []
        self.may_finish = anyio.Event()

    async def verify(self, token):
        self.verified.append(token)
        verified_user.set(self.users.get(token))
        return self.users.get(token)

    def authorize(self, invocation):
        self.authorized.append((current_identity(), invocation.method))

    async def invoke(self, request):
        self.ran.append(request.method)
        self.messages.append(bytes(current_message()))
        if request.method == "wait":
            await self.may_finish.wait()
        assert verified_user.get() == current_identity()
        return json.dumps(current_identity())


@asynccontextmanager
async def serving():
    site = Site()
    site.address = f"127.0.0.1:{free_ports(1)[0]}"
    security = ClusterSecurity(secret=ClusterSecret(SECRET), authorize=site.authorize)
    guard = BearerAuthentication(site.verify)
    async with EmbeddedNode("a", {"a": site.address}, invoke=site.invoke, security=security, authenticate=guard):
        yield site


async def invoke_as(name, client, method="who"):
    user.set(name)
    return await client.ref("Account", "shared").invoke(method)


async def test_users_of_a_client_that_was_opened_without_a_user_keep_their_identities():
    names = ["ann", "bob", "ann", "bob"]
    async with serving() as site, connect(site.address, **credentials()) as client:
        assert [await invoke_as(name, client) for name in names] == names
    assert site.authorized == [(name, "who") for name in names]
    assert site.verified == ["token-of-ann", "token-of-bob"]
    assert not any(b"token-of" in message for message in site.messages)


async def test_blocking_client_sends_the_token_of_each_caller():
    def work(address):
        with sync.connect(address, **credentials()) as client:
            for name in ("ann", "bob"):
                user.set(name)
                assert client.ref("Account", "shared").invoke("who") == name

    async with serving() as site:
        await anyio.to_thread.run_sync(work, site.address)


class Mirror:
    def __init__(self, reference):
        pass

    async def who(self):
        return current_identity()


async def test_actor_sees_the_user_of_each_invocation():
    config = NodeConfig.load(node={"name": "a", "listen": "127.0.0.1:0"}, security={"secrets": [SECRET]})
    node = OrbitNode(config, authenticate=BearerAuthentication(Site().verify))
    node.register(Mirror, name="Account")
    user.set("ann")
    async with node, connect(node.address, **credentials()) as client:
        assert [await invoke_as(name, client) for name in ("bob", "ann", "bob")] == ["bob", "ann", "bob"]


async def test_withdrawn_token_fails_only_its_new_invocations(monkeypatch):
    monkeypatch.setattr(grants, "VALID_FOR", 0.0)

    async def wait():
        assert await invoke_as("ann", client, "wait") == "ann"

    user.set("ann")
    async with serving() as site, connect(site.address, **credentials()) as client, anyio.create_task_group() as tasks:
        tasks.start_soon(wait)
        await until(lambda: site.ran)
        del site.users["token-of-ann"]
        for name in ("ann", "eve"):
            with pytest.raises(InvocationFailed, match="not run: UNAUTHENTICATED"):
                await invoke_as(name, client)
        assert await invoke_as("bob", client) == "bob"
        site.may_finish.set()
    assert site.ran == ["wait", "who"]


async def test_caller_with_a_bad_token_keeps_no_other_from_connecting():
    async def expired():
        with pytest.raises(InvocationFailed, match="UNAUTHENTICATED"):
            await invoke_as("eve", client)

    async with serving() as site, connect(site.address, **credentials()) as client, anyio.create_task_group() as tasks:
        tasks.start_soon(expired)
        await until(lambda: site.verified)
        user.set("bob")
        assert await client.ref("Account", "bob").invoke("who") == "bob"


async def test_slow_provider_keeps_the_order_of_invocations():
    asked, may_return = [], anyio.Event()

    async def provider():
        asked.append(user.get())
        if user.get() == "ann":
            await may_return.wait()
        return await token_of_user()

    user.set("bob")
    async with serving() as site, connect(site.address, **credentials(provider)) as client:
        await invoke_as("bob", client, "warm")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(invoke_as, "ann", client, "first")
            await until(lambda: asked[-1] == "ann")
            tasks.start_soon(invoke_as, "bob", client, "second")
            await until(lambda: asked[-1] == "bob")
            may_return.set()
    assert site.authorized == [("bob", "warm"), ("ann", "first"), ("bob", "second")]


async def test_provider_that_fails_or_hangs_fails_only_its_invocation():
    async def provider():
        if user.get() == "stuck":
            await anyio.sleep_forever()
        return {"ann": "token-of-ann"}[user.get()]

    user.set("ann")
    async with serving() as site, connect(site.address, **credentials(provider)) as client:
        with pytest.raises(RpcError, match="provider failed: KeyError"):
            await invoke_as("nobody", client)
        user.set("stuck")
        with pytest.raises(OrbitTimeout, match="was not executed"):
            await client.ref("Account", "shared", timeout=0.01).invoke("who")
        assert await invoke_as("ann", client) == "ann"
    assert site.ran == ["who"]
