"""``orbit-net gen``: generate Python code from ``.proto`` files."""

from __future__ import annotations

import argparse
import keyword
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.extras import install_command
from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.option import add_options, options_in, output_folder

if TYPE_CHECKING:
    from argparse import _SubParsersAction
    from collections.abc import Iterable, Mapping

    from orbit_net.compiler.frontend.tree import File
    from orbit_net.compiler.sources.inputs import Inputs


_DESCRIPTION = """\
Generate Python from .proto files: messages, stubs and service bases.
google/protobuf, google/api, google/rpc and google/type need not be given:
imports find them.
"""
_EXAMPLES = """\
examples:
  orbit-net gen --out generated protos            from generated.greeter import Hello
  orbit-net gen --out generated --on-path protos  from greeter import Hello
  orbit-net gen --out generated --check protos    in CI: fails if the output is out of date
  orbit-net gen --style grpcio --out . protos     import greeter_pb2, greeter_pb2_grpc
  orbit-net gen --out generated --openapi api.json protos
  orbit-net gen --out generated buf.yaml
  orbit-net gen --out generated --reflect localhost:50051 --plaintext

Several runs can share one --out.
"""


def add_to(commands: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the subcommand to the parser of ``orbit-net``."""
    parser = commands.add_parser(
        "gen",
        help="generate messages, stubs and service bases from .proto files",
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        *("-I", "--proto-path"),
        action="append",
        type=Path,
        default=[],
        metavar="DIR",
        help="where imports of .proto files are looked up; may be repeated (default: the folders among PROTO, and for "
        "single files the current one)",
    )
    parser.add_argument("--out", type=output_folder, required=True, metavar="DIR", help="where the Python files go")
    parser.add_argument(
        "--style",
        choices=("native", "grpcio"),
        default="native",
        help="grpcio: write _pb2.py, _pb2.pyi and _pb2_grpc.py as grpcio-tools does; implies --on-path",
    )
    parser.add_argument(
        "--on-path",
        action="store_true",
        help="the folder --out is one that Python imports from; otherwise it is, or is in, a package",
    )
    parser.add_argument(
        "--module", default="services", metavar="NAME", help="the module of stubs in each package (default: services)"
    )
    parser.add_argument(
        "--arrays",
        action="append",
        default=[],
        metavar="FIELD",
        help="decode a repeated float, double or fixed-width field to an array.array: its full name, such as "
        "shop.Embedding.values, or a pattern with *; may be repeated",
    )
    parser.add_argument("--openapi", type=Path, metavar="FILE", help="also write the OpenAPI document, as JSON")
    parser.add_argument(
        "--openapi-patch",
        type=Path,
        metavar="FILE",
        help="a JSON merge patch for that document, such as its title and security schemes",
    )
    parser.add_argument(
        "--prune", action="store_true", help="remove all generated code in --out that is not from this run's protos"
    )
    parser.add_argument(
        "--check", action="store_true", help="write nothing; name each file that would change, and exit with 1"
    )
    parser.add_argument(
        "protos",
        nargs="*",
        metavar="PROTO",
        help="a .proto file, a folder of them, a pattern, buf.yaml, buf.work.yaml, a descriptor set or a buf image "
        "(default: the buf project in the current folder)",
    )
    parser.add_argument(
        "--reflect",
        action="append",
        default=[],
        metavar="TARGET",
        help="generate the services of a running server, by server reflection; may be repeated. The options below "
        "apply to its connection",
    )
    add_options(parser, ConnectionOptions)
    parser.set_defaults(run=run, usage_error=parser.error)


def run(options: argparse.Namespace) -> int:
    """Run the subcommand and return its exit status."""
    try:
        # The compiler is an extra, and no other subcommand needs it.
        from orbit_net.compiler import CompileError  # noqa: PLC0415
    except ModuleNotFoundError as error:
        return _report([f"orbit-net gen: {error.name} is missing: {install_command('compiler')}"])
    name = Path(os.path.abspath(options.out)).name
    if options.style == "grpcio" and options.module != "services":
        return _report(["orbit-net gen: --module does not apply to --style grpcio"])
    if options.style == "grpcio" and options.arrays:
        return _report(["orbit-net gen: --arrays does not apply to --style grpcio"])
    if options.openapi_patch is not None and options.openapi is None:
        return _report(["orbit-net gen: --openapi-patch needs --openapi"])
    if options.style == "native" and not options.on_path and (not name.isidentifier() or keyword.iskeyword(name)):
        text = f"Python cannot import a package called {name!r}; choose another --out, or add --on-path"
        return _report([f"orbit-net gen: {text}"])
    is_top_package = options.style == "native" and not (
        options.on_path or (options.out.parent / "__init__.py").exists()
    )
    if is_top_package and name in sys.stdlib_module_names:
        _report([f"warning: a top-level package {name!r} hides Python's module of that name; choose another --out"])
    try:
        inputs = _inputs(options)
        parsed, files, renames = _generate(inputs, options)
        document = _new_document(inputs, parsed, options)
        _warn_of_routes(inputs, parsed)
        status = _check(files, inputs, options) if options.check else _write(files, inputs, options)
        if not options.check:
            _report(f"note: {line}" for line in sorted(renames))
            if any(file.full_name == "buf.validate" for file in parsed):
                _report(["note: buf.validate rules are checked only by servers with orbit_net.interceptors.Validation"])
        return status if document is None else _write_document(document, options)
    except CompileError as error:
        return _report(str(mistake) if mistake.file else f"orbit-net gen: {mistake}" for mistake in error.mistakes)
    except OSError as error:
        place = "" if error.filename is None else f" ({error.filename})"
        text = f"cannot write to --out {options.out}: {error.strerror}{place}"
        return _report([f"orbit-net gen: {text}"])


def _inputs(options: argparse.Namespace) -> Inputs:
    from orbit_net.compiler.sources.buf import config_in  # noqa: PLC0415
    from orbit_net.compiler.sources.inputs import find_inputs  # noqa: PLC0415

    if not options.reflect:
        if not options.protos and config_in(Path()) is None:
            options.usage_error("specify PROTO or --reflect: the current folder has no buf.yaml or buf.work.yaml")
        return find_inputs(options.protos or [str(config_in(Path()))], options.proto_path)
    from orbit_net._tools.cli.codegen.gen_reflection import with_reflected  # noqa: PLC0415

    inputs = find_inputs(options.protos, options.proto_path)
    for target in options.reflect:
        inputs = anyio.run(with_reflected, inputs, target, options_in(options, ConnectionOptions))
    return inputs


def _generate(inputs: Inputs, options: argparse.Namespace) -> tuple[list[File], Mapping[str, str], Iterable[str]]:
    """Return the parsed protos, the generated source by path, and the notes on renamed declarations."""
    from orbit_net.compiler.frontend.loader import Loader  # noqa: PLC0415
    from orbit_net.compiler.grpcio_style.build import compile_inputs  # noqa: PLC0415
    from orbit_net.compiler.parameters import Parameters  # noqa: PLC0415
    from orbit_net.compiler.sharing import generate_into  # noqa: PLC0415

    loader = Loader(inputs)
    parsed = loader.read()
    if options.style == "grpcio":
        return parsed, compile_inputs(inputs, parsed), ()
    parameters = Parameters(options.module, messages=True, on_path=options.on_path, arrays=tuple(options.arrays))
    return parsed, *generate_into(inputs, parameters, None if options.prune else options.out, loader)


def _warn_of_routes(inputs: Inputs, parsed: list[File]) -> None:
    """Warn of the REST routes that a server would leave out. The code still works for gRPC."""
    if any(file.name == "google/api/annotations.proto" for file in parsed):
        from orbit_net.compiler.openapi import route_errors  # noqa: PLC0415

        _report(f"warning: invalid google.api.http route of {error}" for error in route_errors(inputs, parsed))


def _new_document(inputs: Inputs, parsed: list[File], options: argparse.Namespace) -> str | None:
    """Return the OpenAPI document, if one is wanted and its file does not have it yet."""
    if options.openapi is None:
        return None
    from orbit_net.compiler.openapi import is_current, openapi_text  # noqa: PLC0415

    text = openapi_text(inputs, parsed, options.openapi_patch)
    return None if is_current(text, options.openapi) else text


def _write_document(text: str, options: argparse.Namespace) -> int:
    path: Path = options.openapi
    if options.check:
        return _report([f"{path}: {_state(path, True)}"])
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8", newline="\n")
    except OSError as error:
        return _report([f"orbit-net gen: cannot write to --openapi {path}: {error.strerror}"])
    print(printable(str(path)))
    return 0


def _check(files: Mapping[str, str], inputs: Inputs, options: argparse.Namespace) -> int:
    from orbit_net.compiler import changed_files  # noqa: PLC0415
    from orbit_net.compiler.marker import PLAIN_PACKAGE  # noqa: PLC0415
    from orbit_net.compiler.sharing import obsolete_stubs  # noqa: PLC0415

    obsolete = obsolete_stubs(files, inputs, options.out, options.module)
    changed = sorted({*changed_files(files, options.out, prune=options.prune), *obsolete})
    # A package imports without an empty __init__.py, and the plugin writes none unless it can see the folder.
    changed = [name for name in changed if files.get(name) != PLAIN_PACKAGE or (options.out / name).exists()]
    return _report(f"{options.out / name}: {_state(options.out / name, name in files)}" for name in changed)


def _state(path: Path, is_wanted: bool) -> str:
    if not is_wanted:
        return "stale: no proto generates it"
    return "out of date" if path.exists() else "missing"


def _write(files: Mapping[str, str], inputs: Inputs, options: argparse.Namespace) -> int:
    from orbit_net.compiler import files_losing_messages, write  # noqa: PLC0415
    from orbit_net.compiler.sharing import obsolete_stubs, orphans, removed_arrays, removed_types  # noqa: PLC0415

    lost = files_losing_messages(files, options.out)
    removed, lists = list(removed_types(files, options.out)), list(removed_arrays(files, options.out))
    for name in write(files, options.out, prune=options.prune):
        print(printable(str(options.out / name)))
    for name in obsolete_stubs(files, inputs, options.out, options.module):
        (options.out / name).unlink()
        _report([f"{options.out / name}: removed, because its protos have no service now"])
    for name, types in removed:
        _report([f"{options.out / name}: now without {', '.join(types)}, which this run's protos do not declare"])
    for name, fields in lists:
        _report([f"{options.out / name}: no longer an array: {', '.join(fields)}; pass --arrays to keep it one"])
    for name, protos in lost.items():
        _report([f"{options.out / name}: now without {', '.join(protos)}, which this run was not given"])
    for name in orphans(files, inputs, options.out):
        _report([f"{options.out / name}: stale, unless another run generates it; --prune removes it"])
    return 0


def _report(lines: Iterable[str]) -> int:
    """Print lines on standard error. Return the exit status: 1 if there were any."""
    status = 0
    for line in lines:
        print(printable(line), file=sys.stderr)
        status = 1
    return status
