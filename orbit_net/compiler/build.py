"""Runs the whole compiler: from ``.proto`` files to the Python source of messages and stubs."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, NamedTuple

from orbit_net.compiler.emitters.arrays import array_fields
from orbit_net.compiler.emitters.dependencies import with_classes
from orbit_net.compiler.emitters.messages import generate_messages
from orbit_net.compiler.emitters.model import modules
from orbit_net.compiler.emitters.services import generate_services
from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.frontend import read_files
from orbit_net.compiler.frontend.file_names import check_name
from orbit_net.compiler.naming.symbols import Symbols
from orbit_net.compiler.parameters import Parameters
from orbit_net.compiler.placement import on_path, refuse_without_package
from orbit_net.compiler.renames import renamed_members, renamed_services, renamed_types
from orbit_net.compiler.sources.inputs import find_inputs

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence
    from pathlib import Path

    from orbit_net.compiler.frontend.tree import Field, File

__all__ = ["Generated", "compile_protos", "generate_files"]


class Generated(NamedTuple):
    """The generated source by relative path, and a line for each declaration that got a fallback name."""

    files: dict[str, str]
    renames: Iterator[str]


def compile_protos(
    files: Iterable[str],
    proto_paths: Sequence[Path] = (),
    *,
    module: str = "services",
    on_path: bool = False,
    arrays: str | Iterable[str] = (),
) -> dict[str, str]:
    """Compile ``.proto`` files, and return the generated Python source by relative file path.

    The output has the message classes and, for each protobuf package with services, a stub module named ``module``.
    ``files`` are ``.proto`` files, directories, glob patterns, buf configurations or descriptor sets. Pass all files of
    a protobuf package together, because its messages become one Python package. Set ``on_path`` if the output directory
    will be on ``sys.path`` (``import greeter``); otherwise it must itself be imported as a package. ``arrays`` are
    the full names of the fields that become an ``array.array``, or patterns with ``*``. Raises :class:`CompileError`
    for a missing or invalid file.
    """
    patterns = (arrays,) if isinstance(arrays, str) else tuple(arrays)
    parameters = Parameters(module, messages=True, on_path=on_path, arrays=patterns)
    names = (files,) if isinstance(files, str) else files
    inputs = find_inputs(names, proto_paths)
    parsed = read_files(inputs)
    try:
        return generate_files(parsed, inputs.names, parameters).files
    except CompileError as error:
        raise CompileError(*map(inputs.shown, error.mistakes)) from error


def generate_files(
    files: Sequence[File],
    names: Collection[str],
    parameters: Parameters,
    kept: Collection[str] = (),
    present: Collection[str] = (),
    arrays: Collection[Field] | None = None,
) -> Generated:
    """Generate Python from linked files.

    Args:
        files: All files, each after its imports.
        names: The files to generate messages and stubs for.
        parameters: The options.
        kept: More files to generate messages for.
        present: The paths of the modules that are in the output folder already.
        arrays: The fields that are arrays, if not only those that the options choose.
    """
    for file in files:
        check_name(file.name)
    if parameters.on_path:  # google_ is still called google here
        present = [*present, *(path.replace("_/", "/", 1) for path in present if path.partition("/")[0].endswith("_"))]
    symbols = Symbols(files, present)
    stubs = modules(files, set(names), symbols)
    generated = generate_services(stubs, symbols, parameters.module)
    renames = renamed_services(stubs, symbols, parameters.module)
    if not parameters.messages:
        if line := next(renamed_types(files, symbols), None):
            raise CompileError(f"{line}, but not with betterproto2's plugin; add the option messages")
        return Generated(generated, renames)
    needed = with_classes([*names, *kept], files)
    if parameters.on_path:
        refuse_without_package(needed)
    if arrays is None:
        arrays = array_fields(files, names, parameters.arrays, ())
    generated |= generate_messages(needed, symbols, generated, arrays, files)
    renames = chain(
        renamed_types(needed, symbols, on_path=parameters.on_path), renamed_members(needed, symbols), renames
    )
    return Generated(dict(sorted((on_path(generated) if parameters.on_path else generated).items())), renames)
