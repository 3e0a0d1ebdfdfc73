"""Connections to PostgreSQL, and the rules of a session, for the state store, the shared log and the participant.

Each rule has one module: :mod:`.errors` (outages), :mod:`.reuse`, :mod:`.standby`, :mod:`.read_only`,
:mod:`.row_security`, :mod:`.backends` (abandoned ones) and :mod:`.keepalive`. Only :mod:`.connection` and :mod:`.dbapi`
import a driver, so a program that brings psycopg needs no pg8000.

The state store and the shared log own their transactions, and begin each with :mod:`.transaction`. The participant
shares its transactions with a program, on a connection of either of the :mod:`.drivers`.
"""
