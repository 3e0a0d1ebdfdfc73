"""A cluster of ``orbit-net serve`` processes under administration, and a ledger of what it has acknowledged."""
