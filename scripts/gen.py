"""Generate orbit_net/proto from protos/, and what the examples and the tests of the codec use (``make gen``)."""

import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))  # this tree's compiler: an installed one may be older

from orbit_net._rpc.codec.pool import ORBIT_PACKAGES, WELL_KNOWN_FILES  # noqa: E402
from orbit_net.cli import main  # noqa: E402
from orbit_net.compiler.frontend import read_files  # noqa: E402
from orbit_net.compiler.frontend.wire import delimited  # noqa: E402
from orbit_net.compiler.frontend.writer import serialize  # noqa: E402
from orbit_net.compiler.sources.inputs import find_inputs  # noqa: E402

EXAMPLE = ROOT / "docs" / "examples" / "greeter"
LIBRARY = ROOT / "docs" / "examples" / "library"
CHAT = ROOT / "docs" / "examples" / "chat"
COUNTERS = ROOT / "docs" / "examples" / "counters"
PLACEMENT = ROOT / "docs" / "examples" / "placement"
CODEC = ROOT / "tests" / "rpc/codec" / "protos"
CODEC_OUT = ROOT / "tests" / "support" / "everything"
WELL_KNOWN = [f"google/protobuf/{name}.proto" for name in WELL_KNOWN_FILES]
"""``Any`` falls back on their generated classes."""


def _generate(protos: Path, out: Path, *options: str) -> int:
    files = sorted(map(str, protos.rglob("*.proto")))
    return main(["gen", f"--proto-path={protos}", f"--out={out}", *options, *files])


def _copy_public(protos: Path, out: Path) -> int:
    """Put the files that applications can import beside their classes, and so into the wheel."""
    for stale in list(out.rglob("*.proto")):
        stale.unlink()
    for package in ORBIT_PACKAGES:
        for file in protos.joinpath(*package.split(".")).glob("*.proto"):
            shutil.copyfile(file, out / file.relative_to(protos))
    return 0


def _describe(proto: str, out: Path) -> int:
    """Write the descriptor from which google.protobuf makes its classes."""
    *_, file = read_files(find_inputs([proto], [CODEC]))
    out.write_bytes(delimited(1, serialize(file, source_info=False)))  # a FileDescriptorSet
    return 0


if __name__ == "__main__":
    sys.exit(
        _generate(ROOT / "protos", ROOT / "orbit_net" / "proto", "--prune", *WELL_KNOWN)
        or _copy_public(ROOT / "protos", ROOT / "orbit_net" / "proto")
        or _generate(EXAMPLE, EXAMPLE / "generated")
        or _generate(LIBRARY, LIBRARY / "generated")
        or _generate(CHAT, CHAT / "generated")
        or _generate(COUNTERS, COUNTERS / "generated")
        or _generate(PLACEMENT, PLACEMENT / "generated")
        or _generate(CODEC, CODEC_OUT)
        or _describe("everything/v1/everything.proto", CODEC_OUT / "everything.binpb")
    )
