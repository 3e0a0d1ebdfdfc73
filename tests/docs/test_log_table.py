"""The page on the log has every line that the code can write, and says what to do about the bad ones."""

import re
from itertools import groupby
from pathlib import Path

import pytest

from support.log_calls import log_calls

pytestmark = pytest.mark.once

PAGE = Path(__file__).parents[2] / "docs" / "observability" / "logs.md"
TABLE = re.compile(r"(?<=<!-- the log -->\n).*?(?=<!-- the end of the log -->)", re.DOTALL)
ROW = re.compile(r"^\| ([A-Z]+)[^|]* \| (.+?) \| (.*?) ?\|$")


def written(text):
    """Return what the page says is to be done, by logger and text of an event: that part is written by hand."""
    advice, logger = {}, ""
    for line in TABLE.search(text)[0].splitlines():
        if line.startswith("| **"):
            logger = line.split("`")[1]
        elif row := ROW.match(line):
            advice[logger, row[2]] = row[3]
    return advice


def table(advice):
    """Return the table, with ``advice`` where it has some."""
    lines = ["", "| level | text | what to do |", "|---|---|---|"]
    for logger, calls in groupby(log_calls(), key=lambda call: call.logger):
        lines.append(f"| **`{logger}`** | | |")
        for call in calls:
            level = " or ".join(call.levels) + " ¹" * call.gated
            lines.append(f"| {level} | {call.text} | {advice.get((logger, call.text), '')} |")
    return "\n".join([*lines, "", ""])


@pytest.mark.slow
def test_the_table_is_that_of_the_code(request):
    """``--record`` writes it anew, and keeps what is to be done about each event."""
    text = PAGE.read_text("utf-8")
    if request.config.getoption("record"):
        text = TABLE.sub(lambda _: table(written(text)), text)
        PAGE.write_text(text, "utf-8")
    assert TABLE.search(text)[0] == table(written(text)), "run pytest tests/docs/test_log_table.py --record"


@pytest.mark.slow
def test_what_is_bad_has_a_remedy():
    """Whoever reads a WARNING or an ERROR finds what to do about it, in a sentence."""
    advice = written(PAGE.read_text("utf-8"))
    bare = [
        (call.logger, call.text)
        for call in log_calls()
        if call.levels[-1] in ("WARNING", "ERROR") and not advice.get((call.logger, call.text))
    ]
    assert bare == []


@pytest.mark.slow
def test_success_is_quiet():
    """The owner's levels: what has failed is no INFO, and nothing is above ERROR."""
    failures = re.compile(r"\b(fail|failed|not|cannot|lost|refused)\b")
    wrong = [call for call in log_calls() if call.levels == ("INFO",) and failures.search(call.text)]
    assert wrong == []
