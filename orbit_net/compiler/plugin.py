"""The protoc plugin ``protoc-gen-orbit_net``, which generates stubs, service bases and optionally messages.

protoc runs it with ``--orbit_net_out=DIR --orbit_net_opt=messages,out=DIR``, and buf can run it too. The second flag
passes two options to the plugin, ``messages`` and ``out``. With both options, the plugin writes the same files as
``orbit-net gen``:

- ``out`` repeats the output folder, because protoc does not pass that folder to a plugin. Without ``out``, the plugin
  cannot see which files exist there, so it omits each ``__init__.py`` whose only purpose is to mark a package.
- ``messages`` makes the plugin generate the message classes too, and requires ``out``. Without ``messages``, the
  plugin accepts only proto3 files, and writes only the stub and descriptor modules of each package that has services.
  You then generate the message classes with betterproto2's plugin, into the same DIR.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from orbit_net._base.log.escape import printable
from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.raw import submessages
from orbit_net.compiler.frontend.tree import Edition
from orbit_net.compiler.frontend.wire import delimited, number
from orbit_net.compiler.marker import PLAIN_PACKAGE
from orbit_net.compiler.output import changed_files, generated_text
from orbit_net.compiler.parameters import Parameters
from orbit_net.compiler.sharing import generate_into
from orbit_net.compiler.sources.images import by_name
from orbit_net.compiler.sources.inputs import Inputs

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

__all__ = ["generate", "main"]

# The field numbers in this module are those of google/protobuf/compiler/plugin.proto.
_CAPABILITIES = number(2, 0b11) + number(3, min(Edition)) + number(4, max(Edition))
"""FEATURE_PROTO3_OPTIONAL and FEATURE_SUPPORTS_EDITIONS, and the range of editions."""


def main() -> None:
    """Answer the request on standard input, as protoc expects it of a plugin."""
    if sys.stdin.isatty():
        sys.exit("protoc-gen-orbit_net is a plugin: run protoc with --orbit_net_out=DIR, or orbit-net gen")
    data = sys.stdin.buffer.read()
    try:
        names = [name.decode() for name in submessages(data, 1)]
        parameter = b"".join(submessages(data, 2)).decode()
        descriptors = list(submessages(data, 15))
    except (ValueError, IndexError) as error:
        # plugin.proto: a fault of the caller goes to standard error with an exit status. What is wrong in a .proto goes
        # into the response, with exit status 0, so that protoc shows it as its own.
        sys.exit(f"protoc-gen-orbit_net: standard input is not a request of protoc: {printable(str(error))}")
    sys.stdout.buffer.write(_response(descriptors, names, parameter))


def generate(request: Any, raw: Mapping[str, bytes] | None = None) -> Any:
    """Return the ``CodeGeneratorResponse`` to a ``CodeGeneratorRequest``; errors are reported in its field ``error``.

    Args:
        request: An instance of the class of ``google.protobuf.compiler.plugin_pb2`` or of betterproto2_compiler. The
            class of the response is from the same module.
        raw: The files of the request by their names, as protoc serialized them. betterproto2_compiler's classes lose
            options that are set to their default, such as ``[packed = false]``.
    """
    modules = (sys.modules.get(cls.__module__) for cls in type(request).__mro__)
    module: Any = next((one for one in modules if hasattr(one, "CodeGeneratorResponse")), None)
    if module is None:
        raise TypeError(f"request must be a CodeGeneratorRequest, not {type(request).__name__}")
    descriptors = [(raw or {}).get(file.name) or file.SerializeToString() for file in request.proto_file]
    return module.CodeGeneratorResponse.FromString(_response(descriptors, request.file_to_generate, request.parameter))


def _response(descriptors: Iterable[bytes], names: Collection[str], parameter: str) -> bytes:
    try:
        files = _files(descriptors, names, Parameters.parse(parameter))
    except CompileError as error:
        return delimited(1, f"orbit_net: {error}") + _CAPABILITIES
    entries = (delimited(15, delimited(1, name) + delimited(15, text)) for name, text in files.items())
    return _CAPABILITIES + b"".join(entries)


def _files(descriptors: Iterable[bytes], names: Collection[str], parameters: Parameters) -> Mapping[str, str]:
    inputs = Inputs(tuple(sorted(names)), ()).with_descriptors(by_name(descriptors))
    if not parameters.messages:
        if parameters.on_path:
            raise CompileError("the plugin option on_path requires the option messages: add messages")
        for name in inputs.names:
            # The messages of betterproto2's own plugin are right for proto3 only.
            if b"proto3" not in submessages(inputs.descriptors.get(name, b""), 12):
                raise CompileError(Mistake("without the option 'messages', only files of proto3 are taken", name))
    if not parameters.out:
        if parameters.messages:  # they go into each package's __init__.py, which may be the user's own
            raise CompileError("the plugin option messages requires the option out: add out=DIR, the output folder")
        files = generate_into(inputs, parameters, None).files
        return {name: text for name, text in files.items() if text != PLAIN_PACKAGE}
    out = Path(parameters.out)
    try:
        files = generate_into(inputs, parameters, out).files
        changed = set(changed_files(files, out))
        return {name: text for name, text in files.items() if name in changed or generated_text(out / name) == text}
    except OSError as error:
        raise CompileError(f"cannot read out={out}: {error.strerror}") from error
