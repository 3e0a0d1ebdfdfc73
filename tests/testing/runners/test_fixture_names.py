"""The plugin's fixtures beside those of a project or another plugin that have the same names."""

import pytest

from support.pytest_run import run_pytest

pytestmark = [pytest.mark.release, pytest.mark.once]

OURS = "orbit_net.testing.pytest"

THEIRS = """
import pytest

@pytest.fixture(scope="session", params=["theirs"])
def server(request):
    return request.param

@pytest.fixture(name="channel_for")
def renamed():
    return "theirs"

@pytest.fixture
def virtual_time():
    return "theirs"
"""

USES_OURS = """
import anyio, pytest

@pytest.mark.anyio
async def test_ours(server, actor_cluster):
    assert (await server([])).startswith("127.0.0.1:")
    await anyio.sleep(86_400)
"""


def check(folder, plugins, **modules):
    (folder / "pytest.ini").write_text("[pytest]\n", "utf-8")
    for name, text in modules.items():
        (folder / f"{name}.py").write_text(text, "utf-8")
    done = run_pytest(folder, "-q", "-panyio", *(f"-p{plugin}" for plugin in plugins))
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("plugins", [("shop", OURS), (OURS, "shop")])
def test_other_plugin_keeps_its_fixtures_in_either_order(tmp_path, plugins):
    shop = THEIRS + "@pytest.fixture\ndef actor_cluster():\n    return 'theirs'\n"
    names = "server, channel_for, virtual_time, actor_cluster"
    check(tmp_path, plugins, shop=shop, test_shop=f"def test({names}):\n    assert [{names}] == ['theirs'] * 4\n")


def test_free_names_stay_ours_and_a_taken_one_can_be_imported(tmp_path):
    check(tmp_path, ["shop", OURS], shop=THEIRS, conftest=f"from {OURS} import server", test_shop=USES_OURS)


@pytest.mark.parametrize("plugins", [("shop", OURS), (OURS, "shop")])
def test_plugin_that_extends_our_fixture_does_not_hide_it(tmp_path, plugins):
    shop = "import pytest\n@pytest.fixture\ndef server(server):\n    return server\n"
    check(tmp_path, plugins, shop=shop, test_shop=USES_OURS)


def test_actor_cluster_takes_the_parameters_of_a_projects_virtual_time(tmp_path):
    conftest = "import pytest\n@pytest.fixture(params=[1, 2])\ndef virtual_time(virtual_time):\n    pass\n"
    check(tmp_path, [OURS], conftest=conftest, test_shop=USES_OURS)
