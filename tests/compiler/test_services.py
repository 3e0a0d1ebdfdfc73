"""Generated stubs and service bases: their text, annotations, docstrings and calls."""

from __future__ import annotations

import ast
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from types import ModuleType, NoneType
from typing import Any, Unpack, get_overloads, get_type_hints

import pytest
from grpclib.const import Cardinality, Status
from grpclib.exceptions import GRPCError

from orbit_net import sync
from orbit_net.client import CallOptions, Channel, ClientStream, ResponseStream, Stub, UnaryCall
from orbit_net.compiler.emitters.comments import docstring
from orbit_net.compiler.naming.reserved_names import METHODS
from orbit_net.errors import EncodeError, MessageTypeError
from orbit_net.server import Server, ServerStream, Service

pytestmark = pytest.mark.anyio

GOLDEN = Path(__file__).parent / "golden" / "acme_shop_v1_services.txt"


def test_generated_services_match_the_golden_file(request, generated: dict[str, str]) -> None:
    text = generated["acme/shop/v1/services.py"]
    if request.config.getoption("record"):
        GOLDEN.write_text(text, encoding="utf-8")
    assert text == GOLDEN.read_text(encoding="utf-8"), "if this change is intended, run make record"


def test_proto_package_without_services_generates_no_services_module(generated: dict[str, str]) -> None:
    """A package gets a module of stubs only if it has services."""
    assert "acme/common/__init__.py" in generated
    assert "acme/common/services.py" not in generated


def test_generated_message_module_contains_no_grpc_code(generated: dict[str, str]) -> None:
    text = generated["acme/shop/v1/__init__.py"]
    assert "class ShopStub" not in text
    assert "class ShopBase" not in text
    assert "grpc" not in text


def test_well_known_types_are_generated_without_their_comments(generated: dict[str, str]) -> None:
    assert "class Timestamp(" in generated["google/protobuf/__init__.py"]
    assert "leap" not in generated["google/protobuf/__init__.py"].lower()


def test_services_module_exports_only_stubs_and_bases(services: ModuleType) -> None:
    assert services.__all__ == ["IdleBase", "IdleStub", "OddBase", "OddStub", "ShopBase", "ShopStub"]
    for name in services.__all__:
        assert issubclass(getattr(services, name), Stub if name.endswith("Stub") else Service)


def test_service_mapping_has_each_route_with_its_cardinality_and_types(
    services: ModuleType, shop: ModuleType, load: Callable[[str], ModuleType]
) -> None:
    mapping = services.ShopBase().__mapping__()
    money = load("acme.common").Money
    assert {route: tuple(handler)[1:] for route, handler in mapping.items()} == {
        "/acme.shop.v1.Shop/Find": (Cardinality.UNARY_UNARY, shop.Item, shop.Item),
        "/acme.shop.v1.Shop/ListOffers": (Cardinality.UNARY_STREAM, shop.Item, shop.ItemOffer),
        "/acme.shop.v1.Shop/SumUp": (Cardinality.STREAM_UNARY, shop.Item, shop.Receipt),
        "/acme.shop.v1.Shop/Haggle": (Cardinality.STREAM_STREAM, shop.ItemOfferCondition, money),
    }


def test_generated_service_uses_the_right_message_classes_despite_name_clashes(
    services: ModuleType, shop: ModuleType, load: Callable[[str], ModuleType]
) -> None:
    """Messages called like our own imports, like the module's classes, or like each other are told apart."""
    mapping = services.OddBase().__mapping__()
    google = load("google.protobuf")
    assert {route.rpartition("/")[2]: tuple(handler)[2:] for route, handler in mapping.items()} == {
        "Import": (google.Empty, google.Timestamp),
        "float": (shop.Status, load("acme.common").Status),
        "GetHTTPStatus2": (shop.Stub, shop.ResponseStream),
        "Metadata": (shop.Status, shop.Status),
        "_unary_unary": (shop.OddStub, shop.OddStub),
    }


def test_rpc_named_like_a_keyword_or_stub_attribute_gets_an_underscore(services: ModuleType) -> None:
    methods = {name for name in vars(services.OddStub) if not name.startswith("__")}
    assert methods == {"import_", "float", "get_http_status_2", "metadata", "_unary_unary_"}


