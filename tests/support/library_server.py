"""A server process of grpcio or grpclib: ``library.v1.Library``, health and reflection, and nothing of ours.

Prints its port. The first argument is a descriptor set. ``--certificates DIR`` asks for TLS, with ``--mutual`` on both
sides. The methods are written as grpcio calls them, and adapted for grpclib.
"""

import argparse
import asyncio
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.any_pb2 import Any
from google.rpc import error_details_pb2, status_pb2
from grpclib.const import Cardinality, Handler, Status
from grpclib.server import Server

SERVICES = ["library.v1.Library", "grpc.health.v1.Health", "grpc.reflection.v1alpha.ServerReflection"]


class Failure(Exception):
    """Ends a call with the ``google.rpc.Status`` that is its argument."""


def classes(path):
    """Return what finds the class of a message by its name."""
    pool = descriptor_pool.Default()
    for file in descriptor_pb2.FileDescriptorSet.FromString(Path(path).read_bytes()).file:
        file.ClearField("source_code_info")
        pool.AddSerializedFile(file.SerializeToString())
    return lambda name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name))


class Library:
    """All four kinds of call."""

    def __init__(self, find):
        self.find = find
        self.book, self.note = find("library.v1.Book"), find("library.v1.Note")

    def get_book(self, request, context):
        """Answer with the book, with the metadata that came, or with an error that has details."""
        sent = [(key, value) for key, value in context.invocation_metadata() if key.startswith("x-")]
        context.send_initial_metadata([("initial", "yes"), ("picture-bin", b"\0\xff"), *sent])
        context.set_trailing_metadata([("trailing", "too")])
        if request.title == "missing":
            info = error_details_pb2.ErrorInfo(reason="LOST", domain="library", metadata={"since": "1999"})
            hidden = Any(type_url="type.googleapis.com/library.v1.Hidden", value=b"\n\x01x")
            unknown = Any(type_url="type.googleapis.com/a.b.Unknown", value=b"\n\x01x")
            details = [Any(), hidden, unknown]
            details[0].Pack(info)
            raise Failure(status_pb2.Status(code=5, message="no book 'missing'", details=details))
        book = self.book(title=request.title, author_name="Ada", isbn=2**53 + 1, genre=1, tags=["a", "b"], shelf=3)
        book.copies["first"].damaged = True
        book.published.FromJsonString("2001-02-03T04:05:06.7Z")
        book.loan.FromSeconds(90)
        book.subtitle.value = "or not"
        book.cover = b"\0\1"
        book.extras.add().Pack(self.note(text="é"))
        if request.title == "late":
            book.published.seconds = 1 << 60
        return book

    def list_books(self, request, context):
        for number in range(request.number):
            yield self.book(title=f"Volume {number}", author_name=request.author)

    def add_books(self, requests, context):
        titles = [request.title for request in requests]
        return self.find("library.v1.AddBooksResponse")(number=len(titles), titles=titles)

    def talk(self, requests, context):
        for request in requests:
            yield self.note(text=request.text.upper())
            if request.text == "bye":
                return


class Health:
    """``grpc.health.v1.Health``: the whole serves, ``a.Down`` does not, and others are unknown."""

    def __init__(self, find):
        self.response = find("grpc.health.v1.HealthCheckResponse")
        self.statuses = {"": 1, "a.Down": 2}

    def check(self, request, context):
        if request.service not in self.statuses:
            raise Failure(status_pb2.Status(code=5, message="unknown service"))
        return self.response(status=self.statuses[request.service])

    def watch(self, request, context):
        yield self.response(status=self.statuses.get(request.service, 3))


def methods(find):
    """Return a grpclib ``Handler`` for each path, whose function is one of the methods above."""
    library, health = Library(find), Health(find)
    functions = {
        "library.v1.Library.GetBook": library.get_book,
        "library.v1.Library.ListBooks": library.list_books,
        "library.v1.Library.AddBooks": library.add_books,
        "library.v1.Library.Talk": library.talk,
        "grpc.health.v1.Health.Check": health.check,
        "grpc.health.v1.Health.Watch": health.watch,
    }
    handlers = {}
    for name, function in functions.items():
        method = descriptor_pool.Default().FindMethodByName(name)
        kind = Cardinality((method.client_streaming, method.server_streaming))
        types = find(method.input_type.full_name), find(method.output_type.full_name)
        handlers[f"/{method.containing_service.full_name}/{method.name}"] = Handler(function, kind, *types)
    return handlers


