"""What a fixture must not hold while its test runs."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
DEADLINES = {"fail_after", "move_on_after", "fail_at", "move_on_at"}


def held(function: ast.AsyncFunctionDef) -> set[str]:
    """Return the deadlines that are open at a ``yield`` of a fixture."""
    if not any("fixture" in ast.unparse(decorator) for decorator in function.decorator_list):
        return set()
    return {
        call.func.attr
        for block in ast.walk(function)
        if isinstance(block, (ast.With, ast.AsyncWith)) and any(isinstance(part, ast.Yield) for part in ast.walk(block))
        for item in block.items
        for call in ast.walk(item.context_expr)
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr in DEADLINES
    }


@pytest.mark.slow
def test_no_fixture_holds_a_deadline_while_its_test_runs() -> None:
    """One that passes cancels the task in which anyio runs all tests, and on trio the suite then hangs for ever."""
    found = [
        f"{path.relative_to(TESTS)}: {function.name}"
        for path in TESTS.rglob("*.py")
        for function in ast.walk(ast.parse(path.read_text()))
        if isinstance(function, ast.AsyncFunctionDef) and held(function)
    ]
    assert found == []
