"""grpcio-health-checking, grpcio-reflection and grpcio-status."""

import grpc
import pytest
from google.protobuf import any_pb2, descriptor_pool
from google.rpc import code_pb2, error_details_pb2, status_pb2
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2, reflection_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status

SERVING, NOT_SERVING = health_pb2.HealthCheckResponse.SERVING, health_pb2.HealthCheckResponse.NOT_SERVING
SHOP = health_pb2.HealthCheckRequest(service="shop")
DETAIL = any_pb2.Any()
DETAIL.Pack(error_details_pb2.ErrorInfo(reason="SOLD_OUT"))
STATUS = status_pb2.Status(code=code_pb2.FAILED_PRECONDITION, message="sold out", details=[DETAIL])


@pytest.fixture
async def aio_server():
    """A server that is not started, and a channel to it."""
    server = grpc.aio.server()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}") as channel:
        yield server, channel
    await server.stop(0)


@pytest.mark.parametrize("non_blocking", [True, False])
def test_health_is_checked_and_watched(serve, non_blocking):
    servicer = health.HealthServicer(experimental_non_blocking=non_blocking)
    servicer.set("shop", SERVING)
    with grpc.insecure_channel(serve(lambda s: health_pb2_grpc.add_HealthServicer_to_server(servicer, s))) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        assert stub.Check(SHOP).status == SERVING
        with pytest.raises(grpc.RpcError) as caught:
            stub.Check(health_pb2.HealthCheckRequest(service="other"))
        assert caught.value.code() is grpc.StatusCode.NOT_FOUND
        watch = stub.Watch(SHOP)
        assert next(watch).status == SERVING
        servicer.enter_graceful_shutdown()
        assert next(watch).status == NOT_SERVING
        assert watch.cancel()


@pytest.mark.anyio
async def test_async_health_is_checked_and_watched(aio_server):
    (server, channel), servicer = aio_server, health.aio.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(servicer, server)
    await server.start()
    await servicer.set("shop", SERVING)
    stub = health_pb2_grpc.HealthStub(channel)
    assert (await stub.Check(SHOP)).status == SERVING
    watch = stub.Watch(SHOP)
    assert (await watch.read()).status == SERVING
    await servicer.set("shop", NOT_SERVING)
    assert (await watch.read()).status == NOT_SERVING
    assert watch.cancel()


def test_reflection_describes_a_service(serve):
    names = ["grpc.health.v1.Health", reflection.SERVICE_NAME]
    with grpc.insecure_channel(serve(lambda server: reflection.enable_server_reflection(names, server))) as channel:
        database = ProtoReflectionDescriptorDatabase(channel)
        assert list(database.get_services()) == names
        service = descriptor_pool.DescriptorPool(database).FindServiceByName(names[0])
        assert {"Check", "Watch"} <= set(service.methods_by_name)


@pytest.mark.anyio
async def test_async_reflection_lists_services(aio_server):
    server, channel = aio_server
    reflection.enable_server_reflection(["shop"], server)
    await server.start()
    request = reflection_pb2.ServerReflectionRequest(list_services="")
    [response] = [
        each async for each in reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo([request])
    ]
    assert [service.name for service in response.list_services_response.service] == ["shop"]


def failing(handler):
    return [grpc.method_handlers_generic_handler("Shop", {"Buy": grpc.unary_unary_rpc_method_handler(handler)})]


def test_rich_status_reaches_the_client(serve):
    handlers = failing(lambda request, context: context.abort_with_status(rpc_status.to_status(STATUS)))
    with grpc.insecure_channel(serve(lambda server: server.add_generic_rpc_handlers(handlers))) as channel:
        with pytest.raises(grpc.RpcError) as caught:
            channel.unary_unary("/Shop/Buy")(b"")
    assert rpc_status.from_call(caught.value) == STATUS


@pytest.mark.anyio
async def test_async_rich_status_reaches_the_client(aio_server):
    async def buy(request, context):
        await context.abort_with_status(rpc_status.to_status(STATUS))

    server, channel = aio_server
    server.add_generic_rpc_handlers(failing(buy))
    await server.start()
    call = channel.unary_unary("/Shop/Buy")(b"")
    with pytest.raises(grpc.aio.AioRpcError):
        await call
    assert await rpc_status.aio.from_call(call) == STATUS
