"""The group's requests and outcomes have the bytes that 0.14.0 sends and stores."""

import json

import pytest

from orbit_net._actors.replicated.protocol import (
    ROUTES_WITHOUT_CLASSES,
    CallRequest,
    Failed,
    Fired,
    Held,
    Lack,
    Lane,
    decode_outcome,
    encode_outcome,
)
from orbit_net._transports.group.dispatch import Dispatcher
from orbit_net._transports.group.entries import encode_part
from orbit_net._transports.group.swap import SWAP_ROUTES, SwapRequest, version_of
from orbit_net._transports.transactions.replicated.requests import (
    FinishRequest,
    LookUpRequest,
    MoveRequest,
    OpenRequest,
    ResolveRequest,
    commit_request,
)

CALL = CallRequest("call", "Wallet", "ann", "pay", "[1]", "", Lane("row", 7, False, False), "a", False)
REQUESTS = {
    '["call","Wallet","ann","pay","[1]","",["row",7,false,false],"a",false]': CALL.encoded(),
    '["swap",{"row":0},{"row":null}]': SwapRequest("swap", {"row": 0}, {"row": None}),
    '["commit",[],null,null,[]]': commit_request([]),
    '["resolve","id","a"]': ResolveRequest("resolve", "id", "a"),
    '["finish",["id"]]': FinishRequest("finish", ["id"]),
    '["move","Stock",{"k":"1"},null]': MoveRequest("move", "Stock", {"k": "1"}, None),
    '["open","Stock"]': OpenRequest("open", "Stock"),
    '["look up"]': LookUpRequest(),
}
OUTCOMES = {
    "null": None,
    '"5"': "5",
    '["failed", "why", "python", ""]': Failed("why", "python", ""),
    '["lacks", "Wallet", "pay", 2]': Lack("Wallet", "pay", 2),
    '["held", "row"]': Held("row"),
    '["fired", "expire", "_expire", 9, null]': Fired("expire", "_expire", 9, None),
}


@pytest.mark.parametrize(("text", "request_"), REQUESTS.items(), ids=REQUESTS)
def test_request_is_an_array_led_by_its_kind(text, request_):
    assert encode_part(None, request_) == f"+[null,{text}]".encode()


@pytest.mark.parametrize(("text", "outcome"), OUTCOMES.items(), ids=OUTCOMES)
def test_outcome_is_read_back_with_its_type(text, outcome):
    found = decode_outcome(json.loads(text))
    assert (json.dumps(encode_outcome(outcome)), found, type(found)) == (text, outcome, type(outcome))


def test_default_route_serves_a_kind_that_no_own_part_has_and_replaces_none():
    requests = Dispatcher(lambda: {**ROUTES_WITHOUT_CLASSES, "swap": None})
    requests.add(SWAP_ROUTES)
    assert requests.evaluate(CALL, {}.get).result == ["lacks", "Wallet", "pay"]
    assert requests.evaluate(["swap", {}, {"row": "new"}], {}.get).writes == {"row": "new"}


def test_leader_evaluates_only_the_kinds_that_its_parts_have_added():
    requests, table = Dispatcher(), {"row": "old"}
    with pytest.raises(ValueError, match="not an EmbeddedNode"):
        requests.evaluate(CALL, table.get)
    requests.add(SWAP_ROUTES)
    with pytest.raises(ValueError, match="unknown kind"):
        requests.evaluate(CALL, table.get)
    requests.add(ROUTES_WITHOUT_CLASSES)
    assert requests.evaluate(CALL, table.get) == (False, ["lacks", "Wallet", "pay"], {})
    swaps = [["swap", {"row": version_of(text)}, {"row": "new"}] for text in ("old", None)]
    assert [requests.evaluate(swap, table.get).writes for swap in swaps] == [{"row": "new"}, {}]
