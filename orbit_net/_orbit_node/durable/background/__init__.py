"""A node's background tasks: delivering due reminders, and removing the stored call results of deleted actors."""
