"""The warning for a method that was meant to be a handler."""

import pytest

from orbit_net.proto.etcdserverpb.services import KvBase
from orbit_net.server import Server


async def method(self, request):
    return request


def service(*names, base=KvBase):
    return type("Store", (base,), dict.fromkeys(names, method))()


@pytest.mark.parametrize("name", ["DeleteRange", "deleteRange", "deleterange", "delete_range_"])
def test_method_that_differs_in_case_or_underscores_is_logged_with_the_right_name(caplog, name):
    Server([service(name)])
    Server([]).add_service(service(base=type(service(name))))
    assert [one.args for one in caplog.records] == [("Store", name, "/etcdserverpb.KV/DeleteRange", "delete_range")] * 2


@pytest.mark.parametrize("names", [[], ["put"], ["put", "Put"], ["_put"], ["put_all"]])
def test_implemented_rpcs_and_unrelated_methods_log_nothing(caplog, names):
    Server([service(*names)])
    assert not caplog.records


def test_check_for_misnamed_rpc_handlers_does_not_evaluate_properties(caplog):
    Server([type("Store", (KvBase,), {"Put": property(lambda _: pytest.fail("evaluated"))})()])
    assert not caplog.records
