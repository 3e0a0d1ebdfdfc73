"""A web shop whose workers coordinate transactions: ``uvicorn shop:app --workers 3``.

An order takes items from the shop's stock and money from an account at the bank, or does neither. The database
SHOP_DATABASE has the stock and the log that the workers share, so a worker needs no disk and may vanish at any time.
"""

import logging
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Annotated, Any, Literal
from uuid import UUID

from fastapi import FastAPI, HTTPException, Request
from nodes import SHOP, listen_address, resolver, security_of
from pydantic import BaseModel, Field

from orbit_net.errors import TransactionAborted, TransactionError, TransactionRefused
from orbit_net.model import AddressableReference, StringKey
from orbit_net.server import Server
from orbit_net.transactions import PostgresParticipant, TransactionCoordinator, TransactionNode, TransactionOperation

PRICES = {"lamp": 30, "desk": 200}
RETRY_FOR = 10.0
"""Seconds for which a request retries after conflicts and outages, before it leaves that to its client."""

log = logging.getLogger("shop")


class Order(BaseModel):
    """The body of a request. A real shop takes the customer from the authenticated session instead."""

    customer: Annotated[str, Field(pattern=r"^[a-z]{1,32}$")]
    item: Literal["lamp", "desk"]
    quantity: Annotated[int, Field(ge=1, le=100)]


def sell(cursor: Any, operation: TransactionOperation) -> None:
    """Take the items of an order from the stock, unless that has been done."""
    item, data = str(operation.target_actor.key), operation.operation_data
    order = [data["order"], item, data["quantity"]]
    cursor.execute("SELECT FROM orders WHERE id = %s AND item = %s AND quantity = %s", order)
    if cursor.rowcount:
        return
    cursor.execute("INSERT INTO orders VALUES (%s, %s, %s)", order)  # the primary key rejects a reused ID
    cursor.execute(
        "UPDATE stock SET quantity = quantity - %s WHERE item = %s AND quantity >= %s",
        [data["quantity"], item, data["quantity"]],
    )
    if not cursor.rowcount:
        raise TransactionRefused("sold out")


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncGenerator[dict[str, TransactionCoordinator]]:
    """Run one replica of the coordinator in each worker. All listen on one port, for the bank's queries."""
    database, security = os.environ["SHOP_DATABASE"], security_of(SHOP)
    node = TransactionNode(SHOP, resolver(), shared_log=database, security=security)
    node.register("Item", PostgresParticipant(database, sell))
    async with node, Server([node.service], tls=security.tls if security else None) as server:
        await server.listen(listen_address(SHOP), reuse_port=True)
        yield {"coordinator": node.coordinator}


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}")
async def place_order(order_id: UUID, order: Order, request: Request) -> str:
    """Place an order. The client chooses its ID, so it can safely repeat a request after a 503 or a lost response."""
    coordinator: TransactionCoordinator = request.state.coordinator
    item = AddressableReference("Item", StringKey(order.item))
    account = AddressableReference("Account", StringKey(order.customer))
    amount = PRICES[order.item] * order.quantity
    try:
        async for attempt in coordinator.attempts(within=RETRY_FOR):
            async with attempt as transaction:
                await transaction.add_operation(item, "sell", {"order": str(order_id), "quantity": order.quantity})
                await transaction.add_operation(account, "pay", {"order": str(order_id), "amount": amount})
    except TransactionError as error:
        log.warning("order %s failed: %s", order_id, error)  # the text may name internal hosts
        if isinstance(error, TransactionAborted) and not error.retryable:
            raise HTTPException(409, "the request was rejected, and has changed nothing") from None
        raise HTTPException(503, "the order may have been placed: repeat the request with the same ID") from None
    return "placed"


@app.get("/health")
async def health(request: Request) -> str:
    """Report whether this worker can commit. Use it for readiness: a restart does not help in an outage."""
    coordinator: TransactionCoordinator = request.state.coordinator
    if not coordinator.serving:
        raise HTTPException(503, "the shared log is unavailable")
    return "serving"
