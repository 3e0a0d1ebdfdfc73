"""The benchmark page and the README's table, which are generated from the samples."""

import json

import pytest
from benchmarks import page
from benchmarks.command import DATA, DETAILS, PAGE, ROOT
from benchmarks.sections import SECTIONS
from benchmarks.whole.store_rows import figure_with

pytestmark = pytest.mark.once


def test_benchmark_page_and_readme_show_the_stored_samples():
    data, readme = json.loads((ROOT / DATA).read_text("utf-8")), (ROOT / "README.md").read_text("utf-8")
    assert page.benchmarks(data) == (ROOT / PAGE).read_text("utf-8")
    assert page.details(data) == (ROOT / DETAILS).read_text("utf-8")
    assert page.readme(data, readme) == readme
    assert {name for name, samples in data["sections"].items() if samples} == set(SECTIONS) == set(page.TABLES)


def test_benchmark_ratio_is_the_median_of_the_ratios_within_each_repetition():
    samples = {"theirs": {"one": {"rate": [1000, 2345, 4000]}}, "ours": {"one": {"rate": [500, 4690, 1000]}}}
    assert page.section("raft", samples).splitlines()[-2:] == ["|theirs|2,340 ±116 %|–|", "|ours|0.50× ±317 %|–|"]


def test_durable_calls_are_compared_with_the_slower_baseline_of_each_repetition():
    rates = {"bare": [1000, 4000, 4000], "stateless": [2000] * 3, "durable": [500, 1000, 400]}
    text = page.section("durable", {"S": {work: {"rate": values} for work, values in rates.items()}})
    assert text.endswith("|S|4,000 ±68 %|2,000 ±0 %|500 ±109 %|0.50× ±54 %|\n")


def test_pysyncobj_has_both_figures_from_the_setting_with_the_lowest_median_cost():
    costs = {"5 ms": [10, 300, 300], "unbatched": [200, 200, 200], "shipped": [400, 20, 400]}
    rates = {"5 ms": [9000] * 3, "unbatched": [5000] * 3, "shipped": [600] * 3}
    figures = {figure_with(setting, "total_us"): values for setting, values in costs.items()}
    figures |= {figure_with(setting, "rate"): values for setting, values in rates.items()}
    text = page.section("stores", {"PySyncObj": {"actor read, 64 on a leader": figures}})
    assert "|actor read, 64 on a leader|200 µs ±0 %, 5,000/s (unbatched)|\n" in text


def test_warm_up_shows_single_seconds_and_no_median():
    text = page.section("warm-up", {"PyPy": {"stream": {"rate": [1000, 20000, 30000, 40000]}}})
    assert text.endswith("|PyPy|1,000|20,000|30,000|40,000|–|–|\n")


def test_count_of_cores_follows_the_measured_cpu_time():
    data = json.loads((ROOT / DATA).read_text("utf-8"))
    data["sections"]["transports"] = {"ours": {"stream": {"cpu_us": [20], "server_us": [45]}}}
    assert "|ours|2.0/4.5|–|–|\n" in page.benchmarks(data)


def test_benchmark_section_without_samples_is_left_out():
    assert page.section("raft", {}) == ""


def test_readme_compares_actors_with_etcd_within_each_repetition():
    data, readme = json.loads((ROOT / DATA).read_text("utf-8")), (ROOT / "README.md").read_text("utf-8")
    stores = data["sections"]["stores"]
    stores["orbit_net, asyncio"]["actor read, 1 on a client"]["total_us"] = [100, 900, 300]
    stores["etcd"]["actor read, 1 on a client"]["total_us"] = [50, 300, 400]
    [row] = [line for line in page.readme(data, readme).splitlines() if line.startswith("|Read of an actor|")]
    assert row.endswith("|200 %|")
