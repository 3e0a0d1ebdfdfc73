"""Tasks, timers and resource lifecycles that work on asyncio and trio."""
