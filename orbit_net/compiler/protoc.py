"""protoc, from the grpcio-tools wheel: the same version for everyone, and nothing to install beside Python packages."""

from __future__ import annotations

import importlib.util
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_net.extras import install_command

from .common_protos import common_protos
from .complaints import read_complaints
from .errors import CompileError, Mistake
from .interpreter import run_module
from .raw import submessages

if TYPE_CHECKING:
    from .inputs import Inputs

__all__ = ["read_protos"]

_FILE_OF_SET = 1
"""The field of google.protobuf.FileDescriptorSet."""


def read_protos(inputs: Inputs) -> list[bytes]:
    """Return the descriptors, with comments, of files and of all they import, each after its imports, serialized.

    Raises CompileError with what protoc says of the files, a mistake for each that they have.
    """
    if importlib.util.find_spec("grpc_tools") is None:
        raise CompileError(f"protoc is missing: {install_command('compiler')}")
    with tempfile.TemporaryDirectory() as directory:
        output = Path(directory, "descriptors")
        # In a file: on Windows, a command line has room for some hundred names.
        arguments = Path(directory, "arguments")
        arguments.write_text("\n".join([*_proto_paths(inputs), *inputs.names]), encoding="utf-8", newline="\n")
        options = ("--include_imports", "--include_source_info", f"--descriptor_set_out={output}")
        # In an empty folder, where no name of an import is also that of a file.
        Path(directory, "empty").mkdir()
        done = run_module("grpc_tools.protoc", *options, f"@{arguments}", directory=Path(directory, "empty"))
        if done.returncode:
            mistakes = read_complaints(done.stderr.decode(errors="replace"), inputs)
            raise CompileError(*(mistakes or [Mistake(f"protoc failed with status {done.returncode}")]))
        return list(submessages(output.read_bytes(), _FILE_OF_SET))


def _proto_paths(inputs: Inputs) -> list[str]:
    paths = [os.path.abspath(root) for root in inputs.roots]
    for path in paths:
        if os.pathsep in path:
            raise CompileError(f"protoc cannot read from {path!r}, which has a {os.pathsep!r}; rename the folder")
    # protoc takes NAME=FOLDER for the imports that begin with NAME: an empty one lets the folder have a "=" itself.
    named = [*(("", path) for path in paths), *common_protos().items()]
    return [f"--proto_path={name}={path}" for name, path in named]
