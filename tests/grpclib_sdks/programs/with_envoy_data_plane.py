"""An authorization service and an external processor for Envoy, on classes generated for betterproto2 0.9."""

import asyncio
import json

import betterproto2
from envoy_data_plane.envoy.service.auth import v3 as auth
from envoy_data_plane.envoy.service.ext_proc import v3 as processing
from envoy_data_plane.google.rpc import Status
from grpclib import GRPCError
from grpclib.client import Channel
from grpclib.server import Server
from local_servers import failures_of


class Authorization(auth.AuthorizationBase):
    async def check(self, message):
        user = message.attributes.request.http.headers.get("user")
        if user is None:
            return await super().check(message)
        return auth.CheckResponse(status=Status(code=0 if user == "ada" else 7))


class Processor(processing.ExternalProcessorBase):
    async def process(self, messages):
        async for message in messages:
            if message.request_headers is not None:
                yield processing.ProcessingResponse(request_headers=processing.HeadersResponse())
            else:
                yield processing.ProcessingResponse(request_body=processing.BodyResponse())


def check_request(**headers):
    return auth.CheckRequest.from_dict({"attributes": {"request": {"http": {"path": "/", "headers": headers}}}})


async def check(port):
    async with Channel("127.0.0.1", port) as channel:
        await auth.AuthorizationAsyncStub(channel).check(check_request())


async def main():
    seen = {"library": Channel.__module__}
    async with Server([Authorization(), Processor()]) as server:
        await server.start("127.0.0.1", 0)
        async with Channel(*server._server.sockets[0].getsockname()) as channel:
            stub = auth.AuthorizationAsyncStub(channel)
            seen["codes"] = [(await stub.check(check_request(user=user))).status.code for user in ("ada", "bob")]
            try:
                await stub.check(check_request())
            except GRPCError as error:
                seen["error"] = error.status.name
            requests = [
                processing.ProcessingRequest(request_headers=processing.HttpHeaders()),
                processing.ProcessingRequest(request_body=processing.HttpBody(body=b"text", end_of_stream=True)),
            ]
            replies = processing.ExternalProcessorAsyncStub(channel).process(requests)
            seen["processed"] = [betterproto2.which_one_of(reply, "response")[0] async for reply in replies]
    seen["failures"] = await failures_of(check)
    print(json.dumps(seen))


asyncio.run(main())
