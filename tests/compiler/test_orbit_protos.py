"""An application's protos import Orbit's, and get the classes of ``orbit_net.proto``."""

import importlib
import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from orbit_net._rpc.codec.pool import ORBIT_PACKAGES
from orbit_net.codec import JsonCodec
from orbit_net.compiler import compile_protos, load_protos
from orbit_net.compiler.frontend import read_files, read_protos
from orbit_net.compiler.frontend.orbit_protos import find_orbit_proto
from orbit_net.compiler.frontend.wire import delimited
from orbit_net.compiler.naming.symbols import Symbols
from orbit_net.compiler.sources.inputs import Inputs
from orbit_net.errors import EncodeError
from orbit_net.orbit_rs import NodeId, NodeIdConverter
from orbit_net.proto.orbit.shared import NodeIdProto, NodeStatusProto
from orbit_net.protobuf import descriptor_of, from_google, to_google
from support.releases import ALL_COMMITS, check_out

SOURCES = Path(__file__).parents[2] / "protos"
NODE = "orbit/shared/node.proto"
WHERE = f'package depot; import "{NODE}"; message Where {{ orbit.shared.NodeIdProto node = 1; }}'
COPY = "package orbit.shared; message NodeIdProto { string key = 1; string namespace = 2; }"
DEPOT = f"""
syntax = "proto3";
package depot;
import "google/protobuf/any.proto";
import "{NODE}";
message NodeIdProto {{}}
message Where {{
  orbit.shared.NodeIdProto node = 1;
  map<string, orbit.shared.NodeIdProto> orbit_shared = 2;
  orbit.shared.NodeStatusProto status = 3;
  google.protobuf.Any extra = 4;
}}
service Depot {{ rpc Find(orbit.shared.NodeIdProto) returns (NodeIdProto); }}
"""
A = NodeIdConverter.to_proto(NodeId("a"))


@pytest.fixture(scope="module")
def loaded(tmp_path_factory):
    folder = tmp_path_factory.mktemp("protos")
    (folder / "depot.proto").write_text(DEPOT, "utf-8")
    return load_protos(folder)


def test_fields_take_and_return_the_installed_classes(loaded):
    where = loaded.depot.Where(node=A, orbit_shared={"a": A}, status=NodeStatusProto.DRAINING)
    assert not hasattr(loaded, "orbit")
    for twin in (where.parse(bytes(where)), where.from_json(where.to_json())):
        assert twin == where
        assert NodeIdConverter.from_proto(twin.node) == NodeId("a")
        assert twin.status is NodeStatusProto.DRAINING


def test_method_takes_the_installed_class_beside_an_own_one_of_the_same_name(loaded):
    [handler] = loaded.depot.services.DepotBase().__mapping__().values()
    assert (handler.request_type, handler.reply_type) == (NodeIdProto, loaded.depot.NodeIdProto)


def test_any_of_the_application_unpacks_an_installed_class(loaded):
    where = loaded.depot.Where(extra=loaded.google.protobuf.Any.pack(A))
    assert where.from_json(where.to_json()).extra.unpack() == A


@pytest.mark.slow
def test_messages_and_methods_with_installed_classes_have_descriptors(loaded):
    where = loaded.depot.Where(node=A)
    assert from_google(to_google(where), type(where)) == where
    call = SimpleNamespace(_request_type=NodeIdProto, method="/depot.Depot/Find")
    assert descriptor_of(call).input_type.full_name == "orbit.shared.NodeIdProto"


def test_error_about_two_classes_of_one_name_shows_their_modules(loaded):
    other = loaded.depot.NodeIdProto()
    where = loaded.depot.Where(node=other)
    names = r"orbit_net\.proto\.orbit\.shared\.NodeIdProto, (got|not) \w+\.depot\.NodeIdProto"
    for encode in (where.__bytes__, where.to_json, lambda: JsonCodec().encode(other, NodeIdProto)):
        with pytest.raises(EncodeError, match=names):
            encode()


def test_each_public_file_is_installed_and_its_types_resolve_to_their_classes():
    paths = [path for package in ORBIT_PACKAGES for path in SOURCES.joinpath(*package.split(".")).glob("*.proto")]
    names = [path.relative_to(SOURCES).as_posix() for path in paths]
    for name, path in zip(names, paths, strict=True):
        assert find_orbit_proto(name).read_bytes() == path.read_bytes(), "run 'make gen'"
    files = read_files(Inputs(tuple(names), ()))
    for file in files:
        file.installed = file.name in names
    for node, target in Symbols(files).items():
        if node.file.installed:
            module = importlib.import_module(f"{target.root}.{target.package}")
            assert getattr(module, target.name).__proto_name__ == node.full_name


