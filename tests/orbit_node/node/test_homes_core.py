"""The rules by which nodes agree on the homes of transactional state."""

from dataclasses import replace
from itertools import permutations

import pytest

from orbit_net._operations.backup.parts import decode_states, encode_states
from orbit_net._orbit_node.homes.core import MEMORY, HomesCore, merge_states, shards_of
from orbit_net._orbit_node.homes.encoding import view_from_proto, view_to_proto
from orbit_net._orbit_node.homes.record import Record
from orbit_net._transports.common.directory.placement import choose
from orbit_net._transports.transactions.transaction_id import as_text
from orbit_net.errors import DecodeError, TransactionRefused
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NodeId, NoKey, StringKey
from orbit_net.proto.orbit.node import HomesView
from orbit_net.transactions import Stored, TransactionId

A, B, C, D = map(NodeId, "abcd")


def core(name, log_id, peers="abc", *, fresh=True, used=False, record=None, joins=False):
    made = HomesCore(NodeId(name), set(map(NodeId, peers)), log_id, record or Record(fresh=fresh), joins=joins)
    made.used = used
    return made


def tell(sender, receiver):
    receiver.views[sender.node] = view_from_proto(view_to_proto(sender.view))
    receiver.record = receiver.advance(receiver.peers)


def meet(*cores):
    for _ in range(3):
        for sender, receiver in permutations(cores, 2):
            if sender.node in receiver.peers:
                tell(sender, receiver)
    return cores


def founded():
    return meet(core("a", 10), core("b", 20), core("c", 30))


def serves(node):
    return node.failure() is None and node.pending() is None


def test_empty_nodes_create_the_2pc_shard_map_only_after_all_peers_respond():
    a, b = meet(core("a", 10), core("b", 20))
    assert "waits for an answer from c" in a.pending()
    nodes = meet(a, b, core("c", 30))
    assert [(serves(node), node.owned) for node in nodes] == [(True, {A}), (True, {B}), (True, {C})]


def test_new_node_serves_transactions_only_after_a_peer_has_recorded_its_log_id():
    a, b = core("a", 10, "ab"), core("b", 20, "ab")
    tell(b, a)
    assert "waits for another node" in a.pending()
    tell(a, b)
    tell(b, a)
    assert serves(a)


@pytest.mark.parametrize("keeps_record", [False, True])
def test_node_with_a_replaced_2pc_log_reports_its_shard_as_lost(keeps_record):
    a, b, _ = founded()
    wiped = core("b", 21, record=b.record if keeps_record else None)
    meet(a, wiped)
    assert "b has lost the transaction log of shard b" in wiped.failure()
    assert serves(a)
    assert serves(meet(a, b)[1]), "the old folder is accepted when it comes back"


def test_two_wiped_nodes_do_not_bootstrap_a_second_2pc_shard_map():
    _, _, c = founded()
    a, b = meet(core("a", 11), core("b", 21))
    assert not serves(a)
    meet(a, b, c)
    assert (a.lost, b.lost, c.lost) == ({A}, {B}, set())


def test_old_data_folder_cannot_serve_its_shard_after_the_operator_accepted_its_loss():
    a, old, _ = founded()
    _, new = meet(a, core("b", 21))
    new.record = new.claim(new.record, new.lost)
    meet(a, new)
    assert serves(new)
    meet(a, old)
    assert old.lost == {B}


def test_node_restored_from_before_a_2pc_shard_move_reports_that_shard_as_lost():
    a, b, _ = founded()
    before = b.record
    b.record = b.claim(b.record, [C])
    meet(a, b)
    b.record = before
    meet(a, b)
    assert b.lost == {C}


def test_node_recovers_a_lost_2pc_shard_map_from_its_peers():
    a, _, _ = founded()
    _, b = meet(a, core("b", 20, "ab", fresh=False, used=True))
    assert (serves(b), b.owned) == (True, {B})


def test_added_node_adopts_the_2pc_shard_map_and_owns_no_shard():
    a, _, _ = founded()
    _, d = meet(a, core("d", 40, "abcd", joins=True))
    assert (serves(d), d.owned, d.view.homes.keys()) == (True, set(), {A, B, C})


