"""Fuzzed transaction messages from unauthenticated peers and from a faulty member."""

import logging
from collections import Counter
from random import Random
from uuid import UUID

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.transactions import (
    AbortMessage,
    AckMessage,
    ActorStateMessage,
    BroadcastMessageRequest,
    CommitMessage,
    ExchangeRequestProto,
    ExchangeRequestsProto,
    PrepareMessage,
    QueryStatusMessage,
    ReadMessage,
    StatusResponseMessage,
    Target,
    TransactionIdProto,
    TransactionMessageProto,
    TransactionMessageRequest,
    TransactionOperationProto,
    TransactionStateProto,
    TransactionStateProtoStateType,
    TransactionStatusRequest,
    TransactionVoteProto,
    TransactionVoteProtoVoteType,
    VoteMessage,
)
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub, TransactionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from support.timeouts import HANG
from support.txnet import account, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.once]

MESSAGES = 300
HONEST = 50
"""The number of the accounts that only honest transactions touch."""

ANSWERS = {
    Status.INVALID_ARGUMENT,
    Status.PERMISSION_DENIED,
    Status.NOT_FOUND,
    Status.UNAVAILABLE,
    Status.RESOURCE_EXHAUSTED,
}
"""What a refusal may be; anything else would be a defect."""


class Fuzz:
    """Makes messages that have the right form, mostly, and values from the edges of what there is."""

    def __init__(self, seed, me, ids):
        self.random = Random(seed)
        self.me = me
        self.ids = ids

    def one(self, *choices):
        """Return one of them, mostly the first."""
        return choices[0] if self.random.random() < 0.85 else self.random.choice(choices)

    def number(self, bits):
        """Return a number of so many bits."""
        return self.one(0, 1, 2**bits - 1, 2 ** (bits - 1), self.random.getrandbits(bits))

    def name(self):
        """Return what a sender says that it is."""
        return self.one(self.me, "a", "b", "c", f"(default:{self.me})", "", "(", ":", "x" * 2_000, "\x00\n", "prod:a")

    def identity(self):
        """Return the id of a transaction: new, made up, broken, or one that was heard of."""
        if self.ids and self.random.random() < 0.3:
            heard = self.random.choice(self.ids)
            fields = {"id": heard.id, "coordinator_node": str(heard.coordinator), "created_at": heard.created_at}
            return TransactionIdProto(**fields, log_id=self.one(heard.log_id, self.number(64)))
        return self.one(
            TransactionIdProto(
                id=self.one(str(UUID(int=self.random.getrandbits(128))), "", "no uuid"),
                coordinator_node=self.one(self.me, self.name()),
                created_at=self.one(1, self.number(63), -1),
                log_id=self.number(64),
                number=self.number(64),
                previous_attempts=self.number(64),
            ),
            None,
        )

    def actor(self):
        """Return the type and the key of an actor."""
        kind = self.one("Account-b", "Account-a", "Account-c", "TransactionCoordinator", "Ship", "")
        return kind, self.one(str(self.random.randrange(5)), "no-key", "", "default:b", "\ud7ff\x00", "y" * 5_000)

    def data(self):
        """Return what should be JSON."""
        return self.one('{"amount":1}', "null", "", "{", "[" * 50_000, "1e999", "NaN", '"\\ud800"', "1" * 5_000, "{}")

    def operation(self):
        """Return an operation."""
        kind, key = self.actor()
        return TransactionOperationProto(
            operation_id=self.one("1", ""),
            target_actor_type=kind,
            target_actor_key=key,
            operation_type=self.one("credit", "debit", "orbit.read", "", "explode"),
            operation_data=self.data(),
            compensation_data=self.one(None, self.data()),
        )

    def message(self):
        """Return a message of any kind."""
        of, (kind, key) = self.identity(), self.actor()
        state = TransactionStateProto(state_type=TransactionStateProtoStateType(self.one(3, 5, 0, 7, 99, 100)))
        vote = TransactionVoteProto(
            vote_type=TransactionVoteProtoVoteType(self.one(0, 1, 2, 9)),
            reason=self.one(None, "z" * 5_000),
            state=self.one(None, self.data()),
        )
        operations = [self.operation() for _ in range(self.random.choice([0, 1, 1, 5, 50]))]
        return self.random.choice(
            [
                lambda: TransactionMessageProto(),
                lambda: TransactionMessageProto(
                    prepare=PrepareMessage(transaction_id=of, operations=operations, timeout_ms=self.one(1, -1, 2**62))
                ),
                lambda: TransactionMessageProto(
                    vote=VoteMessage(transaction_id=of, participant_type=kind, participant_key=key, vote=vote)
                ),
                lambda: TransactionMessageProto(
                    acknowledge=AckMessage(
                        transaction_id=of, participant_type=kind, participant_key=key, success=self.one(True, False)
                    )
                ),
                lambda: TransactionMessageProto(commit=CommitMessage(transaction_id=of)),
                lambda: TransactionMessageProto(
                    abort=AbortMessage(transaction_id=of, reason=self.one("", "w" * 5_000))
                ),
                lambda: TransactionMessageProto(query_status=QueryStatusMessage(transaction_id=of)),
                lambda: TransactionMessageProto(
                    status_response=StatusResponseMessage(transaction_id=of, state=self.one(state, None))
                ),
                lambda: TransactionMessageProto(read=ReadMessage(transaction_id=of)),
                lambda: TransactionMessageProto(actor_state=ActorStateMessage(transaction_id=of, state=self.data())),
            ]
        )()

    async def say(self, stub):
        """Say something, and return the status of the answer."""
        sender, message, inline = self.name(), self.one(self.message(), None), self.one(True, False)
        try:
            match self.random.randrange(10):
                case 0:
                    await stub.get_transaction_status(TransactionStatusRequest(transaction_id=self.identity()))
                case 4:
                    await self.exchange(TransactionExchangeStub(stub.channel), sender)
                case 1 | 2 | 3:
                    actors = [self.actor() for _ in range(self.random.choice([0, 1, 5, 200]))]
                    targets = [Target(actor_type=kind, actor_key=key) for kind, key in actors]
                    await stub.broadcast_transaction_message(
                        BroadcastMessageRequest(
                            sender_node_id=sender, targets=targets, message=message, inline_reply=inline
                        ),
                        timeout=HANG,
                    )
                case _:
                    kind, key = self.actor()
                    await stub.send_transaction_message(
                        TransactionMessageRequest(
                            sender_node_id=sender,
                            target_actor_type=kind,
                            target_actor_key=key,
                            message=message,
                            inline_reply=inline,
                        ),
                        timeout=HANG,
                    )
        except RpcError as error:
            return error.status
        return Status.OK

    async def exchange(self, stub, sender):
        """Say some things by a stream, and hear what is said to that."""
        kind, key = self.actor()
        requests = [
            ExchangeRequestProto(
                number=self.one(number, self.number(64)),
                message=self.one(self.message(), None),
                targets=[Target(actor_type=kind, actor_key=key)] * self.random.choice([0, 0, 1]),
                timeout_ms=self.one(50, self.number(63), -1),
            )
            for number in range(self.random.choice([1, 5, 50]))
        ]
        frame = ExchangeRequestsProto(
            sender_node_id=self.one(sender, self.name()), requests=requests, commits=self.one([1], [0, 2**64 - 1])
        )
        async with stub.exchange() as stream:
            await stream.send_message(ExchangeRequestsProto(sender_node_id=sender))
            await stream.recv_message()
            await stream.send_message(frame)
            await stream.recv_message()