def test_service_without_rpcs_has_an_empty_mapping(services: ModuleType) -> None:
    assert services.IdleBase().__mapping__() == {}


def _hints(function: Callable[..., Any]) -> dict[str, Any]:
    return get_type_hints(function)


def test_stub_methods_are_annotated_by_cardinality(
    services: ModuleType, shop: ModuleType, load: Callable[[str], ModuleType]
) -> None:
    stub, item, offer = services.ShopStub, shop.Item, shop.ItemOffer
    money, condition = load("acme.common").Money, shop.ItemOfferCondition
    options = {"options": Unpack[CallOptions]}
    assert _hints(stub.find) == {"request": item, **options, "return": UnaryCall[item]}
    assert _hints(stub.list_offers) == {"request": item, **options, "return": ResponseStream[offer]}
    requests = Iterable[item] | AsyncIterable[item]
    assert _hints(stub.sum_up) == {"requests": requests, **options, "return": UnaryCall[shop.Receipt]}
    block, iterable = get_overloads(stub.haggle)
    assert _hints(block) == {"requests": NoneType, **options, "return": ClientStream[condition, money]}
    requests = Iterable[condition] | AsyncIterable[condition]
    assert _hints(iterable) == {"requests": requests, **options, "return": ResponseStream[money]}


def test_service_base_methods_are_annotated_by_cardinality(
    services: ModuleType, shop: ModuleType, load: Callable[[str], ModuleType]
) -> None:
    base, item, money = services.ShopBase, shop.Item, load("acme.common").Money
    assert _hints(base.find) == {"request": item, "return": item}
    assert _hints(base.list_offers) == {"request": item, "return": Awaitable[None] | AsyncIterator[shop.ItemOffer]}
    assert _hints(base.sum_up) == {"requests": AsyncIterator[item], "return": shop.Receipt}
    assert _hints(base.haggle) == {
        "stream": ServerStream[shop.ItemOfferCondition, money],
        "return": Awaitable[None] | AsyncIterator[money],
    }


@pytest.mark.parametrize("owner", ["ShopStub", "ShopBase"])
def test_proto_comments_become_docstrings_verbatim(services: ModuleType, owner: str) -> None:
    shop = getattr(services, owner)
    assert inspect.getdoc(shop) == (
        'Sells things.\n\nSays "hello" first, and its paths look like C:\\shop; quotes as in """this""" do no harm.'
    )
    assert inspect.getdoc(shop.find) == "Finds one item by its name."
    assert inspect.getdoc(shop.list_offers) == 'One offer after the other, "cheapest first"'
    assert inspect.getdoc(shop.sum_up) == "Counts what it gets:\n- the items,\n- the money."


def test_docstring_of_an_uncommented_rpc_names_its_route(services: ModuleType) -> None:
    assert inspect.getdoc(services.OddStub) == "Calls the service ``acme.shop.v1.Odd``."
    assert inspect.getdoc(services.OddStub.import_) == "Call ``/acme.shop.v1.Odd/Import``."
    assert inspect.getdoc(services.OddBase.import_) == "Answer ``/acme.shop.v1.Odd/Import``."


@pytest.mark.anyio
async def test_methods_are_unimplemented_until_overridden(services: ModuleType, shop: ModuleType) -> None:
    """A method of a base raises UNIMPLEMENTED and names its route."""
    base = services.ShopBase()
    with pytest.raises(GRPCError, match=r"/acme\.shop\.v1\.Shop/Find is not implemented") as caught:
        await base.find(shop.Item())
    assert caught.value.status is Status.UNIMPLEMENTED
    for method in (base.list_offers, base.haggle):
        with pytest.raises(GRPCError) as caught:
            method(shop.Item())
        assert caught.value.status is Status.UNIMPLEMENTED


OPTIONS = Unpack[CallOptions]


@pytest.fixture
def blocking(load: Callable[[str], ModuleType]) -> ModuleType:
    """The blocking stubs of acme.shop.v1."""
    return load("acme.shop.v1.services_sync")


