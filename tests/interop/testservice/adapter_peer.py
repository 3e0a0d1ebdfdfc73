"""A process that runs the programs for grpcio on ``orbit_net.grpcio``, on any interpreter.

Arguments: the API (``blocking``, or the event loop for ``grpc.aio``), and the PEM files of the authority, the server's
certificate and its key. It prints the ports of its servers. Then each line of input names a case for its client, and
each line of output is the traceback of that case, or null.
"""

import gzip
import json
import sys
import traceback
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from anyio.from_thread import start_blocking_portal

from orbit_net import grpcio
from orbit_net._rpc.client import call as client_call
from orbit_net._rpc.http2.compression import decompress
from orbit_net._rpc.server import call as server_call


def main(api, *files):
    grpcio.install()
    from .cases import Soak
    from .generated import import_theirs
    from .grpcio_aio import AioClient, aio_server
    from .grpcio_client import GrpcioClient
    from .grpcio_server import grpcio_server

    # The programs see which messages came compressed by an option of grpcio's core that the adapter does not have.

    def as_gzip(message, encoding, accepted, limit, _small):
        return gzip.compress(decompress(message, encoding, accepted, limit))

    client_call.decompress_if_small = server_call.decompress_if_small = as_gzip
    theirs = import_theirs()
    authority, certificate, key = (Path(file).read_bytes() for file in files)
    for_servers = {"plain": None, "tls": grpcio.ssl_server_credentials([(key, certificate)])}
    for_channels = {"plain": None, "tls": grpcio.ssl_channel_credentials(authority)}
    with ExitStack() as stack:
        if api == "blocking":
            client, servers = GrpcioClient, [grpcio_server(theirs, each) for each in for_servers.values()]
        else:
            portal = stack.enter_context(start_blocking_portal(api))
            client = partial(AioClient, portal)
            servers = [portal.wrap_async_context_manager(aio_server(theirs, each)) for each in for_servers.values()]
        print(json.dumps(dict(zip(for_servers, map(stack.enter_context, servers), strict=True))), flush=True)
        for case, target, transport in map(json.loads, sys.stdin):
            failure = None
            try:
                client(theirs, target, credentials=for_channels[transport], soak=Soak()).run(case)
            except BaseException:  # noqa: BLE001 - reported to the test; pytest's failures are no Exception
                failure = traceback.format_exc()
            print(json.dumps(failure), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
