"""Whole transactions and Raft writes: the CPU time of all nodes, with the callers in the process of one of them."""
