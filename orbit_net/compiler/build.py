"""All of it in one go: protoc, messages, stubs."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING

from betterproto2_compiler.lib.google.protobuf import FileDescriptorProto, SourceCodeInfo
from betterproto2_compiler.lib.google.protobuf.compiler import CodeGeneratorRequest

from .bindings import check_bindings
from .comments import plain
from .declarations import declarations
from .dependencies import with_classes
from .errors import CompileError
from .features import pool_of, resolve_features
from .frontend import read_protos
from .inputs import find_inputs
from .members import rename_fields
from .messages import generate_messages, messages_path
from .parameters import Parameters
from .placement import on_path, refuse_without_package
from .raw import read_file
from .services import generate_services

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence
    from pathlib import Path

__all__ = ["compile_descriptors", "compile_protos"]

_FOR_THE_CODEC = "# What betterproto2's classes do not tell of their protos, for the codec of orbit_net."


def compile_protos(
    files: Iterable[str], proto_paths: Sequence[Path] = (), *, module: str = "services", on_path: bool = False
) -> dict[str, str]:
    """Return the generated Python files, from path to text: messages, and ``module`` in each package with services.

    ``files`` are ``.proto`` files, folders of them and patterns; see :func:`~orbit_net.compiler.inputs.find_inputs`.
    Name all files of a package at once: its messages become one Python package. ``on_path`` is for a folder that Python
    imports from (``import greeter``); otherwise the folder has to be a package. Raises CompileError.
    """
    parameters = Parameters(module, messages=True, on_path=on_path)
    inputs = find_inputs(files, proto_paths)
    raw = read_protos(inputs)
    try:
        return compile_descriptors(raw, inputs.names, parameters)
    except CompileError as error:
        raise CompileError(*map(inputs.shown, error.mistakes)) from error


def compile_descriptors(raw: Sequence[bytes], names: Collection[str], parameters: Parameters) -> dict[str, str]:
    """Return the generated files for the ``names`` among serialized descriptors, each of which follows its imports."""
    descriptors = list(map(read_file, raw))
    contents = {file.name: data for file, data in zip(descriptors, raw, strict=True)}
    pool = pool_of(descriptors, raw)
    for descriptor in descriptors:
        _simplify_comments(descriptor)
    # The stubs first: they refuse what cannot be called in Python, and the other compiler does not.
    generated = generate_services(descriptors, names, contents, parameters.module)
    needed = with_classes(names, descriptors)
    if parameters.on_path:
        refuse_without_package(needed)
    # Before any field gets another name: what is said of a mistake has the names that stand in the file.
    traits = resolve_features(needed, pool)
    for descriptor in needed:
        rename_fields(descriptor)
    generated |= generate_messages(CodeGeneratorRequest(file_to_generate=list(names), proto_file=needed))
    for package, lines in traits.items():
        generated[messages_path(package)] += "".join(f"{line}\n" for line in ["", _FOR_THE_CODEC, *lines])
    declared = chain.from_iterable(map(declarations, needed))
    check_bindings({name: text for name, text in generated.items() if name.endswith(".py")}, declared)
    return dict(sorted((on_path(generated) if parameters.on_path else generated).items()))


def _simplify_comments(file: FileDescriptorProto) -> None:
    """Leave out the long comments of Google's own types, which are not ours to repeat, and characters of no script."""
    if file.package == "google.protobuf" or file.source_code_info is None:
        file.source_code_info = SourceCodeInfo()
    for location in file.source_code_info.location:
        location.leading_comments = plain(location.leading_comments)
        location.trailing_comments = plain(location.trailing_comments)
        location.leading_detached_comments = list(map(plain, location.leading_detached_comments))
