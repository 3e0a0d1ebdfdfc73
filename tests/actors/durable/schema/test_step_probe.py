"""A placeholder ends the probe that made it, and nothing else."""

import json
import logging
import pickle
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from logging.handlers import QueueHandler, QueueListener
from queue import SimpleQueue

import pytest

from orbit_net._actors.durable.definition import ActorDefinition
from orbit_net._actors.durable.schema.step_probe import effect_of
from support.purses import purse


def probe(step):
    return effect_of(ActorDefinition.of(purse(2, {1: step}, balance=int)), 1, {"balance": 1})


def leaked(end):
    """Return a placeholder that a step has kept before it called ``end`` with it."""
    kept = []

    def step(data):
        kept.append(data["balance"])
        end(data["balance"])

    probe(step)
    return kept[0]


@pytest.mark.parametrize("end", [id, str, json.loads, lambda value: 1 / 0], ids=["return", "use", "class", "error"])
def test_placeholder_is_inert_however_its_probe_has_ended(end):
    value = leaked(end)
    texts = [str(value), repr(value), f"{value:.2f}", json.dumps(value, default=str), pickle.loads(pickle.dumps(value))]
    assert all("state.balance" in one for one in texts)
    assert (value == 1, value in {value, 1}, isinstance(value, int), hasattr(value, "name")) == (
        False,
        True,
        False,
        False,
    )
    assert isinstance(value, Mapping)
    assert (list(value), list(value.items()), len(value), "name" in value) == ([], [], 0, False)


@pytest.mark.parametrize("use", [int, round, lambda value: value + 1, lambda value: value < 1])
def test_inert_placeholder_is_no_number(use):
    with pytest.raises(TypeError, match=r"state\.balance"):
        use(leaked(id))


def test_placeholder_of_an_earlier_probe_does_not_end_a_later_one():
    value = leaked(id)
    assert probe(lambda data: str(value)).is_complete


def test_placeholder_is_inert_in_another_thread_during_its_probe():
    texts = []
    with ThreadPoolExecutor(1) as pool:
        effect = probe(lambda data: texts.append(pool.submit(str, data["balance"]).result()))
    assert effect.is_complete
    assert "state.balance" in texts[0]


def test_queue_listener_survives_a_logged_placeholder():
    class Lines(logging.Handler):
        def emit(self, record):
            lines.append(f"{record.getMessage()} {record.amount}")

    lines, queue, log = [], SimpleQueue(), logging.Logger("wallets")  # without the root's handlers
    log.addHandler(QueueHandler(queue))
    probe(lambda data: log.info("upgrading", extra={"amount": data["balance"]}))
    log.info("paid", extra={"amount": 5})
    listener = QueueListener(queue, Lines())
    listener.start()
    listener.stop()
    assert lines[1:] == ["paid 5"]