def test_blocking_stubs_have_the_methods_and_docstrings_of_async_stubs(
    blocking: ModuleType, services: ModuleType
) -> None:
    assert blocking.__all__ == [name for name in services.__all__ if name.endswith("Stub")]
    for name in blocking.__all__:
        here, there = getattr(blocking, name), getattr(services, name)
        assert issubclass(here, sync.Stub)
        assert _documented(here) == _documented(there)


def _documented(stub: type[Any]) -> dict[str, str | None]:
    methods = {name: inspect.getdoc(value) for name, value in vars(stub).items() if inspect.isfunction(value)}
    return {"": inspect.getdoc(stub), **methods}


def test_blocking_stub_methods_are_annotated_by_cardinality(
    blocking: ModuleType, shop: ModuleType, load: Callable[[str], ModuleType]
) -> None:
    stub, item, condition, money = blocking.ShopStub, shop.Item, shop.ItemOfferCondition, load("acme.common").Money
    assert get_type_hints(stub.find) == {"request": item, "options": OPTIONS, "return": item}
    assert get_type_hints(stub.list_offers) == {
        "request": item,
        "options": OPTIONS,
        "return": sync.ResponseStream[shop.ItemOffer],
    }
    assert get_type_hints(stub.sum_up) == {"requests": Iterable[item], "options": OPTIONS, "return": shop.Receipt}
    assert get_type_hints(stub.haggle) == {
        "requests": Iterable[condition] | None,
        "options": OPTIONS,
        "return": sync.ClientStream[condition, money] | sync.ResponseStream[money],
    }


def test_blocking_stub_annotations_resolve_despite_clashing_names(blocking: ModuleType) -> None:
    for name in blocking.__all__:
        for method in vars(getattr(blocking, name)).values():
            if inspect.isfunction(method):
                assert get_type_hints(method)["options"] == OPTIONS


def test_attributes_of_the_blocking_stub_are_reserved_rpc_names() -> None:
    assert set(dir(sync.Stub(sync.Channel("localhost:1")))) <= METHODS


def _shop(services: ModuleType, shop: ModuleType, haggle: Any) -> Any:
    class Shop(services.ShopBase):  # type: ignore[misc, name-defined]
        async def find(self, request: Any) -> Any:
            return shop.Item(name=request.name.upper())

        async def list_offers(self, request: Any) -> AsyncIterator[Any]:
            for cents in range(3):
                yield shop.ItemOffer(cents=cents)

        async def sum_up(self, requests: AsyncIterator[Any]) -> Any:
            return shop.Receipt(count=len([item async for item in requests]))

    Shop.haggle = haggle
    return Shop()


