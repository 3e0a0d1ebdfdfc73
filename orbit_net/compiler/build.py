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
    """Compile ``.proto`` files to Python source, by path: messages, and a stub ``module`` per package with services.

    ``files`` are ``.proto`` files, folders of them and patterns; see :func:`~orbit_net.compiler.inputs.find_inputs`.
    Name all files of a package at once: its messages become one Python package. ``on_path`` is for a folder that Python
    imports from (``import greeter``); otherwise the folder has to be a package. Raises CompileError.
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
