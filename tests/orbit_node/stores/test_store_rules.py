"""The stored form of a store's identity, the rules that compare identities, and the timing of the store's health."""

from dataclasses import replace
from pathlib import Path

import pytest

from orbit_net._orbit_node.node.store.guard import StoreHealth
from orbit_net._orbit_node.node.store.record import record_save, recorded_save
from orbit_net._orbit_node.node.store.rules import (
    Outage,
    StoreClaim,
    WrongStore,
    check_peers,
    check_record,
    next_outage,
)
from orbit_net._orbit_node.stores.identity import Identity, decode_identity
from orbit_net._transports.common.wal.folders import NODE, check_folder
from orbit_net.errors import StorageError
from orbit_net.model import NodeId

STORED = (Path(__file__).parents[2] / "releases" / "data" / "store-1.json").read_bytes()
X, Y = "a" * 16, "b" * 16


def test_last_save_format_1_is_read_and_written(tmp_path):
    stored = (Path(__file__).parents[2] / "releases" / "data" / "last-save-1.json").read_bytes()
    identity = decode_identity(STORED, "f")
    file = tmp_path / ".last-save.json"
    record_save(tmp_path, identity, "Wallet/ann", 3)
    assert file.read_bytes() == stored
    check_folder(tmp_path, NODE)
    assert recorded_save(tmp_path, identity) == ("Wallet/ann", 3)
    assert recorded_save(tmp_path, Identity(identity.id, 8)) is None
    assert recorded_save(tmp_path, Identity(X, 7)) is None
    file.write_bytes(stored.replace(b'"format":1', b'"format":2'))
    assert recorded_save(tmp_path, identity) is None


def test_store_identity_format_1_is_read_and_written():
    identity = Identity("5f0c2a9e41d7b386", 7, {"93ab0000000000ff": 4, "0123456789abcdef": None})
    assert decode_identity(STORED, "f") == decode_identity(b"\xef\xbb\xbf" + STORED + b"\r\n", "f") == identity
    assert identity.encode() == STORED


def test_moved_store_has_format_2_which_earlier_releases_refuse():
    stored = (Path(__file__).parents[2] / "releases" / "data" / "store-2.json").read_bytes()
    identity = Identity("5f0c2a9e41d7b386", 7, moved_to="93ab0000000000ff")
    assert decode_identity(stored, "f") == identity
    assert identity.encode() == stored
    assert replace(identity, moved_to="").encode().startswith(b'{"format":1,')


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        *((data, "damaged") for data in (b"", b"[]", b"\xff", STORED[:-9], STORED.replace(b":7", b':"7"'))),
        (STORED.replace(b'"format":1', b'"format":3'), "newer format"),
    ],
)
def test_corrupt_or_newer_store_identity_raises_storage_error(data, cause):
    with pytest.raises(StorageError, match=f"store.json .*{cause}"):
        decode_identity(data, "store.json")


def passes(check, *arguments, **options):
    try:
        check(*arguments, **options)
    except WrongStore:
        return False
    return True


@pytest.mark.parametrize(
    ("found", "has_saved", "expected"),
    [
        (Identity(X), True, True),
        (None, False, False),
        (Identity(Y), False, False),
        (Identity(Y, replaces={X: 3}), False, True),
        (Identity(Y, replaces={X: 2}), False, False),
        (Identity(Y, replaces={X: 3}), True, False),
        (Identity(Y, replaces={X: None}), True, True),
        (Identity(Y, replaces={X: None}, incomplete=True), False, False),
    ],
)
def test_node_accepts_only_its_own_state_store_a_current_copy_or_an_operator_approved_one(found, has_saved, expected):
    assert passes(check_record, "s", found, Identity(X, 3), has_saved=has_saved) is expected


def claim(identity, stage):
    return StoreClaim(identity, "s", stage != "new", stage == "serving")