@pytest.mark.parametrize("form", ["coroutine", "generator"])
async def test_generated_stub_and_service_handle_all_four_rpc_kinds(
    services: ModuleType, shop: ModuleType, load: Any, form: str
) -> None:
    money = load("acme.common").Money

    async def on_stream(self: Any, stream: Any) -> None:
        async for condition in stream:
            await stream.send_message(money(currency=condition.text))

    async def replies(self: Any, stream: Any) -> AsyncIterator[Any]:
        async for condition in stream:
            yield money(currency=condition.text)

    served = _shop(services, shop, on_stream if form == "coroutine" else replies)
    async with Server([served]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            stub = services.ShopStub(channel)
            assert await stub.find(shop.Item(name="lamp")) == shop.Item(name="LAMP")
            assert [offer.cents async for offer in stub.list_offers(shop.Item())] == [0, 1, 2]
            assert await stub.sum_up([shop.Item()] * 4) == shop.Receipt(count=4)
            async with stub.haggle() as stream:
                for text in ("a", "b"):
                    await stream.send_message(shop.ItemOfferCondition(text=text))
                    assert await stream.recv_message() == money(currency=text)
                await stream.end()
                assert await stream.recv_message() is None


async def test_generated_stub_rejects_requests_of_the_wrong_type(
    services: ModuleType, shop: ModuleType, load: Any
) -> None:
    async with Server([_shop(services, shop, None)]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            stub = services.ShopStub(channel)
            for given in (shop.Receipt(), {"name": "lamp"}, None, b"", shop.Item):
                for call in (
                    lambda given=given: stub.find(given),
                    lambda given=given: _all(stub.list_offers(given)),
                    lambda given=given: stub.sum_up([shop.Item(), given]),
                ):
                    with pytest.raises(EncodeError) as caught:
                        await call()
                    assert isinstance(caught.value, TypeError)
                    assert f"Item, not {type(given).__name__}" in str(caught.value)
            async with stub.haggle() as stream:
                with pytest.raises(MessageTypeError, match=r"ItemOfferCondition, not Item$"):
                    await stream.send_message(shop.Item())
            for requests in (shop.Item(), None, 5):
                with pytest.raises(TypeError, match="iterable of Item"):
                    await stub.sum_up(requests)
            assert await stub.find(shop.Item(name="lamp")) == shop.Item(name="LAMP")


async def test_response_of_the_wrong_type_fails_the_call_and_is_logged(
    services: ModuleType, shop: ModuleType, caplog: pytest.LogCaptureFixture
) -> None:
    class Shop(services.ShopBase):  # type: ignore[misc, name-defined]
        async def find(self, request: Any) -> Any:
            return shop.Receipt()

        async def list_offers(self, request: Any) -> AsyncIterator[Any]:
            yield shop.Receipt()

        async def sum_up(self, requests: AsyncIterator[Any]) -> Any:
            return None

        async def haggle(self, stream: Any) -> None:
            await stream.send_message({})

    async with Server([Shop()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            stub = services.ShopStub(channel)
            for call, text in (
                (lambda: stub.find(shop.Item()), "Item, not Receipt"),
                (lambda: _all(stub.list_offers(shop.Item())), "ItemOffer, not Receipt"),
                (lambda: stub.sum_up([]), "Receipt, not NoneType"),
                (lambda: _enter(stub.haggle()), "Money, not dict"),
            ):
                caplog.clear()
                with pytest.raises(GRPCError):
                    await call()
                [record] = [record for record in caplog.records if record.exc_info]
                assert record.exc_info is not None
                assert text in str(record.exc_info[1])


async def test_stub_that_declares_no_request_type_sends_what_it_is_given(
    shop: ModuleType, services: ModuleType
) -> None:
    async with Server([_shop(services, shop, None)]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            stub = Stub(channel)
            reply = await stub._unary_unary("/acme.shop.v1.Shop/Find", shop.Item(name="a"), shop.Item)
            assert reply == shop.Item(name="A")
            replies = stub._unary_stream("/acme.shop.v1.Shop/ListOffers", shop.Item(), shop.ItemOffer)
            assert [offer.cents async for offer in replies] == [0, 1, 2]


async def test_generated_base_without_overrides_returns_unimplemented(services: ModuleType, shop: ModuleType) -> None:
    async with Server([services.ShopBase()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            stub = services.ShopStub(channel)
            for call in (
                lambda: stub.find(shop.Item()),
                lambda: _all(stub.list_offers(shop.Item())),
                lambda: stub.sum_up([]),
                lambda: _enter(stub.haggle()),
            ):
                with pytest.raises(GRPCError, match="is not implemented") as caught:
                    await call()
                assert caught.value.status is Status.UNIMPLEMENTED


async def _all(replies: Any) -> None:
    async for _ in replies:
        pass


async def _enter(stream: Any) -> None:
    async with stream:
        await stream.send_request(end=True)
        await stream.recv_message()


@pytest.mark.parametrize(
    "text",
    [
        "One line.",
        "Two\nlines.",
        "A paragraph.\n\n    Indented after a blank line.\n\nThe end.",
        'Ends with a "quote"',
        'Ends with three """',
        'Six """""" and a backslash \\',
        r"Escapes: \n \x00 \N{DASH} \"",
        "Control characters: \x00 \x0c \r \x7f and \u2028.",
        "Other scripts: grüße 你好 🚀.",
        '"',
        "\\",
    ],
)
@pytest.mark.parametrize("indent", ["", "    ", "        "])
def test_generated_docstring_literal_evaluates_to_the_comment_text(text: str, indent: str) -> None:
    literal = docstring(text, indent)
    assert literal.startswith(f'{indent}"""')
    assert inspect.cleandoc(ast.literal_eval(literal.strip())) == inspect.cleandoc(text)
