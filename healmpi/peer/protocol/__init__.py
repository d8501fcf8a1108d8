"""What peers say to each other, and what they decide."""
