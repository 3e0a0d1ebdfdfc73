"""buf projects as inputs, and agreement with buf itself."""

import os
import subprocess
import sysconfig
from pathlib import Path

import pytest

from orbit_net.compiler.sources.inputs import find_inputs
from support.node_tools import node_tool

PROTOS = {
    "api/shop/shop.proto": 'package shop; import "money/money.proto"; message Item { money.Money price = 1; }',
    "api/draft/broken.proto": "not a proto",
    "lib/money/money.proto": "package money; message Money {}",
}
V2 = "version: v2\nmodules:\n  - path: api\n    excludes: [api/draft]\n  - path: ./lib/\n"
CONFIGS = {
    "v2": {"buf.yaml": V2},
    "includes": {"buf.yaml": V2.replace("excludes: [api/draft]", "includes: [api/shop]")},
    "windows": {"buf.yaml": "\ufeff" + V2.replace("\n", "\r\n")},
    "v1": {
        "buf.work.yaml": "version: v1\ndirectories: [api, lib]",
        "api/buf.yaml": "version: v1\nbuild:\n  excludes: [draft]",
    },
    "v1beta1": {"buf.yaml": "version: v1beta1\nbuild: {roots: [api, lib], excludes: [api/draft]}"},
}


def _buf(*arguments):
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]])
    environment = {**os.environ, "PATH": path, "BUF_CACHE_DIR": os.path.abspath(".cache")}
    subprocess.run([node_tool("buf"), *arguments], env=environment, check=True)


@pytest.mark.slow
@pytest.mark.parametrize("config", CONFIGS)
def test_gen_finds_the_modules_and_honours_their_excludes(here, imported, config):
    here.add(PROTOS | CONFIGS[config])
    assert here.gen() == here.gen("--check", ".") == here.gen("--check", next(iter(CONFIGS[config]))) == 0
    assert imported("shop").Item.parse(b"\n\0").price == imported("money").Money()


@pytest.mark.slow
@pytest.mark.parametrize("config", ["v1", "v2"])
def test_one_module_of_a_workspace_imports_from_the_others(here, config):
    here.add(PROTOS | CONFIGS[config])
    assert find_inputs(["api"], []).names == ("shop/shop.proto",)
    assert here.gen("api") == 0


@pytest.mark.slow
@pytest.mark.wine_gap("symbolic links")
def test_buf_module_search_follows_symlinks_without_looping(here):
    here.add({"api/buf.yaml": "version: v2", "other/a.proto": ""})
    Path("api/linked").symlink_to("../other")
    Path("other/back").symlink_to("../api")
    assert find_inputs(["api"], []).names == ("linked/a.proto",)


def test_registry_dependency_is_named_with_the_command_that_exports_it(here):
    here.add(PROTOS | {"buf.yaml": V2 + "deps: [buf.build/acme/units]", "api/a.proto": 'import "units/u.proto";'})
    assert here.gen() == 1
    assert "buf export buf.build/acme/units --output deps" in here.errors
    here.add({"deps/units/u.proto": ""})
    assert here.gen("-Ideps") == 0


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({"buf.yaml": "version: v3"}, "version"),
        ({"buf.yaml": "version: v2\nmodules: ["}, "buf.yaml:2:"),
        ({"buf.yaml": "- a"}, "mapping"),
        ({"buf.yaml": "version: v2\nmodules: api"}, "list"),
        ({"buf.yaml": V2.replace("v2", "v1")}, "modules"),
        ({"buf.yaml": V2.replace("./lib/", "../lib")}, "../lib"),
        ({"buf.yaml": V2.replace("./lib/", "gone")}, "gone"),
        ({"buf.yaml": V2.replace("api/draft", "draft")}, "not in the module"),
        ({"buf.yaml": V2.replace("excludes", "exclude")}, "exclude"),
        ({"buf.work.yaml": "version: v1"}, "directories"),
        ({"buf.yaml": V2, "lib/shop/shop.proto": ""}, "also imported"),
        ({"buf.yaml": V2, "api/a.proto": 'import "draft/b.proto";', "api/draft/b.proto": ""}, "draft/b.proto"),
    ],
)
def test_invalid_buf_project_is_rejected_with_the_cause(here, files, cause):
    here.add(PROTOS | files)
    assert here.gen() == 1
    assert cause in here.errors


def test_gen_without_inputs_or_a_buf_project_is_a_usage_error(here):
    with pytest.raises(SystemExit, match="2"):
        here.gen()


@pytest.mark.slow
@pytest.mark.parametrize("config", CONFIGS)
def test_codegen_selects_the_same_proto_files_as_buf_build(here, config):
    here.add(PROTOS | CONFIGS[config])
    _buf("build", "-o", "image.binpb")
    assert sorted(find_inputs(["image.binpb"], []).names) == sorted(find_inputs(["."], []).names)


WITH_OPTIONS = """package shop;
import "google/protobuf/timestamp.proto"; import "google/protobuf/descriptor.proto"; import "shop/shop.proto";
message Rule { oneof pattern { string get = 1; } string body = 2; repeated int32 codes = 3; }
extend google.protobuf.MethodOptions { Rule rule = 5001; int32 cost = 5000; }
extend google.protobuf.FieldOptions { int32 hint = 5000 [retention = RETENTION_SOURCE]; }
// A sale.
message Sale { google.protobuf.Timestamp at = 1 [(hint) = 1]; map<string, Item> items = 2; optional int32 n = 3; }
service Shop {
  rpc Get(Item) returns (Sale) {
    option (rule) = { body: "*" get: "/a" codes: [1, 2] }; option (cost) = 1; option deprecated = true;
  }
  rpc Put(Sale) returns (Item) {}
}"""


@pytest.mark.release
def test_sources_buf_image_and_buf_generate_give_the_same_files(here):
    plugin = "{local: protoc-gen-orbit_net, out: by_buf, opt: [messages, out=by_buf], strategy: all}"
    here.add(
        PROTOS | {"buf.yaml": V2, "api/sale.proto": WITH_OPTIONS, "buf.gen.yaml": f"version: v2\nplugins: [{plugin}]"}
    )
    _buf("generate")
    _buf("build", "-o", "image.binpb.gz")
    assert here.gen() == here.gen("--out=by_image", "image.binpb.gz") == 0
    assert here.output() == here.output("by_buf") == here.output("by_image")
