"""The README's programs run as processes, and print what it says. ``make test`` includes these tests."""

import sysconfig
from pathlib import Path

import pytest
from pure.hello import run_hello

from docs.readme_programs import BALANCES, README, Accounts, files_in

PROGRAMS = Path(sysconfig.get_path("scripts"))


def test_grpc_service_is_generated_and_greets_its_client(tmp_path):
    assert "`python client.py` prints `Hello, Ada`" in README
    run_hello(PROGRAMS, tmp_path)


def test_accounts_on_three_nodes_pay_a_repeated_order_once(tmp_path):
    with Accounts(PROGRAMS, tmp_path) as accounts:
        accounts.start("a", "b", "c")
        assert [accounts.pay(), accounts.pay()] == [BALANCES, BALANCES]


WITHOUT_ORBIT_NODE = """
import sys
assert "orbit_net._orbit_node" not in sys.modules
sys.modules["orbit_net._orbit_node"] = None  # each later import fails
"""


@pytest.mark.slow
def test_accounts_load_no_module_of_the_other_kind_of_node(tmp_path):
    with Accounts(PROGRAMS, tmp_path) as accounts:
        with (tmp_path / "wallet.py").open("a") as shared:
            shared.write(WITHOUT_ORBIT_NODE)
        accounts.start("a", "b", "c")
        assert accounts.pay() == BALANCES


def test_readme_has_only_the_programs_that_these_tests_run():
    assert list(files_in(README)) == ["greeter.proto", "server.py", "client.py", "wallet.py", "node.py", "pay.py"]
    assert README.count("```py") == 5
