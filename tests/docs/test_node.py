"""The page on nodes has every key, as the code has it, and files that are right."""

import re
from pathlib import Path

import anyio
import pytest

from orbit_net._cluster.node.application import new_node
from orbit_net._cluster.node.keys import KEYS, REQUIRED
from orbit_net.node import NodeConfig
from support.patience import HANG

pytestmark = pytest.mark.once

PAGE = Path(__file__).parents[2] / "docs" / "node.md"
TABLE = re.compile(r"(?<=<!-- the keys -->\n).*?(?=<!-- the end of the keys -->)", re.DOTALL)
FILE = re.compile(r"^```toml\n(.*?)^```", re.DOTALL | re.MULTILINE)
MODULE = re.compile(r"^```py\n# bank.py\n(.*?)^```", re.DOTALL | re.MULTILINE)


def shown(key):
    """Return the default of a key."""
    if key.name == REQUIRED:
        return "–"
    match key.default:
        case None | () | {}:
            return ""
        case bool():
            return f"`{str(key.default).lower()}`"
        case float():
            return f"`{key.default:g}`"
        case tuple():
            return f"`{list(key.default)}`"
        case str():
            return f'`"{key.default}"`'
    return f"`{key.default}`"


def table():
    """Return the table of all keys: what each is for, what is allowed, and the default."""
    lines = ["", "| key | for | what is allowed | default |", "|---|---|---|---|"]
    section = None
    for name, key in KEYS.items():
        of, _, last = name.rpartition(".")
        if of and of != section:
            lines.append(f"| **[{of}]** | | | |")
        section = of
        title = f"`{last}`" if of else f"**[{last}]**"
        lines.append(f"| {title} | {key.about} | {key.kind.allowed} | {shown(key)} |")
    return "\n".join([*lines, "", ""])


def test_the_table_is_that_of_the_code(request):
    """``--record`` writes it anew."""
    text = PAGE.read_text("utf-8")
    assert TABLE.search(text), "the page has no table"
    if request.config.getoption("record"):
        PAGE.write_text(TABLE.sub(lambda _: table(), text), "utf-8")
    assert TABLE.search(PAGE.read_text("utf-8"))[0] == table(), "run pytest tests/docs/test_node.py --record"


def test_the_files(tmp_path):
    """Each of the three is a configuration; the others are made of the first as the page says."""
    [text] = FILE.findall(PAGE.read_text("utf-8"))
    for name in "abc":
        file = tmp_path / f"{name}.toml"
        file.write_text("\n".join(line.replace('"a"', f'"{name}"', 1) for line in text.splitlines()), "utf-8")
        config = NodeConfig.load(file, environment={})
        assert (config.node.name, config.folder) == (name, str(tmp_path / name))


@pytest.mark.anyio
async def test_the_module():
    """The class of the page is an actor that counts."""
    namespace = {}
    exec(MODULE.search(PAGE.read_text("utf-8"))[1], namespace)
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"})
    with anyio.fail_after(HANG):
        async with new_node(config, namespace["Account"]) as node:
            account = node.actors.proxy(namespace["Account"], "ann")
            assert [await account.deposit(amount=5), await account.deposit(5)] == [5, 10]
