"""Runs the whole compiler: from ``.proto`` files to the Python source of messages and stubs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from .dependencies import with_classes
from .errors import CompileError
from .frontend import read_files
from .inputs import find_inputs
from .messages import generate_messages
from .parameters import Parameters
from .placement import on_path, refuse_without_package
from .services import generate_services
from .symbols import Symbols

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence
    from pathlib import Path

    from .frontend.tree import File

__all__ = ["compile_protos", "generate_files"]


def compile_protos(
    files: Iterable[str], proto_paths: Sequence[Path] = (), *, module: str = "services", on_path: bool = False
) -> dict[str, str]:
    """Compile ``.proto`` files, and return the generated Python source by relative file path.

    The output has the message classes and, for each protobuf package with services, a stub module named ``module``.
    ``files`` are ``.proto`` files, directories or glob patterns. Pass all files of a protobuf package together, because
    its messages become one Python package. Set ``on_path`` if the output directory will be on ``sys.path`` (``import
    greeter``); otherwise it must itself be imported as a package. Raises :class:`CompileError` for a missing or invalid
    file.
    """
    parameters = Parameters(module, messages=True, on_path=on_path)
    inputs = find_inputs(files, proto_paths)
    parsed = read_files(inputs)
    try:
        return generate_files(parsed, inputs.names, parameters)
    except CompileError as error:
        raise CompileError(*map(inputs.shown, error.mistakes)) from error


def generate_files(files: Sequence[File], names: Collection[str], parameters: Parameters) -> dict[str, str]:
    """Return the generated files for the ``names`` among ``files``, each of which follows its imports."""
    symbols = Symbols(files)
    generated = generate_services(files, names, symbols, parameters.module)
    if not parameters.messages:
        return generated
    needed = with_classes(names, files)
    if parameters.on_path:
        refuse_without_package(needed)
    generated |= generate_messages(needed, symbols, generated)
    return dict(sorted((on_path(generated) if parameters.on_path else generated).items()))