def test_upgraded_nodes_serve_transactions_before_the_shard_map_is_complete():
    a = core("a", 10, fresh=False, used=True)
    assert serves(a)
    a.views |= {B: None, C: None}
    a.record = a.advance(a.peers)
    _, b = meet(a, core("b", 20, fresh=False, used=True))
    assert serves(b)
    assert a.record.homes[B].log_id == 20
    _, wiped = meet(a, core("c", 31))
    assert wiped.lost == {C}


def test_wiped_node_in_a_freshly_upgraded_cluster_reports_its_2pc_shard_as_lost():
    a, b = meet(core("a", 10, "ab", fresh=False, used=True), core("b", 21, "ab"))
    assert (serves(a), b.lost) == (True, {B})


def test_joining_node_waits_for_older_peers_to_be_upgraded_before_taking_a_shard_map():
    d = core("d", 40, "ad", joins=True)
    d.views[A] = None
    d.record = d.advance(d.peers)
    assert "waits for a record from its peers" in d.pending()


def test_nodes_with_data_and_different_peer_lists_both_report_the_mismatch():
    a, b = meet(core("a", 10, "ab", fresh=False, used=True), core("b", 20, "abc", fresh=False, used=True))
    assert "a places transactional state on a, b, but b on a, b, c" in a.failure()
    assert "b places transactional state on a, b, c, but a on a, b" in b.failure()


def test_nodes_restored_from_different_backups_are_reported_as_a_conflict():
    a, b, _ = founded()
    b.record = replace(b.record, origin="1f")
    meet(a, b)
    assert "do not come from the same restore" in a.failure()


def test_two_nodes_claiming_one_2pc_shard_at_the_same_version_report_a_conflict():
    a, b, _ = founded()
    for node in (a, b):
        node.record = node.claim(node.record, [C])
    meet(a, b)
    assert "a has shard c in log a of a, but b in log 14 of b" in a.failure()


@pytest.mark.parametrize(("log_id", "fresh"), [(MEMORY, False), (20, True)])
def test_in_memory_node_keeps_its_2pc_shard_after_a_restart_or_a_move_to_disk(log_id, fresh):
    a, _ = meet(core("a", 10, "ab"), core("b", MEMORY, "ab", fresh=False))
    _, b = meet(a, core("b", log_id, "ab", fresh=fresh))
    assert (serves(b), b.owned) == (True, {B})


def test_single_node_keeps_its_2pc_shard_under_a_new_name():
    a = core("a", 10, "a")
    renamed = core("b", 10, "b", record=a.advance(a.peers))
    renamed.record = renamed.advance(renamed.peers)
    assert (serves(renamed), renamed.owned) == (True, {A})


@pytest.mark.parametrize(
    "key", [StringKey("x"), StringKey("7"), StringKey("no-key"), NoKey(), Int32Key(-7), Int64Key(7), Int64Key(2**62)]
)
def test_2pc_coordinator_and_participant_agree_on_the_shard_of_an_actor(key):
    shards = [NodeId(f"n{number}") for number in range(50)]
    actor = AddressableReference("Account", key)
    assert choose(actor, shards) in shards_of(as_text(actor), shards)


def test_merging_2pc_shards_keeps_each_owners_actor_state_and_rejects_ambiguous_keys():
    actors = [AddressableReference("Account", StringKey(str(number))) for number in range(50)]
    ours, theirs, both = (next(x for x in actors if shards_of(x, [A, B]) == want) for want in ({A}, {B}, {A, B}))
    sides = {"ours": {A}, "theirs": {B}, "shards": [A, B]}
    assert merge_states({ours: "1", theirs: "1"}, {ours: "2", theirs: "2", both: "2"}, **sides) == {
        theirs: "2",
        both: "2",
    }
    with pytest.raises(TransactionRefused, match="both as a number and as text"):
        merge_states({both: "1"}, {both: "1"}, **sides)


def test_2pc_participant_state_and_history_round_trip_through_chunked_encoding():
    actor = AddressableReference("Account", StringKey("a\nb"))
    stored = Stored({actor: '"%s"' % ("é" * 70_000)}, (), ((actor, TransactionId.generate(A)),), {(B, 7): 3})
    chunks = list(encode_states(stored))
    assert decode_states(chunks) == stored
    with pytest.raises(DecodeError):
        decode_states(chunks[:-1])


def test_shard_map_message_without_shards_fails_to_decode():
    with pytest.raises(DecodeError):
        view_from_proto(HomesView(node="a"))