def serve_grpcio(handlers, options):
    import grpc
    from grpc_reflection.v1alpha import reflection
    from grpc_status import rpc_status

    def call(function, request, context):
        try:
            return function(request, context)
        except Failure as failure:
            [status] = failure.args
            if status.details:
                context.abort_with_status(rpc_status.to_status(status))
            context.abort(grpc.StatusCode[Status(status.code).name], status.message)

    class Methods(grpc.GenericRpcHandler):
        def service(self, details):
            if handler := handlers.get(details.method):
                kind = getattr(grpc, f"{handler.cardinality.name.lower()}_rpc_method_handler")
                codec = handler.request_type.FromString, handler.reply_type.SerializeToString
                return kind(partial(call, handler.func), *codec)
            return None

    with ThreadPoolExecutor(16) as pool:
        server = grpc.server(pool, handlers=[Methods()])
        reflection.enable_server_reflection(SERVICES, server)
        if options.certificates is None:
            port = server.add_insecure_port("127.0.0.1:0")
        else:
            ca, certificate, key = (
                (options.certificates / name).read_bytes() for name in ("ca.crt", "server.crt", "server.key")
            )
            credentials = grpc.ssl_server_credentials(
                [(key, certificate)], ca if options.mutual else None, options.mutual
            )
            port = server.add_secure_port("127.0.0.1:0", credentials)
        server.start()
        print(port, flush=True)
        sys.stdin.read()
        server.stop(0).wait()


async def call_for_grpclib(handler, stream):
    """Run a method as grpcio does: in a thread, with blocking iterators and a context."""
    loop, trailers = asyncio.get_running_loop(), []

    def wait(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    def run():
        context = SimpleNamespace(
            invocation_metadata=stream.metadata.items,
            send_initial_metadata=lambda metadata: wait(stream.send_initial_metadata(metadata=metadata)),
            set_trailing_metadata=trailers.extend,
        )
        requests = iter(lambda: wait(stream.recv_message()), None)
        result = handler.func(requests if handler.cardinality.client_streaming else next(requests), context)
        for reply in result if handler.cardinality.server_streaming else [result]:
            wait(stream.send_message(reply))

    try:
        await asyncio.to_thread(run)
    except Failure as failure:
        [status] = failure.args
        ending = {"status": Status(status.code), "status_message": status.message, "status_details": status}
        await stream.send_trailing_metadata(metadata=trailers, **ending)
    else:
        await stream.send_trailing_metadata(metadata=trailers)


async def serve_grpclib(handlers, options):
    from grpclib.reflection._deprecated import ServerReflection  # v1alpha alone, as grpcio has it

    mapping = {path: handler._replace(func=partial(call_for_grpclib, handler)) for path, handler in handlers.items()}
    services = [SimpleNamespace(__mapping__=lambda: mapping), ServerReflection(_service_names=SERVICES)]
    details = SimpleNamespace(encode=lambda code, message, status: status.SerializeToString())
    server = Server(services, status_details_codec=details)
    listener = socket.socket(proto=socket.IPPROTO_TCP)  # asyncio sets TCP_NODELAY only with this protocol number
    listener.bind(("127.0.0.1", 0))
    tls = None
    if folder := options.certificates:
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=folder / "ca.crt")
        tls.load_cert_chain(folder / "server.crt", folder / "server.key")
        tls.set_alpn_protocols(["h2"])
        tls.verify_mode = ssl.CERT_REQUIRED if options.mutual else ssl.CERT_NONE
    await server.start(sock=listener, ssl=tls)
    print(listener.getsockname()[1], flush=True)
    await asyncio.to_thread(sys.stdin.read)
    server.close()


def main():
    """Serve until standard input ends."""
    parser = argparse.ArgumentParser()
    parser.add_argument("descriptors")
    parser.add_argument("--peer", choices=["grpcio", "grpclib"], required=True)
    parser.add_argument("--certificates", type=Path)
    parser.add_argument("--mutual", action="store_true")
    options = parser.parse_args()
    handlers = methods(classes(options.descriptors))
    if options.peer == "grpcio":
        serve_grpcio(handlers, options)
    else:
        asyncio.run(serve_grpclib(handlers, options))


if __name__ == "__main__":
    main()
