"""Event types and their dispatch to observers. Public as :mod:`orbit_net.observe`."""
