"""The client under test. The suite starts it; its argument is the event loop. It uses only public names."""

from __future__ import annotations

import sys
import tempfile
import traceback

import anyio
import anyio.to_thread
from connectrpc.conformance import v1 as pb
from connectrpc.conformance.v1 import services  # noqa: F401 - declares which methods allow GET
from exchange import as_file, read_frame, to_headers, to_metadata, write_frame
from google_.protobuf import Any
from grpclib.const import Cardinality

from orbit_net.client import Channel, ChannelSettings, TlsConfig, WebProtocol
from orbit_net.codec import JsonCodec
from orbit_net.details import RichStatus
from orbit_net.errors import RpcError

METHODS = {
    "Unary": (Cardinality.UNARY_UNARY, pb.UnaryRequest, pb.UnaryResponse),
    "IdempotentUnary": (Cardinality.UNARY_UNARY, pb.IdempotentUnaryRequest, pb.IdempotentUnaryResponse),
    "Unimplemented": (Cardinality.UNARY_UNARY, pb.UnimplementedRequest, pb.UnimplementedResponse),
    "ClientStream": (Cardinality.STREAM_UNARY, pb.ClientStreamRequest, pb.ClientStreamResponse),
    "ServerStream": (Cardinality.UNARY_STREAM, pb.ServerStreamRequest, pb.ServerStreamResponse),
    "BidiStream": (Cardinality.STREAM_STREAM, pb.BidiStreamRequest, pb.BidiStreamResponse),
}
COMPRESSIONS = {pb.Compression.GZIP: "gzip", pb.Compression.DEFLATE: "deflate"}
CONCURRENT_CASES = 8


def channel_for(case: pb.ClientCompatRequest, folder: str) -> Channel:
    tls = None
    if case.server_tls_cert:
        own = case.client_tls_creds
        tls = TlsConfig(
            ca=case.server_tls_cert,
            certificate=None if own is None else as_file(folder, "cert.pem", own.cert),
            private_key=None if own is None else as_file(folder, "key.pem", own.key),
        )
    limit = {"max_receive_message": case.message_receive_limit} if case.message_receive_limit else {}
    settings = ChannelSettings(compression=COMPRESSIONS.get(case.compression), **limit)
    protocol = "grpc"
    if case.protocol is not pb.Protocol.GRPC:
        protocol = WebProtocol(
            "connect" if case.protocol is pb.Protocol.CONNECT else "grpc-web",
            http_version="1.1" if case.http_version == 1 else "2",
            use_get=case.use_get_http_method,
            half_duplex=True,
        )
    codec = JsonCodec() if case.codec is pb.Codec.JSON else None
    return Channel(f"{case.host}:{case.port}", protocol=protocol, codec=codec, settings=settings, tls=tls, proxy=None)


async def run_call(case: pb.ClientCompatRequest, call, requests: list, result: pb.ClientResponseResult) -> None:
    """Send and receive as the case specifies. A cancelled call is still used, so the library must raise the error."""
    cancel = case.cancel or pb.ClientCompatRequestCancel()
    streams = case.stream_type not in (pb.StreamType.UNARY, pb.StreamType.SERVER_STREAM)

    async def receive() -> bool:
        reply = await call.recv_message()
        if reply is None:
            return False
        result.payloads.append(getattr(reply, "payload", None) or pb.ConformancePayload())
        if cancel.after_num_responses == len(result.payloads):
            await call.cancel()
        return True

    if streams:
        await call.send_request()
    result.num_unsent_requests = len(requests) if streams else 0
    for request in requests:
        if streams:
            await anyio.sleep(case.request_delay_ms / 1000)
        await call.send_message(request)
        result.num_unsent_requests -= streams
        if case.stream_type is pb.StreamType.FULL_DUPLEX_BIDI_STREAM and not await receive():
            return
    if cancel.before_close_send is not None:
        await call.cancel()
    await call.end()
    if cancel.after_close_send_ms is not None:
        await anyio.sleep(cancel.after_close_send_ms / 1000)
        await call.cancel()
    while await receive():
        pass


async def run_case(case: pb.ClientCompatRequest, folder: str) -> pb.ClientResponseResult:
    cardinality, request_type, reply_type = METHODS[case.method]
    requests = [request_type.parse(packed.value) for packed in case.request_messages]
    result = pb.ClientResponseResult()
    async with channel_for(case, folder) as channel:
        # The deadlines of the suite are for the call, and not for a TLS handshake on a busy machine.
        with anyio.move_on_after(10):
            channel.connect()
            async for state in channel.states():
                if state.name in ("READY", "TRANSIENT_FAILURE"):
                    break
        call = channel.request(
            f"/{case.service}/{case.method}",
            cardinality,
            request_type,
            reply_type,
            timeout=None if case.timeout_ms is None else case.timeout_ms / 1000,
            metadata=to_metadata(case.request_headers),
        )
        try:
            async with call:
                await run_call(case, call, requests, result)
        except RpcError as error:
            details = RichStatus.parse(error.details).details if error.details else []
            result.error = pb.Error(
                code=pb.Code(error.status.value),
                message=error.message,
                details=[Any(type_url=each.type_url, value=each.value) for each in details],
            )
            if not cardinality.server_streaming:
                result.payloads = []  # as a stub has it: one reply or an error, never both
        result.response_headers = to_headers(call.initial_metadata)
        result.response_trailers = to_headers(call.trailing_metadata)
    return result


async def answer(case: pb.ClientCompatRequest, slots: anyio.Semaphore) -> None:
    response = pb.ClientCompatResponse(test_name=case.test_name)
    try:
        with tempfile.TemporaryDirectory() as folder, anyio.fail_after(15):
            response.response = await run_case(case, folder)
    except Exception:  # noqa: BLE001 - reported to the suite as a failed case
        response.error = pb.ClientErrorResult(message=traceback.format_exc())
    finally:
        slots.release()
    write_frame(bytes(response))


async def main() -> None:
    slots = anyio.Semaphore(CONCURRENT_CASES)
    async with anyio.create_task_group() as tasks:
        while (frame := await anyio.to_thread.run_sync(read_frame)) is not None:
            await slots.acquire()
            tasks.start_soon(answer, pb.ClientCompatRequest.parse(frame), slots)


if __name__ == "__main__":
    anyio.run(main, backend=sys.argv[1])
