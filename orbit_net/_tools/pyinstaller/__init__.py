"""The hook that PyInstaller finds through the entry point ``pyinstaller40``."""


def hook_dirs() -> list[str]:
    """Return the folders with hooks."""
    return list(__path__)
