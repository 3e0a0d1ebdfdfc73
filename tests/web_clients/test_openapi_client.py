"""A client that openapi-python-client generates from the OpenAPI document."""

import pytest

from orbit_net.cli import main
from orbit_net.server import Server
from support.shop import PROTO, shop
from support.web_clients import TOOLS, run, run_against

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.once]

PROGRAM = """
import importlib, io, json, sys
from shop import AuthenticatedClient, Client, models, types

def call(name, *path, client=AuthenticatedClient(sys.argv[1], token="t"), **options):
    return importlib.import_module(f"shop.api.shop_v_1_shop.shop_v_1_shop_{name}").sync(*path, client=client, **options)

lamp = models.ShopV1Product(display_name="Lamp")
print(json.dumps([
    call("create_product", body=lamp).owner,
    call("create_product_connect", body=lamp, client=Client(sys.argv[1])).code,
    call("search", tags=["a", "b"], deleted=True, near_city="Oslo").to_dict(),
    call("update_product", "a", body=models.ShopV1ProductPatch(code="1")).paths,
    call("put_manual", "a", body=types.File(io.BytesIO(b"bc"))).payload.read().decode(),
    call("watch_products", tags=["a"]).splitlines()[0],
]))
"""


async def test_a_generated_client_calls_each_kind_of_route(tmp_path):
    options = [f"-I{PROTO.parent}", f"--out={tmp_path / 'out'}", f"--openapi={tmp_path / 'api.json'}"]
    assert main(["gen", *options, str(PROTO)]) == 0
    (tmp_path / "config.json").write_text('{"post_hooks": []}', "utf-8")
    options = ["--path=api.json", "--config=config.json", "--meta=none", "--output-path=shop", "--fail-on-warning"]
    run(TOOLS / "bin" / "openapi-python-client", "generate", *options, cwd=tmp_path)
    assert await run_against(Server([shop()], web=True), TOOLS / "bin" / "python", "-c", PROGRAM, cwd=tmp_path) == [
        "Bearer t",
        "unauthenticated",
        {"tags": ["a", "b"], "deleted": True, "near": {"city": "Oslo"}},
        ["pin"],
        "abc",
        'data: {"displayName":"a"}',
    ]