@pytest.mark.parametrize("name", ["orbit/keyspace/keyspace.proto", "orbit/shared/__init__.py", "orbit/shared/no.proto"])
def test_other_files_are_not_found(name, here):
    here.add({"protos/depot.proto": f'import "{name}";'})
    assert here.gen("protos") == 1
    assert "is below no proto path" in here.errors


def test_on_path_output_imports_the_installed_classes(here):
    here.add({"protos/depot.proto": WHERE})
    assert here.gen("--on-path", "protos") == 0
    assert "from orbit_net.proto.orbit import shared" in here.output()["depot/__init__.py"]
    assert not Path("out/orbit").exists()


def test_identical_copy_is_generated_from_a_proto_path_an_input_or_a_descriptor_set(here):
    here.add({"protos/depot.proto": WHERE})
    shutil.copytree(SOURCES / "orbit/shared", "copy/orbit/shared")
    descriptors = read_protos(Inputs(("depot.proto",), (Path("protos"),)))
    Path("set.binpb").write_bytes(b"".join(delimited(1, one) for one in descriptors))
    copied = compile_protos(["protos"], [Path("copy")])
    assert "class NodeIdProto(" in copied["orbit/shared/__init__.py"]
    assert "orbit_net.proto" not in copied["depot/__init__.py"]
    assert compile_protos(["protos", NODE]) == copied
    assert compile_protos(["set.binpb"]) == copied


def without_comments(folder):
    for path in folder.rglob("*.proto"):
        path.write_text(re.sub(r"//.*", "", path.read_text("utf-8")), "utf-8")


@pytest.mark.parametrize("commit", [None, *(pytest.param(one, marks=pytest.mark.slow) for one in ALL_COMMITS)])
def test_copy_of_any_release_is_recognised_by_its_place_and_not_by_its_comments(commit, here):
    """The copy gets classes of its own, whether its comments are the installed ones, a release's, or none."""
    source = SOURCES if commit is None else check_out(commit, Path("release"), "protos") / "protos"
    shutil.copytree(source / "orbit/shared", "copy/orbit/shared")
    here.add({"protos/depot.proto": WHERE})
    commented = compile_protos(["protos"], [Path("copy")])
    without_comments(Path("copy"))
    bare = compile_protos(["protos"], [Path("copy")])
    assert commented != bare
    assert commented.keys() == bare.keys()
    assert commented["depot/__init__.py"] == bare["depot/__init__.py"]
    assert "orbit_net.proto" not in bare["depot/__init__.py"]
    assert all("class NodeIdProto(" in output["orbit/shared/__init__.py"] for output in (commented, bare))


@pytest.mark.slow
def test_copy_with_other_comments_has_the_descriptor_and_the_encoding_of_the_installed_file(here):
    """Descriptor pools reject two files of one name unless they are equal."""
    shutil.copytree(SOURCES / "orbit/shared", "copy/orbit/shared")
    without_comments(Path("copy"))
    copied = load_protos(Path("copy")).orbit.shared.NodeIdProto
    assert copied is not NodeIdProto
    assert descriptor_of(copied).file.serialized_pb == descriptor_of(NodeIdProto).file.serialized_pb
    assert from_google(to_google(A), copied).key == "a"


def test_installed_file_that_imports_a_copy_is_generated_too(here):
    lease = 'import "orbit/shared/addressable.proto"; message Held { orbit.shared.AddressableLeaseProto lease = 1; }'
    here.add({"protos/held.proto": lease, f"copy/{NODE}": COPY})
    assert "class AddressableLeaseProto(" in compile_protos(["protos"], [Path("copy")])["orbit/shared/__init__.py"]


def test_copy_of_an_earlier_run_is_not_dropped_for_the_installed_file(here):
    here.add({f"first/{NODE}": COPY, "second/more.proto": "package orbit.shared; message More {}"})
    assert here.gen("first") == 0
    assert here.gen("second") == 1
    assert f"has classes from {NODE}" in here.errors
