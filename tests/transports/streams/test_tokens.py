"""Each invocation of a shared client runs under its caller's credential, and only while that is valid."""

import json
from contextlib import asynccontextmanager
from contextvars import ContextVar

import anyio
import pytest

from orbit_net import sync
from orbit_net._transports.streams import grant, link_streams
from orbit_net.actors import LinkSettings, OrbitConnectionService, connect, current_message
from orbit_net.client import CallCredentials
from orbit_net.errors import ConnectionLost, InvocationFailed, OrbitTimeout, RpcError
from orbit_net.interceptors import BearerAuthentication, BearerToken, current_identity
from orbit_net.model import NodeId
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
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


async def test_interceptor_cannot_send_the_token_of_the_user_who_opened_the_client():
    async def add_token(call, proceed):
        call.metadata["authorization"] = f"Bearer token-of-{user.get()}"
        await proceed(call)

    async with serving() as site:
        user.set("ann")
        async with connect(site.address, interceptors=[add_token], settings=LinkSettings(timeout=0.5)) as client:
            with pytest.raises(OrbitTimeout, match=r"LookupError.*BearerToken\(function\)"):
                await invoke_as("bob", client)
    assert site.verified == []


async def test_interceptor_may_send_a_fixed_token():
    async def add_token(call, proceed):
        call.metadata["authorization"] = "Bearer token-of-ann"
        await proceed(call)

    async with serving() as site, connect(site.address, interceptors=[add_token], settings=SETTINGS) as client:
        assert await invoke_as("bob", client) == "ann"


async def test_client_connects_before_its_first_call_with_the_token_of_its_opener():
    async with serving() as site:
        user.set("ann")
        async with connect(site.address, **credentials()) as client:
            await until(lambda: site.verified == ["token-of-ann"])
            assert await invoke_as("bob", client) == "bob"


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
    monkeypatch.setattr(grant, "VALID_FOR", 0.0)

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


tenant = ContextVar("tenant", default=None)


class Office:
    """A server whose own interceptor admits a user, and sets a tenant. A token is ``token-of-NAME[.RENEWAL]``."""

    def __init__(self, name="a", *, has_bearer_authentication=True):
        self.interceptors = [BearerAuthentication(self.verify)] * has_bearer_authentication + [self.admit]
        self.service = OrbitConnectionService(NodeId(name), self.invoke)
        self.streams, self.seen, self.ran = {}, [], []
        self.may_finish, self.may_read = anyio.Event(), anyio.Event()

    async def verify(self, token):
        return token.removeprefix("token-of-")

    async def admit(self, call, proceed):
        header = call.metadata.get("authorization")
        name = current_identity() if header is None else header.removeprefix("Bearer token-of-")
        if name == "mallory":
            call.abort(Status.PERMISSION_DENIED, "no tenant")
        if name == "slow":
            await self.may_read.wait()
        if name != "guest":
            tenant.set(name.partition(".")[0])

        async def inspect(message):
            self.seen.append((name, bytes(message)))
            if b"delayed" in bytes(message):
                await self.may_read.wait()
            if b"forbidden" in bytes(message):
                call.abort(Status.PERMISSION_DENIED, "forbidden")
            return message

        call.on_receive(inspect)
        self.streams[call] = name
        try:
            await proceed(call)
        finally:
            del self.streams[call]

    async def invoke(self, request):
        assert current_call() in self.streams
        self.ran.append(request.method)
        if request.method == "wait":
            await self.may_finish.wait()
        return json.dumps(tenant.get())

    @asynccontextmanager
    async def serving(self, **settings):
        server = self.server = Server(
            [self.service], interceptors=self.interceptors, settings=ServerSettings(**settings)
        )
        async with server:
            [self.address] = await server.listen("127.0.0.1:0")
            yield self


async def metadata_of_user(context):
    return {"authorization": f"Bearer {await token_of_user()}"}


def blocking_metadata_of_user(context):
    return {"authorization": f"Bearer token-of-{user.get()}"}


async def expect_tenant(name, client, method="who", key="shared"):
    user.set(name)
    assert await client.ref("Account", key).invoke(method) == name.partition(".")[0]


@pytest.mark.parametrize("has_bearer_authentication", [True, False])
@pytest.mark.parametrize(
    "interceptor",
    [
        BearerToken(token_of_user, allow_plaintext=True),
        CallCredentials(metadata_of_user, allow_plaintext=True),
        CallCredentials(blocking_metadata_of_user, allow_plaintext=True),
    ],
    ids=["token", "credentials", "blocking credentials"],
)
async def test_interceptors_admit_each_user_and_set_only_that_users_variables(interceptor, has_bearer_authentication):
    user.set("ada")
    async with (
        Office(has_bearer_authentication=has_bearer_authentication).serving() as office,
        connect(office.address, interceptors=[interceptor], settings=SETTINGS) as client,
    ):
        tenants = [await invoke_as(name, client, f"as_{name}") for name in ("ada", "bob", "guest", "ada")]
        with pytest.raises(InvocationFailed, match="not run: PERMISSION_DENIED: no tenant"):
            await invoke_as("mallory", client)
        await expect_tenant("bob", client)
    assert tenants == ["ada", "bob", None, "ada"]
    assert office.ran == ["as_ada", "as_bob", "as_guest", "as_ada", "who"]
    assert {name for name, message in office.seen if b"as_bob" in message} == {"bob"}
    assert not any(b"token-of" in message for _, message in office.seen)