@pytest.mark.parametrize(
    ("own", "replaces", "peers", "expected"),
    [
        ("new", {}, [], True),
        ("new", {}, [(X, "new")], True),
        ("new", {}, [(Y, "new")], False),
        ("new", {}, [(X, "new"), (Y, "new")], True),
        ("new", {}, [(X, "new"), (Y, "recorded")], False),
        ("new", {Y: 1}, [(Y, "recorded")], True),
        ("new", {Y: None}, [(Y, "serving")], False),
        ("recorded", {}, [(Y, "serving")], False),
        ("serving", {}, [(Y, "recorded")], True),
        ("serving", {}, [(Y, "serving")], False),
        ("serving", {}, [(X, "serving"), (Y, "serving")], True),
        ("serving", {}, [(Y, "recorded"), (Y, "recorded")], False),
    ],
)
def test_state_store_mismatch_between_nodes_is_decided_by_peer_count_and_startup_stage(own, replaces, peers, expected):
    claims = {f"n{index}": claim(*peer) for index, peer in enumerate(peers)}
    assert passes(check_peers, claim(X, own), Identity(X, replaces=replaces), claims) is expected


def test_node_is_unready_after_a_long_store_outage_or_before_first_contact():
    health, down = StoreHealth(NodeId("a")), StorageError("refused")
    for now, failure, is_ready in [
        (0, down, False),
        (1, None, True),
        (2, down, True),
        (31, down, True),
        (32, None, True),
        (33, down, True),
        (63, down, False),
        (64, None, True),
        (65, WrongStore("other"), False),
        (66, down, False),
    ]:
        health.record(now, failure, None, None)
        assert (health.not_ready is None, bool(health.degraded())) == (is_ready, failure is not None), now


def test_state_store_rollback_is_logged_once_and_shown_for_an_hour(caplog):
    health = StoreHealth(NodeId("a"))
    for now, lost, shown in [(0, "first", 1), (1, "second", 1), (3_600, None, 1), (3_601, None, 0)]:
        health.record(now, None, None, lost)
        assert len(health.warnings()) == shown
    assert [record.args[1] for record in caplog.records] == ["first"]


def withdrawals(observations):
    """Return "W" for each second in which the type is withdrawn, with a grace of 4 s.

    In each second the store works for all ("."), fails on this node ("x"), on all ("X") or on the peers ("p"), or it
    fails on this node while no peer hosts the type ("!").
    """
    outage, types, found = Outage(), frozenset({"Wallet"}), ""
    for now, seen in enumerate(observations):
        served, hosted = types if seen in ".x" else frozenset(), frozenset() if seen == "!" else types
        outage = next_outage(outage, now, is_failing=seen in "xX!", served=served, hosted=hosted, grace=4)
        found += "W" if outage.withdrawn else "-"
    return found


@pytest.mark.parametrize(
    ("observations", "expected"),
    [
        pytest.param("xxxxxx" + "." * 31, "----WW" + "W" * 29 + "--", id="alone, then recovered"),
        pytest.param("xxx" + "X" * 60 + "xxx..", "-" * 68, id="common outage, noticed first and left last"),
        pytest.param("xxXX.." * 9, "-" * 54, id="repeated common outages"),
        pytest.param("xx.." * 30, "-" * 8 + "W" * 112, id="flapping"),
        pytest.param(("xxx" + "." * 30) * 3, "-" * 99, id="rare failures"),
        pytest.param("xxxxxXXXXxx", "----WWWWWWW", id="peers fail too"),
        pytest.param("xxxxx..pxx", "----WWW---", id="only this node works"),
        pytest.param("xxxxx!!!!!!", "----W------", id="peers are gone"),
    ],
)
def test_actor_type_is_withdrawn_only_while_peers_can_serve_it_better(observations, expected):
    assert withdrawals(observations) == expected


def test_pause_of_the_process_does_not_use_up_the_grace_of_a_store_outage():
    outage, types = Outage(), frozenset({"Wallet"})
    for now in (0, 100):
        outage = next_outage(outage, now, is_failing=True, served=types, hosted=types, grace=4)
    assert not outage.withdrawn
