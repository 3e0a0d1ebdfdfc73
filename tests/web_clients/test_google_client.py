"""Google's clients for Secret Manager and Firestore, with ``transport="rest"``."""

from functools import partial
from pathlib import Path

import pytest
from google.protobuf import descriptor_pb2, json_format, message_factory
from grpclib.const import Cardinality, Handler

from orbit_net.proto.google.rpc import ErrorInfo
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.web_clients import TOOLS, run, run_against

pytestmark = [pytest.mark.slow, pytest.mark.anyio]

CLIENT = (TOOLS / "bin" / "python", Path(__file__).with_name("google_client.py"))


class Recorder:
    def __init__(self, files):
        self.requests, self.files, self.classes = [], files, message_factory.GetMessages(files)

    async def handle(self, method, stream):
        self.requests.append([method.name, json_format.MessageToDict(await stream.recv_message())])
        if code := stream.metadata.get("fail"):
            current_call().abort(Status[code], "geht nicht, ä", [ErrorInfo(reason="TEST")])
        # The clients reject an unknown field in a list of locations or operations.
        name = None if method.name.endswith(("ListLocations", "ListOperations")) else method.name
        for _ in range(1 + method.server_streaming):
            await stream.send_message(self.classes["Reply"](name=name))

    def __mapping__(self):
        return {
            f"/All/{each.name}": Handler(
                partial(self.handle, each),
                Cardinality((False, each.server_streaming)),
                self.classes[each.input_type[1:]],
                self.classes["Reply"],
            )
            for each in self.files[-1].service[0].method
        }


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    path = tmp_path_factory.mktemp("google") / "all.binpb"
    run(*CLIENT, "describe", path)
    return list(descriptor_pb2.FileDescriptorSet.FromString(path.read_bytes()).file)


async def test_every_binding_delivers_the_request_to_its_method(files):
    recorder = Recorder(files)
    assert await run_against(Server([recorder], web=True), *CLIENT, "call") == recorder.requests
    reached = {name for name, _ in recorder.requests}
    assert reached == {each.name for each in files[-1].service[0].method}
    assert {"FirestoreClientGetDocument", "FirestoreClientListDocuments", "FirestoreClientGetOperation"} < reached


async def test_errors_keep_their_status_message_and_details(files):
    errors = await run_against(Server([Recorder(files)], web=True), *CLIENT, "fail")
    assert errors == [[status, "geht nicht, ä", "TEST"] for status in (404, 400, 403, 503)]