def known(name):
    """Return the security of a node whose cluster has a secret."""
    return ClusterSecurity(secret=ClusterSecret("what the nodes of this bank know"))


async def honest(cluster, done):
    """Move money there and back until the fuzz is over."""
    while not done.is_set():
        await transfer(cluster.nodes["a"], account("a", HONEST), account("b", HONEST), 1)
        await transfer(cluster.nodes["b"], account("b", HONEST), account("a", HONEST), 1)
        await anyio.sleep(0.02)


@pytest.mark.release
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("who", ["stranger", "stranger to a secured cluster", "member", "member of a secured cluster"])
async def test_honest_transactions_commit_while_a_node_receives_fuzzed_messages(who, seed, caplog):
    caplog.set_level(logging.ERROR, "orbit_net")
    secure, member = known if "secured" in who else None, who.startswith("member")
    answers = Counter()
    async with bank("a", "b", "c", secure=secure) as cluster:
        await transfer(cluster.nodes["a"], account("b"), account("c"), 0)
        ids = list(cluster.nodes["a"].coordinator._engine._core.ended) if member else []
        fuzz = Fuzz(seed, "c" if member else "mallory", ids)
        proof = cluster.nodes["c"].sender.pool if member else None
        done = anyio.Event()
        async with (
            anyio.create_task_group() as tasks,
            Channel("b:1", connector=cluster.wires.connector("b:1")) as channel,
        ):
            tasks.start_soon(honest, cluster, done)
            stub = TransactionServiceStub(channel if proof is None else await proof.get_connection("b:1"))
            for _ in range(MESSAGES):
                answers[await fuzz.say(stub)] += 1
            done.set()
        assert answers.keys() <= ANSWERS | {Status.OK}, answers
        assert answers[Status.OK] > 10, "most of it is no longer what anybody reads"
        # A node may ask for an operation that there is not: the behaviour fails on it, which is a no.
        errors = [record.getMessage() for record in caplog.records]
        assert [error for error in errors if not (member and error.startswith("the transaction behaviour of "))] == []
        for node in cluster.nodes.values():
            assert node.participants.failure is node.coordinator.failure is None
        assert [cluster.balance(name, HONEST) for name in "ab"] == [100, 100]
        if not member:
            assert cluster.nodes["b"].participants.in_doubt == 0
            assert {cluster.balance("b", number) for number in range(5)} == {100}
