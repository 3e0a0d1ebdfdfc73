"""The installed protobuf defines the options of each edition, and that of ``make oldest`` ends at edition 2023."""

from google.protobuf import __version__

HAS_LATER_EDITIONS = not __version__.startswith("6.31.")
NO_LATER_EDITIONS = "not applicable: this protobuf has no edition after 2023"
