"""Takes snapshots to compact the log, and receives those of the leader."""
