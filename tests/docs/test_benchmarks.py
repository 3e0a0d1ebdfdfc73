"""The benchmark page and the README's table, which are generated from the samples."""

import json

import pytest
from benchmarks import page
from benchmarks.command import DATA, DETAILS, PAGE, ROOT
from benchmarks.sections import SECTIONS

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


def test_benchmark_section_without_samples_is_left_out():
    assert page.section("raft", {}) == ""
