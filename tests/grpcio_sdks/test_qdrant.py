"""qdrant-client over gRPC, against a server that stores point IDs."""

import grpc
import pytest
from qdrant_client import AsyncQdrantClient, QdrantClient, models
from qdrant_client import grpc as api
from qdrant_client.common.client_exceptions import ResourceExhaustedResponse

pytestmark = pytest.mark.filterwarnings("ignore:Api key is used with an insecure connection")

POINTS = [models.PointStruct(id=number, vector=[1.0, number]) for number in (1, 2)]


class Points(api.PointsServicer):
    def __init__(self):
        self.ids = []

    def Upsert(self, request, context):  # noqa: N802
        if dict(context.invocation_metadata())["api-key"] != "test":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "wrong key")
        if request.collection_name == "busy":
            context.set_trailing_metadata([("retry-after", "7")])
            context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "slow down")
        self.ids += [point.id for point in request.points]
        return api.PointsOperationResponse(result=api.UpdateResult(status=api.UpdateStatus.Completed))

    def Query(self, request, context):  # noqa: N802
        return api.QueryResponse(result=[api.ScoredPoint(id=each, score=1) for each in self.ids])


@pytest.fixture
def options(serve):
    """The client's keywords. Its version check would send a request to the REST port."""
    port = int(serve(lambda server: api.add_PointsServicer_to_server(Points(), server)).rpartition(":")[2])
    address = {"host": "127.0.0.1", "port": port, "grpc_port": port, "https": False}
    return {**address, "prefer_grpc": True, "api_key": "test", "check_compatibility": False}


def test_blocking_qdrant_client_upserts_queries_and_gets_errors(options):
    client = QdrantClient(**options)
    assert client.upsert("items", POINTS).status == models.UpdateStatus.COMPLETED
    assert [point.id for point in client.query_points("items", [1.0, 1.0]).points] == [1, 2]
    with pytest.raises(ResourceExhaustedResponse) as limited:
        client.upsert("busy", POINTS)
    assert limited.value.retry_after_s == 7
    with pytest.raises(grpc.RpcError) as caught:
        client.count("items")
    assert caught.value.code() is grpc.StatusCode.UNIMPLEMENTED
    client.close()


@pytest.mark.anyio
async def test_async_qdrant_client_upserts_queries_and_sees_rate_limits(options):
    client = AsyncQdrantClient(**options, grpc_compression=grpc.Compression.Gzip)
    assert (await client.upsert("items", POINTS)).status == models.UpdateStatus.COMPLETED
    assert [point.id for point in (await client.query_points("items", [1.0, 1.0])).points] == [1, 2]
    with pytest.raises(ResourceExhaustedResponse) as limited:
        await client.upsert("busy", POINTS)
    assert limited.value.retry_after_s == 7
    await client.close()
