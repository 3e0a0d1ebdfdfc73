"""The sampling profiler."""

import pytest
from benchmarks.profile import Sampler, main, part_of

import orbit_net

pytestmark = [pytest.mark.once, pytest.mark.slow]


def test_profiler_command_lists_the_parts_of_a_call(capsys):
    assert main(["unary", "--seconds", "0.3"]) == 0
    assert "orbit_net._rpc" in capsys.readouterr().out


def test_profiler_takes_samples_and_attributes_files_to_their_package():
    with Sampler() as sampler:
        for _ in range(200):
            sum(range(100_000))
    assert sampler.samples
    assert part_of(orbit_net.__file__) in ("orbit_net.__init__", "other")
    assert part_of("/somewhere/site-packages/trio/_core/_run.py") == "trio"
