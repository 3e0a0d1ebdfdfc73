"""The modules of the package that read stack frames, patch the classes of others or use their private names.

Further kinds are listed too: the search in an exception's text, the reading of source or code objects, observed calls,
and placeholders passed to a hook.

``tests/base/test_tricks.py`` fails if the package and these lists differ; it cannot find new observed calls,
placeholders or patches of an instance. Prefer a public interface to a new entry.
Each private name also needs a probe in ``tests/base/test_private_attributes.py``.
"""

FRAMES = {
    "_base/aio/user_errors.py": "recognises an exception that a signal handler raised",
    "_actors/classes/encoding/copies.py": "finds the original of dataclasses.replace",
    "_rpc/codec/classes/replace.py": "finds the member of a oneof that dataclasses.replace was given",
    "_rpc/sync/threads.py": "detects a finalizer that runs in a starting thread",
}

PATCHES = {
    "_actors/classes/encoding/assignments.py": "wraps __setattr__ of a state's dataclasses during a turn",
    "_actors/classes/encoding/copies.py": "wraps how a class with unknown fields is built and copied",
    "_rpc/client/betterproto_compat.py": "wraps the streaming methods of betterproto's ServiceStub",
    "_tools/cli/encoding.py": "replaces a missing sys.stdout or sys.stderr, in the command line only",
    "grpcio/_install.py": "registers the adapter as the module grpc, on request",
    "grpclib/_install.py": "replaces names in grpclib's modules, on request",
}
"""Changes to a class or a module that belongs to another library or to the program."""

INSTANCE_PATCHES = {
    "_transports/transactions/postgres/binding.py": "replaces execute_unnamed on its own connections of pg8000",
    "_transports/transactions/postgres/guard.py": "replaces cursor, transaction and close on its own connections",
}
"""Changes to a single object of another library. The probe is ``transports/transactions/postgres/test_apply.py``."""

SOURCE = {}
"""Reads of the program's source code."""

CODE_OBJECTS = {
    "_actors/classes/encoding/classes.py": "recognises a dataclass's generated __init__ by its file name",
    "_actors/classes/encoding/copies.py": "recognises the frame of dataclasses.replace",
    "_rpc/codec/classes/replace.py": "recognises the frame of dataclasses.replace",
    "_rpc/codec/merging/google.py": "finds whether protobuf's parser takes a depth",
    "_rpc/codec/parsers.py": "recognises a dataclass's generated __init__ by its file name",
    "_rpc/codec/pb2/dispatch.py": "recognises the serializers of protobuf and proto-plus by the names that they use",
    "_rpc/codec/pb2/functions.py": "finds whether protobuf's encoder copies the values of a map",
    "grpcio/aio/_server.py": "recognises an async handler by its flags",
}
"""Reads of a function's bytecode object: its names, constants, flags or file."""

EXCEPTION_TEXTS = {
    "_orbit_node/etcd/client.py": "chooses the reaction to etcd's errors, whose statuses differ by version",
    "_operations/etcd/leader_route.py": "recognises an error of etcd's API by its prefix",
    "_orbit_node/node/configuration/sources.py": "takes the line number from tomllib's error",
    "_transports/common/postgres/errors.py": "finds why a driver or PgBouncer cannot connect, which has no code",
    "_transports/common/postgres/sockets.py": "recognises PyPy's plain RuntimeError for a failed TLS write",
    "_orbit_node/stores/etcd.py": "recognises etcd's errors for a write that was not proposed, or is too large",
    "_rpc/cancellation.py": "finds a cancel scope's address in the text of anyio's CancelledError",
    "_rpc/client/web/http1.py": "cuts the quoted line, which may hold a cookie, from h11's error",
    "_rpc/codec/json/reader.py": "rewords Python's error for an integer with too many digits",
    "_tools/cli/schema/message_formats.py": "takes the type or the field from protobuf's JSON errors",
}
"""Decisions that depend on the wording of another library's or server's error. Each needs a test of that wording."""

OWN_TEXTS = {
    "_transports/common/model/convert.py",
    "_transports/transactions/coordinating/dispatcher.py",
    "_rpc/client/lifecycle.py",
    "_rpc/server/web/parameters.py",
    "_tools/cli/actors/state_classes.py",
    "_tools/cli/connection.py",
}
"""Modules that search only the errors that orbit_net words itself, in this process or on a peer."""

OBSERVED = {
    "_rpc/cancellation.py": "sees a thread's CancelledError when anyio reads cancel_called of a subclass of its scope",
}
"""Decisions that depend on when another library calls our code. The probe is ``test_cancelled_work.py``."""

