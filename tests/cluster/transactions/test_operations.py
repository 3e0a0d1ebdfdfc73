"""A participant's operations run once each, and a forgotten ``return`` is told from a deletion."""

from types import SimpleNamespace

import pytest

from orbit_net._cluster.transactions.core.operations import state_after
from orbit_net.errors import InvocationFailed


class Box:
    def __init__(self):
        self.calls = 0

    def apply(self, state, operation):
        self.calls += 1
        if operation.kind == "set":
            return operation.data
        if operation.kind == "delete":
            return None
        state.pop(operation.data)
        return state if operation.kind == "remove" else None


def operations(*kinds):
    data = {"set": lambda: {"a": 1, "b": 2}}
    return [SimpleNamespace(kind=kind, data=data.get(kind, lambda: "a")()) for kind in kinds]


@pytest.mark.parametrize("kinds", [["delete"], ["set", "remove", "delete"], ["set", "delete"] * 400])
def test_deletion_succeeds_and_each_operation_runs_once(kinds):
    box = Box()
    assert state_after(box, '{"a":0}', operations(*kinds)) is None
    assert box.calls == len(kinds)


@pytest.mark.parametrize("kinds", [["forget"], ["set", "forget"], ["forget", "set"]])
def test_change_without_a_return_fails(kinds):
    with pytest.raises(InvocationFailed, match="must return the state"):
        state_after(Box(), '{"a":0}', operations(*kinds))