async def test_call_credentials_are_those_for_the_node_that_gets_the_invocation():
    received = set()

    async def sign(context):
        return {"authorization": f"Bearer {await token_of_user()}", "audience": context.service_url}

    offices = Office("a"), Office("b")
    for office in offices:

        async def check(call, proceed, office=office):
            received.add((office.address, call.metadata["audience"]))
            await proceed(call)

        office.interceptors.append(check)
    user.set("ada")
    interceptors = [CallCredentials(sign, allow_plaintext=True)]
    async with offices[0].serving() as a, offices[1].serving() as b:
        async with connect([a.address, b.address], interceptors=interceptors, settings=SETTINGS) as client:
            await until(lambda: a.streams and b.streams)
            for key in range(8):
                await expect_tenant("bob", client, key=key)
    assert received == {(one.address, f"https://{one.address}/orbit.shared.ConnectionService") for one in offices}


@asynccontextmanager
async def office_and_client(**settings):
    user.set("ada")
    async with Office().serving(**settings) as office, connect(office.address, **credentials()) as client:
        await expect_tenant("ada", client, "warm")
        office.ran.clear()
        async with anyio.create_task_group() as tasks:
            yield office, client, tasks


async def test_renewed_token_has_the_variables_and_waits_for_no_running_invocation():
    async with office_and_client() as (office, client, tasks):
        tasks.start_soon(expect_tenant, "ada", client, "wait")
        await until(lambda: office.ran)
        await expect_tenant("ada.2", client)
        office.may_finish.set()


@pytest.mark.parametrize("first", ["ada", "slow"], ids=["unread", "unopened"])
async def test_invocation_waits_for_an_earlier_one_of_its_actor_and_other_actors_do_not(first):
    async with office_and_client() as (office, client, tasks):
        await expect_tenant("bob", client, "warm")
        for name, method in [(first, "delayed"), ("bob", "second")]:
            tasks.start_soon(expect_tenant, name, client, method)
            await anyio.wait_all_tasks_blocked()
        await expect_tenant("bob", client, "other", key="other")
        office.may_read.set()
    assert office.ran == ["warm", "other", "delayed", "second"]


async def test_invocation_waits_for_the_response_if_its_stream_has_reached_another_node():
    async with office_and_client() as (office, client, tasks):
        tasks.start_soon(expect_tenant, "ada", client, "wait")
        await until(lambda: office.ran)
        office.service._node_id = NodeId("b")  # as if a balancer had chosen another server
        tasks.start_soon(expect_tenant, "bob", client, "second")
        await anyio.wait_all_tasks_blocked()
        for name in ("bob", "ada", "bob"):
            await expect_tenant(name, client, key="other")
        assert "second" not in office.ran
        office.may_finish.set()
    assert office.ran[-1] == "second"


async def test_end_of_one_users_stream_fails_no_other_users_invocation():
    async with office_and_client() as (office, client, tasks):
        tasks.start_soon(expect_tenant, "bob", client, "wait", "bob")
        await until(lambda: office.ran)
        with pytest.raises(ConnectionLost, match="forbidden"):
            await invoke_as("ada", client, "forbidden")
        await expect_tenant("ada", client)
        office.may_finish.set()
    assert office.ran == ["wait", "who"]


async def test_drain_lets_the_invocation_of_each_user_finish():
    async with office_and_client() as (office, client, tasks):
        for name in ("bob", "eve"):
            tasks.start_soon(expect_tenant, name, client, "wait", name)
        await until(lambda: len(office.ran) == 2)
        tasks.start_soon(office.server.drain)
        await until(lambda: "ada" not in office.streams.values())
        office.may_finish.set()
    assert office.ran == ["wait", "wait"]


async def test_cancellation_reaches_the_stream_of_its_user():
    async with office_and_client() as (office, client, _):
        async with anyio.create_task_group() as cancelled:
            cancelled.start_soon(expect_tenant, "bob", client, "wait")
            await until(lambda: office.ran)
            await expect_tenant("eve", client, key="eve")
            cancelled.cancel_scope.cancel()
        await until(lambda: any(MessageProto.parse(message).withdrawn for _, message in office.seen))
        assert [name for name, message in office.seen if MessageProto.parse(message).withdrawn] == ["bob"]


@pytest.mark.slow
@pytest.mark.parametrize("key", [None, "shared"])
async def test_more_users_than_the_server_allows_streams_are_served(key, monkeypatch):
    monkeypatch.setattr(link_streams, "MAX_STREAMS", 3)
    async with office_and_client(max_concurrent_streams=6) as (office, client, _):
        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(expect_tenant, f"user{number}", client, "who", key or number)
        await until(lambda: len(office.streams) <= 3)
    assert len(office.ran) == 20


async def test_stream_of_a_replaced_token_is_closed(monkeypatch):
    monkeypatch.setattr(link_streams, "IDLE_TIMEOUT", 0.0)
    async with office_and_client() as (office, client, _):
        await expect_tenant("ada.2", client)
        await until(lambda: list(office.streams.values()) == ["ada.2"])
        await expect_tenant("ada", client)
