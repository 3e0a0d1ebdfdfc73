"""Stores for the state and reminders of durable actors."""
