"""What all kinds of node share to take a backup."""
