"""``orbit-net grpcio-wheel``: build a wheel named grpcio whose ``grpc`` package runs on orbit_net."""

from __future__ import annotations

import argparse
import base64
import hashlib
import io
import re
import zipfile
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.application import COMMANDS
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.option import output_folder
from orbit_net.grpcio._grpcio_metadata import __version__ as _default_version
from orbit_net.grpcio._install import STAND_IN_MARK

if TYPE_CHECKING:
    from argparse import _SubParsersAction

_DESCRIPTION = """\
Write a stand-in wheel for grpcio and print its path. Once it is installed, 'import grpc'
imports orbit_net.grpcio, and pip and uv resolve packages that require grpcio.
The environment needs orbit_net too. Do not publish the wheel.
"""
_EXAMPLES = """\
examples:
  orbit-net grpcio-wheel --out wheels
  pip install --find-links wheels google-cloud-pubsub
  orbit-net grpcio-wheel --out wheels --version 1.76.0    for a requirement grpcio==1.76.0
"""

_PACKAGE = f'''\
"""A stand-in for grpcio, written by orbit-net grpcio-wheel: this module replaces itself with orbit_net.grpcio."""

{STAND_IN_MARK} = True
{{version}}
from orbit_net.grpcio import install

install()
'''
# It does not require orbit-net: an installer would look that name up on an index, where the package is not ours.
_METADATA = """\
Metadata-Version: 2.1
Name: grpcio
Version: {version}
Summary: Not grpcio: a local stand-in that makes 'import grpc' import orbit_net.grpcio
Classifier: Private :: Do Not Upload
Provides-Extra: protobuf
"""
_WHEEL = "Wheel-Version: 1.0\nGenerator: orbit-net\nRoot-Is-Purelib: true\nTag: py3-none-any\n"


def add_to(commands: _SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the subcommand to the parser of ``orbit-net``."""
    parser = commands.add_parser(
        "grpcio-wheel",
        help=COMMANDS["grpcio-wheel"].help,
        description=_DESCRIPTION,
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--out", type=output_folder, required=True, metavar="DIR", help="the folder for the wheel")
    parser.add_argument(
        "--version",
        type=_version,
        default=_default_version,
        metavar="X.Y.Z",
        help="the package's version and grpc.__version__, for a pin or an upper bound (default: %(default)s)",
    )
    parser.set_defaults(run=run)


def _version(given: str) -> str:
    # Three parts, because google-api-core misreads a version with two.
    if not re.fullmatch(r"(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*)){2}((a|b|rc)(0|[1-9][0-9]*))?", given):
        raise argparse.ArgumentTypeError(f"invalid version {given!r}: expected three numbers, such as 1.76.0")
    return given


def run(options: argparse.Namespace) -> int:
    """Run the subcommand and return its exit status."""
    version = f"{options.version}+orbit"
    path = options.out / f"grpcio-{version}-py3-none-any.whl"
    try:
        options.out.mkdir(parents=True, exist_ok=True)
        path.write_bytes(_wheel(version))
    except OSError as error:
        raise CommandError(f"cannot write {path}: {error.strerror}") from error
    print(printable(str(path)))
    return 0


def _wheel(version: str) -> bytes:
    """Return the archive. It has no time stamps and no compression, so its hash can be kept in a lock file."""
    info = f"grpcio-{version}.dist-info"
    public = version.partition("+")[0]
    override = "" if public == _default_version else f'__version__ = "{public}"\n'
    files = {
        "grpc/__init__.py": _PACKAGE.format(version=override),
        f"{info}/METADATA": _METADATA.format(version=version),
        f"{info}/WHEEL": _WHEEL,
    }
    record = [f"{name},sha256={_digest(text)},{len(text.encode())}\n" for name, text in files.items()]
    files[f"{info}/RECORD"] = "".join([*record, f"{info}/RECORD,,\n"])
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, text in files.items():
            entry = zipfile.ZipInfo(name)
            entry.create_system, entry.external_attr = 3, 0o100644 << 16  # Unix, a readable file
            archive.writestr(entry, text)
    return buffer.getvalue()


def _digest(text: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).rstrip(b"=").decode()