PLACEHOLDERS = {
    "_actors/classes/schema/upgrade_steps.py": "lets the command state check try upgrade steps on made-up states",
}
"""Calls of the program's own code with made-up arguments."""

OWN_CLASSES = {
    "_base/public.py",
    "_actors/actor_type.py",
    "_actors/classes/definition.py",
    "_actors/classes/records/fields.py",
    "_transports/common/model/frozen.py",
    "_rpc/codec/generators/compilation.py",
    "_rpc/codec/classes/deferred.py",
    "_rpc/codec/fields.py",
    "_rpc/codec/classes/oneofs.py",
    "message.py",
}
"""Modules that only complete our own classes and their subclasses, or cache a value on a class under our own name."""

OPTIONAL = {
    "_base/aio/backend.py": {"_callbacks", "_get_running_loop"},
    "_base/aio/overlapped.py": {"_proactor", "_register", "_register_with_iocp"},
    "_base/aio/threads.py": {"_reset_threadpool_after_fork"},
    "_transports/common/postgres/drivers.py": {"_backend_key_data", "_in_transaction"},
    "_rpc/client/betterproto_compat.py": {"_stream_stream", "_stream_unary", "_unary_stream"},
    "_rpc/codec/merging/betterproto.py": {"_betterproto"},
    "_rpc/codec/merging/buf.py": {"_from_binary", "_merge_from_binary"},
    "_rpc/codec/merging/google.py": {
        "_InternalParse",
        "_SetListener",
        "_concrete_class",
        "_fields_by_tag",
        "_message_listener",
        "_unknown_fields",
    },
    "_rpc/codec/pb2/functions.py": {
        "_InternalParse",
        "_Listener",
        "_OneofListener",
        "_is_map_entry",
        "_recursion_limit",
    },
    "_rpc/codec/pb2/source.py": {"_concrete_class", "_is_map_entry"},
    "_rpc/sync/loops.py": {"_asyncio", "_backends"},
    "_rpc/sync/threads.py": {"_limbo"},
    "_tools/cli/plain.py": {"_actions"},
    "grpcio/_server_credentials.py": {"_ssl", "_test_decode_cert"},
    "testing/pytest.py": {"_must_rewrite", "_pytestfixturefunction"},
}
"""Private names that have a fallback. ``make fallbacks`` runs the tests without them."""

REQUIRED = {
    # Python: for greenlets, and _is_coroutine only on 3.11. _cancel_status is trio's.
    "_base/aio/backend.py": {"_cancel_status", "_enter_task", "_is_coroutine", "_leave_task", "_set_running_loop"},
    # Python, on Windows.
    "_base/aio/overlapped.py": {"_overlapped"},
    "_tools/cli/node/reloader.py": {"_winapi"},
    # Python: after a fork, and _register_atexit only on 3.12.
    "_base/fork.py": {"_at_fork_reinit"},
    "_rpc/sync/loops.py": {"_register_atexit"},
    # Without _multiprocess or _selector, the feature raises ConfigurationError.
    "telemetry/multiprocess.py": {"_at_fork_reinit", "_multiprocess"},
    "testing/clock.py": {"_clock_resolution", "_runner", "_selector"},
    # The packages in BOUNDED.
    "_orbit_node/keyspace/watch_stream.py": {"_unknown_fields"},
    "_transports/common/postgres/connection.py": {"CoreConnection", "_sock"},
    "_transports/transactions/postgres/binding.py": {"_sock"},
    "_rpc/client/grpclib_events.py": {"_DispatchChannelEvents"},
    "_rpc/codec/runtime.py": {"_unknown_fields"},
    "_rpc/http2/hpack.py": {"dynamic_entries", "table_size_changes"},
    "_rpc/interceptor.py": {"_listeners"},
    "_rpc/server/grpclib_events.py": {"_DispatchServerEvents"},
    "_rpc/server/server.py": {"_DispatchServerEvents"},
    "grpclib/_typing.py": {"_typing"},
    "grpclib/client.py": {"_ChannelState", "_get_authority", "_get_default_ssl_context"},
    "grpclib/_release.py": {"_listeners"},
    "grpclib/_connecting.py": {"_connected"},
    "grpclib/handlers.py": {"_cancel_done"},
}
"""Private or undocumented names without a fallback."""

BOUNDED = {"betterproto2", "grpclib", "hpack", "pg8000", "trio"}
"""The dependencies that own a name in :data:`REQUIRED`, and so are bounded at the tested minor version."""
