"""Multi-process clusters for benchmarks, crash tests and the demo."""
