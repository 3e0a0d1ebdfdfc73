"""grpc-interceptor, through its own test service. Its distributions do not contain its test suite."""

from inspect import isawaitable

import grpc
import pytest
from grpc_interceptor import (
    AsyncExceptionToStatusInterceptor,
    ClientCallDetails,
    ClientInterceptor,
    ExceptionToStatusInterceptor,
)
from grpc_interceptor.exceptions import NotFound
from grpc_interceptor.testing import DummyRequest, dummy_client, raises

METHODS = ["Execute", "ExecuteClientStream", "ExecuteServerStream", "ExecuteClientServerStream"]
CASES = {
    "missing": raises(NotFound("gone")),
    "bug": raises(ValueError("bug")),
    "metadata": lambda _, context: dict(context.invocation_metadata())["added"],
}


def start(client, method, text):
    request = DummyRequest(input=text)
    return getattr(client, method)(iter([request]) if "Client" in method else request, timeout=20)


def output(client, method, text):
    result = start(client, method, text)
    return "".join(each.output for each in result) if "Server" in method else result.output


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("server", ["threads", "aio", "aio with read and write"])
def test_grpc_interceptor_library_maps_exceptions_to_statuses(server, method):
    aio = server != "threads"
    kind = AsyncExceptionToStatusInterceptor if aio else ExceptionToStatusInterceptor
    interceptors = [kind(status_on_unknown_exception=grpc.StatusCode.INTERNAL)]
    with dummy_client(CASES, interceptors, aio_server=aio, aio_read_write="write" in server) as client:
        assert output(client, method, "hello") == "hello"
        for text, code in {"missing": "NOT_FOUND", "bug": "INTERNAL"}.items():
            with pytest.raises(grpc.RpcError) as caught:
                output(client, method, text)
            assert caught.value.code().name == code


@pytest.mark.parametrize("method", METHODS)
def test_client_interceptor_adds_metadata(method):
    class Adding(ClientInterceptor):
        def intercept(self, method, request, details):
            return method(request, ClientCallDetails(details.method, details.timeout, [("added", "yes")], *[None] * 3))

    with dummy_client(CASES, client_interceptors=[Adding()]) as client:
        assert output(client, method, "metadata") == "yes"


@pytest.mark.anyio
@pytest.mark.parametrize("method", METHODS)
async def test_grpc_interceptor_library_aio_test_client_works_when_closed_from_the_server_thread(method):
    with dummy_client(CASES, [AsyncExceptionToStatusInterceptor()], aio_server=True, aio_client=True) as client:
        call = start(client, method, "hello")
        responses = [await call] if isawaitable(call) else [each async for each in call]
    assert "".join(each.output for each in responses) == "hello"
